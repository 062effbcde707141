//! The progress of a run: creating and stopping the tasks of its steps, and finishing it.

use std::collections::BTreeSet;
use std::time::Duration;

use jobs::{Run, StepId};
use proto::job::{ITEMS_MAX, Job};
use proto::progress::Progress;
use proto::task::{TaskSpec, TaskState};
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Definition, Engine, Now, why_finished};
use task_store::{Owner, RunRecord, Task, record_bytes};

use crate::nodes::nodes_entry;
use crate::{Active, Position, Runs};

/// Number of unfinished tasks of one run. It bounds the work of cancelling the run.
const OPEN_MAX: usize = ITEMS_MAX;

/// Time after which a run without unfinished tasks fails if it cannot create the next one.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The reason why a run cannot create its next task.
enum Obstacle {
    /// Other steps of the job occupy its allowance in the log. They will free it, so the run waits without a timeout.
    LogFull,
    Other(String),
}

/// The parts of a run's own task that its steps derive from.
struct Parent {
    id: TaskId,
    spec: TaskSpec,
    record: RunRecord,
}

impl Runs {
    /// Passes the outcomes that have been handed to the log on to their runs.
    pub(crate) fn apply_outcomes(&mut self, engine: &mut Control<'_>, now: Now) {
        for id in std::mem::take(&mut self.ended) {
            if engine.db().is_unwritten(id) {
                self.ended.push(id);
                continue;
            }
            let Some(task) = engine.db().get(id) else { continue };
            let (Some(of), Some(parent)) = (task.step_of(), engine.db().run_of(task)) else { continue };
            let Some(Active { run, .. }) = self.active.get_mut(&of.run).map(Box::as_mut) else {
                continue;
            };
            let state = task.first_outcome();
            let Some(step) = run.finished(of.index, id, state) else { continue };
            let halts = state != TaskState::Succeeded && run.is_halted(step) && run.counts(step).failed == 1;
            let id = parent.id();
            self.due.insert((parent.order(), id));
            if halts {
                self.stop_steps(engine, now, id);
            }
        }
    }

    /// Cancels the waiting tasks of the steps that have stopped because of a failure.
    pub(crate) fn stop_steps(&self, engine: &mut Control<'_>, now: Now, id: TaskId) {
        let Some(Active { run, .. }) = self.active.get(&id).map(Box::as_ref) else { return };
        let halted = run.open().filter(|(_, step)| run.is_halted(*step));
        let is_unstarted = |task: &Task| {
            matches!(task.state(), TaskState::Queued | TaskState::Scheduled) && task.has_not_run()
        };
        for (id, _) in halted {
            if engine.db().get(id).is_some_and(is_unstarted) {
                engine.abort(
                    now,
                    id,
                    TaskState::Cancelled,
                    "not started because another task of the step failed",
                );
            }
        }
    }

    /// Creates the tasks that an active run can start, up to `work` of them, or finishes the run.
    pub(crate) fn advance_run(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        position: Position,
        room: &mut u64,
        work: &mut usize,
    ) {
        let id = position.1;
        let Some(task) = engine.db().get(id) else { return };
        let Some(mut active) = self.active.remove(&id) else { return };
        let is_running = task.state() == TaskState::Running;
        let parent =
            Parent { id, spec: task.spec.clone(), record: task.run.as_deref().cloned().unwrap_or_default() };
        let obstacle = is_running
            .then(|| self.create_steps(engine, now, &parent, &mut active.run, room, work).err())
            .flatten();
        let is_idle = active.run.open().len() == 0;
        let since = active.obstacle.take().filter(|_| is_idle).map_or(now.at, |(_, since)| since);
        active.obstacle = obstacle.map(|obstacle| match obstacle {
            Obstacle::LogFull => ("the task log budget is exhausted".to_owned(), now.at),
            Obstacle::Other(reason) => (reason, since),
        });

        let has_timed_out =
            active.obstacle.as_ref().is_some_and(|(_, since)| now.at.since(*since) >= OBSTACLE_TIMEOUT);
        if is_idle && (!is_running || has_timed_out || active.run.outcome().is_some()) {
            return finish_run(engine, now, id, *active);
        }
        if active.obstacle.is_some() {
            self.postponed.insert(position);
        } else if *work == 0 {
            self.due.insert(position);
        }
        engine.annotate(id, Annotation::Progress(progress(&active.run)));
        self.active.insert(id, active);
    }

