//! Executes the actions of workflows.

use proto::TaskId;
use proto::progress::Progress;
use proto::task::{TaskSpec, TaskState};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{Account, Database, Owner, RunRecord, record_bytes};

use super::ending::Conclusion;
use super::history::History;
use super::plan::{Action, plan};
use super::signals::deliver_early_signal;
use super::throttle::{Lane, Stage};
use super::{Awaited, Workflow, Workflows, views};
use crate::steps::create_task;
use crate::{Position, Runs};

/// Divisor of the number of steps for [`Workflow::slack`]. It keeps the work for a wide fan-out linear.
const EVALUATIONS: usize = 16;

/// Units of a turn's work for reading a short history, and for each further [`EVALUATIONS`] steps.
const HISTORY_WORK: usize = 4;

/// Upper bound on the kinds that the log warns about in one term.
const WARNINGS_MAX: usize = 1_000;

/// The budgets of one turn, and the workflow that draws on them.
struct Turn<'a> {
    now: Now,
    position: Position,
    account: Account,
    stage: Stage,
    room: &'a mut u64,
    work: &'a mut usize,
}

impl Runs {
    /// Rechecks the workflows that wait for space or for a quota.
    pub(crate) fn scan_workflows(&mut self, engine: &mut Control<'_>, now: Now) {
        let Workflows { growth, throttle, .. } = &mut self.workflows;
        growth.raise_limits(engine, now.at, throttle);
        self.due.extend(throttle.scan(now.at));
    }

    /// Performs the next action of an active workflow, and creates up to `work` tasks.
    pub(crate) fn advance_workflow(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        position: Position,
        room: &mut u64,
        work: &mut usize,
    ) {
        let id = position.1;
        let Some((action, stage)) = self.prepare_action(engine, id) else { return };
        let Some(mut workflow) = self.workflows.active.remove(&id) else { return };
        *work = work.saturating_sub(HISTORY_WORK * (1 + workflow.slack));
        let (account, left) = (workflow.account, workflow.parked.take());
        left.iter().for_each(|(lane, stage)| self.workflows.throttle.unpark(lane, *stage, position));
        let turn = &mut Turn { now, position, account, stage, room, work };
        let parked = if let Action::Finish(conclusion) = action {
            self.workflows.growth.leave(account, workflow.registered_bytes);
            finish(engine, now, id, *workflow, *conclusion);
            self.due.extend(self.workflows.throttle.finish(account, id, stage));
            None
        } else {
            match self.perform(engine, turn, action) {
                Ok(awaited) => workflow.awaited = awaited,
                Err(lane) => (workflow.awaited, workflow.parked) = (Awaited::default(), Some((lane, stage))),
            }
            let parked = workflow.parked.clone().map(|(lane, _)| lane);
            self.workflows.active.insert(id, workflow);
            parked
        };
        let next = left.map(|(lane, _)| lane).filter(|lane| parked.as_ref() != Some(lane));
        self.due.extend(next.and_then(|lane| self.workflows.throttle.first(&lane)));
        let Workflows { growth, throttle, .. } = &mut self.workflows;
        match parked {
            Some(lane) => throttle.park(lane, stage, position),
            // The workflow may have freed space.
            None if engine.limits_workflows() => self.due.extend(throttle.first(&Lane::Space(account))),
            None => {}
        }
        growth.apply_limit(engine, account, throttle);
    }

