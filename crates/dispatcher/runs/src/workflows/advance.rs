//! Executes the actions of workflows.

use lifecycle::TimeSlice;
use proto::TaskId;
use proto::level::Feature;
use proto::progress::Progress;
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use task_engine::{Annotation, Applicant, Control, Engine, Now, Shortage};
use task_store::{Account, Owner, RunRecord, Task, quota_bytes, record_bytes};

use super::ending::Conclusion;
use super::history::History;
use super::lanes::{Lane, Stage};
use super::plan::{Action, plan};
use super::signals::deliver_early_signal;
use super::{Awaited, Obstacle, Workflow, messages, published, restart, send_or_start, views};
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
    standing: Standing,
    has_waited: bool,
    room: &'a mut u64,
    work: &'a mut TimeSlice,
}

/// The facts about a workflow that determine whether it may grow.
#[derive(Clone, Copy, Debug)]
struct Standing {
    stage: Stage,
    /// The task of the latest decision.
    decider: Option<TaskId>,
    /// True if a step of that decision exists. The others then follow at any fill level, because the workflow needs all of them.
    is_admitted: bool,
}

impl Standing {
    fn of(history: &History<'_>) -> Self {
        let (last, run) = (history.steps().next_back(), history.run);
        let stage = Stage {
            has_begun: last.is_some() || run.is_child_workflow() || history.record.restarted.is_some(),
            finished_steps: history.ledger.finished.len(),
            has_decision: history.decider.is_some(),
        };
        let is_admitted =
            last.zip(history.decider).is_some_and(|(step, decider)| step.task.order() > decider.order());
        Self { stage, decider: history.decider.map(Task::id), is_admitted }
    }
}

impl Runs {
    /// Performs the next action of an active workflow, and creates as many tasks as `work` has left.
    pub(crate) fn advance_workflow(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        position: Position,
        room: &mut u64,
        work: &mut TimeSlice,
    ) {
        let id = position.1;
        let Some((action, standing)) = self.prepare_action(engine, id) else { return };
        let Some(mut workflow) = self.workflows.active.remove(&id) else { return };
        work.spend(HISTORY_WORK * (1 + workflow.slack));
        let account = workflow.account;
        let left = workflow.parked.take().map(|(obstacle, stage)| (obstacle.lane(account), stage));
        left.iter().for_each(|(lane, stage)| self.workflows.lanes.leave(lane, *stage, position));
        let mut entered = None;
        if let Action::Finish(conclusion) = action {
            self.workflows.cache.remove(id);
            self.workflows.reservations.release(id);
            standing
                .decider
                .filter(|_| conclusion.revokes_restart)
                .into_iter()
                .for_each(|id| engine.discard(id));
            finish(engine, now, id, *workflow, *conclusion);
        } else {
            let turn = &mut Turn { now, position, account, standing, has_waited: left.is_some(), room, work };
            workflow.awaited = self.perform(engine, turn, action).unwrap_or_else(|obstacle| {
                entered = Some((obstacle.lane(account), turn.standing.stage));
                workflow.parked = Some((obstacle, turn.standing.stage));
                Awaited::default()
            });
            self.workflows.active.insert(id, workflow);
        }
        let lanes = &mut self.workflows.lanes;
        entered.iter().for_each(|(lane, stage)| lanes.enter(lane.clone(), *stage, position));
        let next = left.as_ref().filter(|_| left != entered).and_then(|(lane, _)| lanes.first(lane));
        self.due.extend(next);
        for (lane, _) in left.iter().chain(&entered) {
            if let Lane::Quota(kind, false) = lane {
                engine.reserve_quota(kind, lanes.first(lane).is_some());
            }
        }
    }

    /// Returns the next action, after making the changes that have to precede it in the log.
    fn prepare_action(&mut self, engine: &mut Control<'_>, id: TaskId) -> Option<(Action, Standing)> {
        let mut history = self.workflows.cache.history(engine, id)?;
        if let Some(decision) = history.decision.as_ref().filter(|_| messages::overtaken(&history).is_none())
        {
            let values = published::merged(engine.db(), id, &decision.published);
            let registration =
                history.unstored().map(|new| (history.ledger.next_entry_name(history.record), new));
            if values.is_some() || registration.is_some() {
                values.iter().for_each(|values| published::store(engine, id, values));
                registration.iter().for_each(|(name, new)| engine.put_entry(Owner::Task(id), name, new));
                history = self.workflows.cache.history(engine, id)?;
            }
        }
        if engine.settings().stores_values() {
            self.workflows.reservations.keep_result(history.db, history.run, history.decision.as_deref());
        }
        let (action, standing) = (plan(engine, &history), Standing::of(&history));
        let (progress, causes) = (views::progress(&history), unwritten_outcomes(&history));
        let (kind, warned) = (&history.run.spec.kind, &mut self.workflows.warned);
        if let Some(warning) = history.warning()
            && warned.len() < WARNINGS_MAX
            && warned.insert(kind.clone())
        {
            tracing::warn!(target: "dispatcher::workflows", workflow = %id, kind, "workflow has used {warning}");
        }
        if let Some(workflow) = self.workflows.active.get_mut(&id) {
            workflow.slack = history.ledger.steps.len() / EVALUATIONS;
        }
        let decided_restart = history.record.restarted.filter(|_| history.decision.is_some());
        let History { superseded, .. } = history;
        if let Some(restarted) = decided_restart {
            engine.remove_entry(Owner::Task(id), &restart::inherited_entry(restarted.count));
        }
        causes.into_iter().for_each(|id| engine.annotate(id, Annotation::WriteFirst));
        superseded.into_iter().for_each(|id| engine.discard(id));
        engine.annotate(id, Annotation::Progress(progress));
        Some((action, standing))
    }