    /// # Errors
    /// A task cannot be created yet, for the returned reason.
    fn create_steps(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        parent: &Parent,
        run: &mut Run,
        room: &mut u64,
        work: &mut usize,
    ) -> Result<(), Obstacle> {
        let (mut from, mut awaited) = (0, None);
        while *work > 0 && run.open().len() < OPEN_MAX {
            let own = (parent.id, &parent.spec);
            let (step, index, problem) = if let Some((step, index)) = run.next_start() {
                // The inputs are the same for all tasks of a step.
                let is_first = run.tasks(step, 0).next().is_none();
                match is_first.then(|| run.inputs(step, &|id| engine.step_result(id))) {
                    Some(Err(problem)) => (step, None, Some(problem)),
                    _ => (step, index, None),
                }
            } else if let Some(step) = run.next_ready(from) {
                let nodes = jobs::outline(&run.job().steps[step])
                    .all_nodes
                    .then(|| self.select_nodes(engine, now, &run.job().steps[step].task));
                let prepared = match nodes.transpose() {
                    Err(reason) => {
                        (from, awaited) = (step + 1, Some(reason));
                        continue;
                    }
                    Ok(Some(nodes)) if nodes.is_empty() => {
                        Err("no node matches the task's kind and labels".to_owned())
                    }
                    Ok(nodes) => {
                        if let Some(nodes) = &nodes {
                            engine.put_entry(
                                Owner::Task(parent.id),
                                &nodes_entry(&parent.record, step),
                                nodes,
                            );
                        }
                        run.prepare(step, nodes, &|id| engine.step_result(id))
                    }
                };
                from = 0;
                let Err(problem) = prepared else { continue };
                (step, None, Some(problem))
            } else {
                break;
            };
            let (spec, problem) = match problem {
                Some(problem) => (run.unfilled_task(step, index, own, parent.record.round), Some(problem)),
                None => run.task(step, index, own, parent.record.round),
            };
            // The queue may be full of runs, so each can always have one task.
            let bytes = spec.payload.len() as u64;
            let admitted = if run.open().len() == 0 {
                engine.check_quota(&spec.kind, bytes)
            } else {
                engine.check_room(&spec)
            };
            admitted.map_err(|_| {
                Obstacle::Other(format!(
                    "the queue is full, or the quota for kind {:?} is exhausted",
                    spec.kind
                ))
            })?;
            // The space of a run's finished steps is freed only if the run continues.
            let has_steps =
                || engine.db().get(parent.id).is_some_and(|it| engine.db().steps_of(it).next().is_some());
            let must_continue = || has_steps() || engine.is_exempt(parent.id);
            let left = engine.admit_bytes(*room, &spec, record_bytes(&spec) + bytes);
            *room = left
                .or_else(|| (run.open().len() == 0 && must_continue()).then_some(0))
                .ok_or(Obstacle::LogFull)?;
            *work -= 1;
            self.create_step(engine, now, run, (step, index), spec, problem);
        }
        awaited.map(Obstacle::Other).map_or(Ok(()), Err)
    }

    fn create_step(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        run: &mut Run,
        (step, index): (StepId, Option<u32>),
        spec: TaskSpec,
        problem: Option<String>,
    ) {
        // The ID need not be predictable, because a task that is not in the log has never started.
        let mut id = TaskId::from_u128(engine.random_id());
        while engine.db().state_of(id).is_some() || engine.db().is_reserved(id) {
            id = TaskId::from_u128(engine.random_id());
        }
        engine.create(now, id, spec);
        run.created(step, index, id);
        if let Some(problem) = problem {
            engine.abort(now, id, TaskState::Failed, &problem);
        } else if let Some(task) = engine.db().get(id) {
            self.roster.watch(task);
        }
    }
}

/// Rebuilds the state of a run from its definition and from the tasks that it has created.
pub(crate) fn load_run(engine: &Engine, task: &Task) -> Run {
    let mut run = if task.spec.rules().job.is_some() {
        // A run has no definition only if it has failed for that reason.
        let Definition { job, params } = engine.definition(task.id()).unwrap_or_default();
        Run::new(job, params)
    } else {
        Run::on_all_nodes(&task.spec)
    };
    let record = task.run.as_deref().cloned().unwrap_or_default();
    let needed: BTreeSet<_> =
        run.job().steps.iter().flat_map(|step| &step.after).map(|it| &it.step).collect();
    let lists = (0..run.job().steps.len())
        .map(|step| engine.db().entry(Owner::Task(task.id()), &nodes_entry(&record, step)));
    let lists: Vec<Option<Vec<NodeId>>> = lists.collect();
    let tasks = engine.db().steps_of(task).filter_map(|child| {
        let of = child.step_of()?;
        let step = run.step_id(&of.step)?;
        let state = if of.round == record.round { child.first_outcome() } else { child.state() };
        let is_kept = state == TaskState::Succeeded
            && of.round >= record.valid_from(step)
            && !(child.has_lost_result() && needed.contains(&of.step));
        // Nodes may have been removed from the list since an earlier round.
        let index = match &of.node {
            Some(node) => Some(lists[step].as_ref()?.iter().position(|it| it == node)? as u32),
            None => of.index,
        };
        (of.round == record.round || is_kept).then_some((step, index, child.id(), state))
    });
    run.restore(tasks.collect::<Vec<_>>());
    // A step that cannot be prepared from the log remains ready.
    let (mut tried, mut from) = (BTreeSet::new(), 0);
    while let Some(step) = run.next_ready(from) {
        from = step + 1;
        let nodes = lists[step].clone();
        if tried.insert(step)
            && nodes.is_some() == jobs::outline(&run.job().steps[step]).all_nodes
            && run.prepare(step, nodes, &|id| engine.step_result(id)).is_ok()
        {
            from = 0;
        }
    }
    run
}