    /// Returns the next action and the stage, after making the changes that have to precede it in the log.
    fn prepare_action(&mut self, engine: &mut Control<'_>, id: TaskId) -> Option<(Action, Stage)> {
        let history = History::load(engine, engine.db().get(id)?)?;
        let (action, progress) = (plan(engine, &history), self.evaluate(&history));
        let stage = engine.db().steps_of(history.run).next().map(|_| history.finished_count());
        let tasks = history.tasks().chain(history.cleanups.values().copied());
        let finished = tasks.filter(|task| task.state().is_final()).map(|task| task.id());
        let causes: Vec<_> = finished.filter(|id| engine.db().is_unwritten(*id)).collect();
        let History { unstored, superseded, .. } = history;
        causes.into_iter().for_each(|id| engine.annotate(id, Annotation::WriteFirst));
        superseded.into_iter().for_each(|id| engine.discard(id));
        if let Some((name, registration)) = unstored {
            engine.put_entry(Owner::Task(id), &name, &registration);
            if let Some(workflow) = self.workflows.active.get_mut(&id).filter(|_| engine.limits_workflows()) {
                let bytes = Database::entry_bytes(&registration);
                workflow.registered_bytes += bytes;
                self.workflows.growth.charge(workflow.account, bytes);
            }
        }
        engine.annotate(id, Annotation::Progress(progress));
        Some((action, stage))
    }

    /// Returns the progress of a workflow, and warns if it approaches a limit.
    fn evaluate(&mut self, history: &History<'_>) -> Progress {
        let (id, kind, warned) = (history.run.id(), &history.run.spec.kind, &mut self.workflows.warned);
        if let Some(warning) = history.warning()
            && warned.len() < WARNINGS_MAX
            && warned.insert(kind.clone())
        {
            tracing::warn!(target: "dispatcher::workflows", workflow = %id, kind, "workflow has used {warning}");
        }
        if let Some(workflow) = self.workflows.active.get_mut(&id) {
            workflow.slack = history.steps.len() / EVALUATIONS;
        }
        views::progress(history)
    }

    /// Returns the tasks to wait for.
    ///
    /// # Errors
    /// A task cannot be created until the workflow's turn in the returned lane.
    fn perform(
        &mut self,
        engine: &mut Control<'_>,
        turn: &mut Turn<'_>,
        action: Action,
    ) -> Result<Awaited, Lane> {
        let (now, id) = (turn.now, turn.position.1);
        let all = |tasks| Ok(Awaited { tasks, needs_all: true });
        match action {
            Action::Wait(awaited) => Ok(self.wait(engine, turn, awaited)),
            Action::Decide(spec) => {
                let previous = engine.db().get(id).and_then(|run| {
                    engine.db().steps_of(run).filter(|task| task.is_decision()).last().map(|task| task.id())
                });
                let task = self.admit(engine, turn, *spec)?;
                previous.into_iter().for_each(|id| engine.discard(id));
                all(vec![task])
            }
            Action::Create(specs) => {
                for spec in specs.into_iter().take((*turn.work).max(1)) {
                    let task = self.admit(engine, turn, spec)?;
                    deliver_early_signal(engine, now, task);
                }
                Ok(self.continue_after_steps(engine, turn))
            }
            Action::CancelRun => {
                _ = engine.cancel(now, id);
                all(Vec::new())
            }
            Action::Stop(tasks) => {
                for task in &tasks {
                    // A second cancellation would declare that the task's processes have exited.
                    if engine.db().state_of(*task) != Some(TaskState::Cancelling) {
                        _ = engine.cancel(now, *task);
                    }
                }
                all(tasks)
            }
            Action::CleanUp(spec) => {
                // A cleanup is always admitted. Its registration already occupies about the same space.
                *turn.room = turn.room.saturating_sub(task_bytes(&spec));
                all(vec![create_task(engine, now, *spec)])
            }
            Action::AwaitAttempts | Action::Finish(_) => {
                self.postponed.insert(turn.position);
                all(Vec::new())
            }
        }
    }

    /// Begins to wait for the steps that were just created. Any other action follows in the next turn, after them in the log.
    fn continue_after_steps(&mut self, engine: &mut Control<'_>, turn: &Turn<'_>) -> Awaited {
        let id = turn.position.1;
        let history = engine.db().get(id).and_then(|run| History::load(engine, run));
        match history.map(|history| (plan(engine, &history), views::progress(&history))) {
            Some((Action::Wait(awaited), progress)) => {
                engine.annotate(id, Annotation::Progress(progress));
                self.wait(engine, turn, awaited)
            }
            _ => {
                self.due.insert(turn.position);
                Awaited::default()
            }
        }
    }