    /// Returns the tasks to wait for.
    ///
    /// # Errors
    /// A task cannot be created yet.
    fn perform(
        &mut self,
        engine: &mut Control<'_>,
        turn: &mut Turn<'_>,
        action: Action,
    ) -> Result<Awaited, Obstacle> {
        let (now, id, decider) = (turn.now, turn.position.1, turn.standing.decider);
        let all = |tasks| Ok(Awaited { tasks, needs_all: true });
        match action {
            Action::Wait(awaited) => Ok(awaited),
            Action::Deliver(deliveries) => {
                messages::deliver(engine, now, id, deliveries);
                self.again(turn)
            }
            Action::Decide(spec) => {
                // A decision that replaces another one needs no further space, and may finish the workflow.
                if decider.is_none() {
                    self.check_space(engine, turn, &spec).map_err(Obstacle::Space)?;
                }
                let task = create_decision(engine, turn, *spec);
                decider.into_iter().for_each(|id| engine.discard(id));
                all(vec![task])
            }
            Action::Reconsider(spec, record) => {
                let task = create_decision(engine, turn, *spec);
                // Without the new decision, the next leader would find the old one without its obstacle, and finish the workflow.
                engine.annotate(task, Annotation::WriteFirst);
                engine.annotate(id, Annotation::Round(record));
                all(vec![task])
            }
            Action::Create(specs) => self.add_steps(engine, turn, specs),
            Action::Resume(children, round) => {
                children.into_iter().for_each(|child| engine.resume_child(now, child, round));
                self.again(turn)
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
            // A cleanup is always admitted. Its registration already occupies about the same space.
            Action::CleanUp(spec) => all(vec![create(engine, turn, *spec)]),
            Action::Restart(restart) => {
                // The decision can be deleted only once it has been written.
                if let Some(decider) = decider.filter(|id| !engine.db().is_unwritten(*id)) {
                    restart.apply(engine, id);
                    engine.discard(decider);
                }
                self.again(turn)
            }
            Action::Forward => {
                turn.work.spend(send_or_start::forward(engine, now, id));
                self.again(turn)
            }
            Action::AwaitAttempts | Action::Finish(_) => {
                self.postponed.insert(turn.position);
                all(Vec::new())
            }
        }
    }

    /// Continues in the next turn, so that the next action follows this one in the log.
    fn again<E>(&mut self, turn: &Turn<'_>) -> Result<Awaited, E> {
        self.due.insert(turn.position);
        Ok(Awaited::default())
    }

    /// Creates the steps of the latest decision, and begins to wait for them.
    fn add_steps(
        &mut self,
        engine: &mut Control<'_>,
        turn: &mut Turn<'_>,
        specs: Vec<TaskSpec>,
    ) -> Result<Awaited, Obstacle> {
        let first = specs.first().filter(|_| !turn.standing.is_admitted);
        if let Some(Err(shortage)) = first.map(|spec| self.check_space(engine, turn, spec)) {
            // The decisions of the waiting workflows could otherwise fill the log. A later decision requests the steps again.
            if let Some(decider) =
                turn.standing.decider.filter(|_| engine.log_space().is_over_budget(engine.db()))
            {
                if engine.db().is_unwritten(decider) {
                    return self.again(turn);
                }
                engine.discard(decider);
                turn.standing.stage.has_decision = engine.db().get(decider).is_some();
            }
            return Err(Obstacle::Space(shortage));
        }
        for spec in specs.into_iter().take(turn.work.left().max(1)) {
            check_quota(engine, &spec)?;
            let task = create(engine, turn, spec);
            deliver_early_signal(engine, turn.now, task);
        }
        let id = turn.position.1;
        let history = self.workflows.cache.history(engine, id);
        match history.map(|history| (plan(engine, &history), views::progress(&history))) {
            Some((Action::Wait(awaited), progress)) => {
                engine.annotate(id, Annotation::Progress(progress));
                Ok(awaited)
            }
            // A short timeout must not expire before the gate has received a message that is already there.
            Some((action @ Action::Deliver(_), _)) => self.perform(engine, turn, action),
            _ => self.again(turn),
        }
    }

    fn check_space(&self, engine: &Engine, turn: &Turn<'_>, spec: &TaskSpec) -> Result<(), Shortage> {
        let Turn {
            account,
            has_waited,
            standing: Standing { stage: Stage { has_begun, .. }, decider, .. },
            ..
        } = *turn;
        let is_newcomer = !has_begun && !has_waited && decider.is_none();
        if is_newcomer && self.workflows.lanes.first(&Lane::Space(account)).is_some() {
            return Err(Shortage::Budget);
        }
        let decision_bytes = decider.and_then(|id| engine.db().get(id)).map_or(0, Task::charged_bytes);
        let applicant = Applicant { account, has_begun, has_waited, decision_bytes };
        engine.log_space().check_workflow_space(engine.db(), applicant, engine.check_queue(spec, 1).is_err())
    }
}

/// Returns the tasks that have finished since the last write, with the steps in the order of their outcomes.
fn unwritten_outcomes(history: &History<'_>) -> Vec<TaskId> {
    let is_unwritten = |task: &&Task| task.state().is_final() && history.db.is_unwritten(task.id());
    let mut steps: Vec<_> =
        history.finished_steps().rev().map(|step| step.task).take_while(is_unwritten).collect();
    steps.reverse();
    let others = history.decider.into_iter().chain(history.cleanups.values().copied()).filter(is_unwritten);
    steps.into_iter().chain(others).map(Task::id).collect()
}

fn check_quota(engine: &Engine, spec: &TaskSpec) -> Result<(), Obstacle> {
    let bytes = quota_bytes(spec);
    let is_gate = spec.rules().step.as_ref().is_some_and(|of| of.gate.is_some());
    if is_gate || engine.check_quota(&spec.kind, bytes).is_ok() {
        return Ok(());
    }
    let bytes_max = engine.db().settings().quota(&spec.kind).and_then(|quota| quota.bytes);
    Err(Obstacle::Quota(spec.kind.clone(), bytes_max.is_some_and(|max| bytes > max)))
}

/// Creates a task that has been admitted.
fn create(engine: &mut Control<'_>, turn: &mut Turn<'_>, spec: TaskSpec) -> TaskId {
    *turn.room = turn.room.saturating_sub(record_bytes(&spec) + spec.payload.len() as u64);
    turn.work.spend(1);
    create_task(engine, turn.now, spec)
}

/// Creates the task of a decision. It prefers the worker that made the previous one, which may still hold the
/// workflow's function and history.
fn create_decision(engine: &mut Control<'_>, turn: &mut Turn<'_>, spec: TaskSpec) -> TaskId {
    let previous = turn.standing.decider.and_then(|id| engine.db().get(id));
    let mut attempts = previous.into_iter().flat_map(|task| &task.attempts);
    let success = attempts.find(|attempt| attempt.end.as_ref().is_some_and(AttemptEnd::is_success));
    let worker = success.map(|attempt| attempt.node.clone());
    let task = create(engine, turn, spec);
    if let Some(worker) = worker {
        engine.annotate(task, Annotation::Affinity(worker));
    }
    task
}

fn finish(engine: &mut Control<'_>, now: Now, id: TaskId, workflow: Workflow, conclusion: Conclusion) {
    let Conclusion { state, note, result, error, retry_blocker, failed_cleanups, is_cancelled, .. } =
        conclusion;
    let failed_cleanups = failed_cleanups.filter(|_| engine.has_feature(Feature::InheritedCleanups));
    let record = engine.db().get(id).and_then(|run| run.run.as_deref());
    if let Some(last) = record.filter(|it| retry_blocker.is_some() || it.failed_cleanups != failed_cleanups) {
        let record = RunRecord { retry_refusal: retry_blocker, failed_cleanups, ..last.clone() };
        engine.annotate(id, Annotation::Round(Box::new(record)));
    }
    engine.annotate(id, if result.is_some() { Annotation::Result(result) } else { Annotation::Error(error) });
    engine.annotate(id, Annotation::Progress(Progress::default()));
    engine.finish_run(now, workflow.claim, state, note.as_deref());
    send_or_start::retain_keys(engine, now, id, is_cancelled);
    // A dependent that is assigned in this turn needs the result.
    engine.annotate(id, Annotation::WriteFirst);
}