fn finish_run(engine: &mut Control<'_>, now: Now, id: TaskId, active: Active) {
    let Some(task) = engine.db().get(id) else { return };
    let run = &active.run;
    let failure = first_failure(engine, run);
    let (state, note) = match (run.outcome(), task.state()) {
        (Some(true), _) => (TaskState::Succeeded, None),
        (_, TaskState::Cancelling) if task.run.as_ref().is_some_and(|run| run.is_timed_out) => {
            let timeout = Duration::from_millis(timeout_ms(task, run.job()).unwrap_or(0));
            let step = failure
                .and_then(Task::step_of)
                .map_or_else(String::new, |of| format!(" at step {}", of.step));
            (
                TaskState::TimedOut,
                Some(format!("the run exceeded its timeout of {}{step}", text::seconds(timeout))),
            )
        }
        (_, TaskState::Cancelling) => (TaskState::Cancelled, None),
        (Some(false), _) => (TaskState::Failed, failure.map(|failure| failure_note(run, failure))),
        (None, _) => {
            let obstacle = active.obstacle.as_ref().map_or("", |(obstacle, _)| obstacle);
            (TaskState::Failed, Some(format!("cannot create the next step: {obstacle}")))
        }
    };
    let tail = failure.and_then(|failure| engine.output_tail(failure.id()));
    if let Some(tail) = tail.filter(|_| state.is_failure()) {
        engine.annotate(id, Annotation::Output(tail));
    }
    if state == TaskState::Succeeded {
        let result = run.final_result(&|id| engine.step_result(id));
        engine.annotate(id, Annotation::Result(result.ok()));
    }
    engine.annotate(id, Annotation::Progress(Progress::default()));
    engine.finish_run(now, active.claim, state, note.as_deref());
}

/// Returns the task whose failure came first, or else the first cancelled one. Within its step, a task that ran takes
/// precedence, so that an absent node does not hide the error and the output of another.
fn first_failure<'a>(engine: &'a Engine, run: &Run) -> Option<&'a Task> {
    let steps = (0..run.job().steps.len()).filter(|step| run.counts(*step).failed > 0);
    let failed =
        steps.flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| *end != Some(TaskState::Succeeded));
    let failed = failed.filter_map(|(_, id, _)| engine.db().get(id));
    let mut failed: Vec<_> = failed.collect();
    failed.sort_by_key(|task| (!task.first_outcome().is_failure(), task.finished_ms, task.order()));
    let (first, step) = (*failed.first()?, |task: &'a Task| task.step_of().map(|of| &of.step));
    let ran = |task: &&'a Task| {
        step(task) == step(first) && task.first_outcome().is_failure() && !task.has_not_run()
    };
    Some(failed.into_iter().find(ran).unwrap_or(first))
}

/// Describes why the task of a step counts as unsuccessful.
pub(crate) fn step_failure(task: &Task) -> String {
    if task.state() == TaskState::Succeeded {
        format!(
            "the task reported success only after it had become {}; retry the run to continue",
            task.first_outcome()
        )
    } else {
        why_finished(task).0
    }
}

fn failure_note(run: &Run, failure: &Task) -> String {
    let Some(of) = failure.step_of() else { return step_failure(failure) };
    let counts = run.step_id(&of.step).map(|step| (run.counts(step).succeeded, run.total(step).unwrap_or(0)));
    let (succeeded, total) = counts.unwrap_or_default();
    let what = if of.job.is_some() { format!("step {}", of.step) } else { "the task".to_owned() };
    let place = match (&of.node, of.index) {
        (Some(node), _) => format!(" on {node} ({succeeded} of {total} nodes succeeded)"),
        (None, Some(index)) => format!(" for item {index} ({succeeded} of {total} items succeeded)"),
        (None, None) => String::new(),
    };
    format!("{what} failed{place}: {}", step_failure(failure))
}

/// Returns the number of finished steps, or of finished items if the run has a single step.
pub(crate) fn progress(run: &Run) -> Progress {
    let (done, all, unit) = match &run.job().steps[..] {
        [step] if run.total(0) > Some(1) => {
            let (counts, total) = (run.counts(0), run.total(0).unwrap_or(0));
            (
                (counts.succeeded + counts.failed) as usize,
                total as usize,
                if step.for_each.is_some() { "items" } else { "nodes" },
            )
        }
        steps => (run.finished_steps(), steps.len(), "steps"),
    };
    Progress::new(u8::try_from(done * 100 / all.max(1)).ok(), Some(&format!("{done} of {all} {unit}")))
}

/// Returns the timeout of a whole run, in milliseconds. That of a task on all nodes applies to each node instead.
pub(crate) fn timeout_ms(task: &Task, job: &Job) -> Option<u64> {
    let own = task.spec.run_timeout_ms.filter(|_| task.spec.rules().job.is_some());
    own.into_iter().chain(job.timeout_ms).min()
}