    fn wait(&mut self, engine: &Engine, turn: &Turn<'_>, awaited: Awaited) -> Awaited {
        if awaited.tasks.iter().filter_map(|id| engine.db().get(*id)).all(|task| task.gate().is_some()) {
            self.due.extend(self.workflows.throttle.return_pass(turn.account, turn.position.1));
        }
        awaited
    }

    /// Creates the task of a step or a decision, if there is room for it or the workflow gets a pass.
    fn admit(
        &mut self,
        engine: &mut Control<'_>,
        turn: &mut Turn<'_>,
        spec: TaskSpec,
    ) -> Result<TaskId, Lane> {
        let bytes = task_bytes(&spec);
        // The quota of the workflow's own kind has admitted its decisions.
        let is_work = spec.rules().step.as_ref().is_some_and(|of| of.gate.is_none() && !of.step.is_empty());
        if is_work && engine.check_quota(&spec.kind, spec.payload.len() as u64).is_err() {
            let bytes_max = engine.db().settings().quota(&spec.kind).and_then(|quota| quota.bytes);
            let is_oversized = bytes_max.is_some_and(|max| spec.payload.len() as u64 > max);
            return Err(Lane::Quota(spec.kind, is_oversized));
        }
        let left = engine.admit_bytes(*turn.room, &spec, bytes).filter(|_| !engine.is_congested(&spec));
        if !self.workflows.may_create(engine, turn, left.is_none()) {
            return Err(Lane::Space(turn.account));
        }
        *turn.room = left.unwrap_or(turn.room.saturating_sub(bytes));
        *turn.work = turn.work.saturating_sub(1);
        let task = create_task(engine, turn.now, spec);
        if left.is_none() {
            engine.annotate(task, Annotation::Unheld);
        }
        Ok(task)
    }
}

impl Workflows {
    /// Returns true if a workflow may create a task now. Issues its pass if it needs one.
    fn may_create(&mut self, engine: &Engine, turn: &Turn<'_>, needs_pass: bool) -> bool {
        let Self { growth, throttle, .. } = self;
        let (account, id, begins) = (turn.account, turn.position.1, turn.stage.is_none());
        let mut is_deferred = false;
        if engine.overfull_reserve().is_some() {
            if !growth.has_room(engine, account, begins) || begins && throttle.is_contended(account) {
                // The furthest workflow needs a pass once there is room again.
                throttle.return_pass(account, id);
                return false;
            }
        } else if begins {
            if engine.is_exempt(id) {
                return true;
            }
            is_deferred = engine.is_crowded(account);
        }
        (!is_deferred || throttle.take_opening(account))
            && (!needs_pass || throttle.take_pass(turn.now.at, account, id))
    }
}

fn task_bytes(spec: &TaskSpec) -> u64 {
    record_bytes(spec) + spec.payload.len() as u64
}

fn finish(engine: &mut Control<'_>, now: Now, id: TaskId, workflow: Workflow, conclusion: Conclusion) {
    let Conclusion { state, note, result, error, retry_blocker } = conclusion;
    let record = engine.db().get(id).and_then(|run| run.run.as_deref());
    if let Some(record) = record.filter(|_| retry_blocker.is_some()).cloned() {
        engine.annotate(id, Annotation::Round(RunRecord { retry_refusal: retry_blocker, ..record }));
    }
    engine.annotate(id, if result.is_some() { Annotation::Result(result) } else { Annotation::Error(error) });
    engine.annotate(id, Annotation::Progress(Progress::default()));
    engine.finish_run(now, workflow.claim, state, note.as_deref());
    // A dependent that is assigned in this turn needs the result.
    engine.annotate(id, Annotation::WriteFirst);
}
