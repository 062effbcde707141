//! The progress of a run: creating and stopping the tasks of its steps, and finishing it.

use std::collections::BTreeSet;
use std::time::Duration;

use jobs::{Run, StepId};
use proto::job::ITEMS_MAX;
use proto::progress::Progress;
use proto::task::{TaskSpec, TaskState};
use proto::{NodeId, TaskId};
use rand::RngExt;
use task_store::{Owner, RunRecord, Task, record_bytes};

use super::definitions::{DEFINITION, Definition};
use super::nodes::nodes_entry;
use super::{Active, Position, TAIL, timeout_ms};
use crate::core::Core;
use crate::effect::Now;
use crate::outcome::why_ended;

/// Maximum length of the note of a run or a step, in bytes.
pub(super) const NOTE_BYTES_MAX: usize = 600;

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

impl Core {
    /// Rebuilds the state of a run from its definition and from the tasks that it has created.
    pub(super) fn load_run(&self, task: &Task) -> Run {
        let mut run = if task.spec.rules().job.is_some() {
            // A run has no definition only if it has failed for that reason.
            let Definition { job, params } =
                self.db.entry(Owner::Task(task.id()), DEFINITION).unwrap_or_default();
            Run::new(job, params)
        } else {
            Run::on_all_nodes(&task.spec)
        };
        let record = task.run.as_deref().cloned().unwrap_or_default();
        let needed: BTreeSet<_> =
            run.job().steps.iter().flat_map(|step| &step.after).map(|it| &it.step).collect();
        let lists = (0..run.job().steps.len())
            .map(|step| self.db.entry(Owner::Task(task.id()), &nodes_entry(&record, step)));
        let lists: Vec<Option<Vec<NodeId>>> = lists.collect();
        let tasks = self.db.steps_of(task).filter_map(|child| {
            let of = child.step_of()?;
            let step = run.step_id(&of.step)?;
            let state = if of.round == record.round { child.first_outcome() } else { child.state };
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
                && run.prepare(step, nodes, &|id| self.step_result(id)).is_ok()
            {
                from = 0;
            }
        }
        run
    }

    /// Passes the outcomes that have been handed to the log on to their runs.
    pub(super) fn pass_on_outcomes(&mut self, now: Now) {
        for id in std::mem::take(&mut self.runs.ended) {
            if self.db.is_unwritten(id) {
                self.runs.ended.push(id);
                continue;
            }
            let Some(task) = self.db.get(id) else { continue };
            let (Some(of), Some(parent)) = (task.step_of(), self.db.run_of(task)) else { continue };
            let Some(Active { run, .. }) = self.runs.active.get_mut(&of.run).map(Box::as_mut) else {
                continue;
            };
            let state = task.first_outcome();
            let Some(step) = run.finished(of.index, id, state) else { continue };
            let halts = state != TaskState::Succeeded && run.is_halted(step) && run.counts(step).failed == 1;
            self.runs.wake(parent);
            if halts {
                self.stop_steps(now, parent.id());
            }
        }
    }

    /// Cancels the tasks that must not continue: all of a cancelling run, and the waiting ones of a step that stops on failure.
    pub(super) fn stop_steps(&mut self, now: Now, id: TaskId) {
        let Some(Active { run, .. }) = self.runs.active.get(&id).map(Box::as_ref) else { return };
        let is_cancelling = self.db.state_of(id) == Some(TaskState::Cancelling);
        let stopped = run.open().filter(|(_, step)| is_cancelling || run.is_halted(*step));
        for task in stopped.map(|(task, _)| task).collect::<Vec<_>>() {
            let Some(step) = self.db.get(task) else { continue };
            match step.state {
                // Cancelling such a task again would declare that its processes are gone.
                TaskState::Cancelling => {}
                // The only error is that the task has just finished.
                _ if is_cancelling => _ = self.cancel_task(now, task),
                TaskState::Queued | TaskState::Scheduled if step.has_not_run() => {
                    self.end_waiting(
                        now,
                        task,
                        TaskState::Cancelled,
                        "not started because another task of the step failed",
                    );
                }
                _ => {}
            }
        }
    }

    /// Finishes a task that has no open attempt, for the reason in `note`.
    pub(in crate::core) fn end_waiting(&mut self, now: Now, id: TaskId, state: TaskState, note: &str) {
        self.stop_waiting(id);
        self.db.change(id, |task| {
            task.finish(state, now.wall_ms);
            task.note = Some(text::excerpt(note, NOTE_BYTES_MAX).into());
        });
    }

    /// Creates the tasks that an active run can start, up to `work` of them, or finishes the run.
    pub(super) fn advance_run(&mut self, now: Now, position: Position, room: &mut u64, work: &mut usize) {
        let id = position.1;
        let Some(task) = self.db.get(id) else { return };
        let Some(mut active) = self.runs.active.remove(&id) else { return };
        let is_running = task.state == TaskState::Running;
        let parent =
            Parent { id, spec: task.spec.clone(), record: task.run.as_deref().cloned().unwrap_or_default() };
        let obstacle =
            is_running.then(|| self.create_steps(now, &parent, &mut active.run, room, work).err()).flatten();
        let is_idle = active.run.open().len() == 0;
        let since = active.obstacle.take().filter(|_| is_idle).map_or(now.at, |(_, since)| since);
        active.obstacle = obstacle.map(|obstacle| match obstacle {
            Obstacle::LogFull => ("the task log budget is exhausted".to_owned(), now.at),
            Obstacle::Other(reason) => (reason, since),
        });

        let is_hopeless =
            active.obstacle.as_ref().is_some_and(|(_, since)| now.at.since(*since) >= OBSTACLE_TIMEOUT);
        if is_idle && (!is_running || is_hopeless || active.run.outcome().is_some()) {
            return self.finish_run(now, id, &active);
        }
        if active.obstacle.is_some() {
            self.runs.postponed.insert(position);
        } else if *work == 0 {
            self.runs.due.insert(position);
        }
        self.db.note_progress(id, progress(&active.run));
        self.runs.active.insert(id, active);
    }

    /// # Errors
    /// A task cannot be created yet, for the returned reason.
    fn create_steps(
        &mut self,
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
                match is_first.then(|| run.inputs(step, &|id| self.step_result(id))) {
                    Some(Err(problem)) => (step, None, Some(problem)),
                    _ => (step, index, None),
                }
            } else if let Some(step) = run.next_ready(from) {
                let nodes = jobs::outline(&run.job().steps[step])
                    .all_nodes
                    .then(|| self.select_nodes(now, &run.job().steps[step].task));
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
                            self.db.put_entry(
                                Owner::Task(parent.id),
                                &nodes_entry(&parent.record, step),
                                nodes,
                            );
                        }
                        run.prepare(step, nodes, &|id| self.step_result(id))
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
                self.check_quota(&spec.kind, bytes)
            } else {
                self.check_room(&spec)
            };
            admitted.map_err(|_| {
                Obstacle::Other(format!(
                    "the queue is full, or the quota for kind {:?} is exhausted",
                    spec.kind
                ))
            })?;
            // The space of a run's finished steps is freed only if the run continues.
            let has_steps = || self.db.get(parent.id).is_some_and(|it| self.db.steps_of(it).next().is_some());
            let must_continue = || has_steps() || self.is_exempt(parent.id);
            let left = self.admit_bytes(*room, &spec, record_bytes(&spec) + bytes);
            *room = left
                .or_else(|| (run.open().len() == 0 && must_continue()).then_some(0))
                .ok_or(Obstacle::LogFull)?;
            *work -= 1;
            self.create_step(now, run, (step, index), spec, problem);
        }
        awaited.map(Obstacle::Other).map_or(Ok(()), Err)
    }

    fn create_step(
        &mut self,
        now: Now,
        run: &mut Run,
        (step, index): (StepId, Option<u32>),
        spec: TaskSpec,
        problem: Option<String>,
    ) {
        // The ID need not be predictable, because a task that is not in the log has never started.
        let mut id = TaskId::from_u128(self.rng.random());
        while self.db.state_of(id).is_some() || self.db.is_reserved(id) {
            id = TaskId::from_u128(self.rng.random());
        }
        self.create(now, id, spec, None);
        run.created(step, index, id);
        if let Some(problem) = problem {
            self.end_waiting(now, id, TaskState::Failed, &problem);
        } else if let Some(task) = self.db.get(id) {
            self.runs.roster.watch(task);
        }
    }

    fn finish_run(&mut self, now: Now, id: TaskId, active: &Active) {
        let Some(task) = self.db.get(id) else { return };
        let run = &active.run;
        let failure = self.first_failure(run);
        let (state, note) = match (run.outcome(), task.state) {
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
        let tail = failure.and_then(|failure| self.db.entry::<String>(Owner::Task(failure.id()), TAIL));
        if let Some(tail) = tail.filter(|_| state.is_failure()) {
            self.db.put_entry(Owner::Task(id), TAIL, &tail);
        }
        if state == TaskState::Succeeded {
            let result = run.final_result(&|id| self.step_result(id));
            self.store_result(id, result.ok());
        }
        self.db.note_progress(id, Progress::default());
        self.db.change(id, |task| {
            task.finish(state, now.wall_ms);
            task.note = note.map(|note| text::excerpt(&note, NOTE_BYTES_MAX).into());
        });
        self.deactivate_run(id, active);
    }

    /// Returns the task whose failure came first, or else the first cancelled one.
    fn first_failure(&self, run: &Run) -> Option<&Task> {
        let steps = (0..run.job().steps.len()).filter(|step| run.counts(*step).failed > 0);
        let failed =
            steps.flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| *end != Some(TaskState::Succeeded));
        let failed = failed.filter_map(|(_, id, _)| self.db.get(id));
        failed.min_by_key(|task| (!task.first_outcome().is_failure(), task.finished_ms, task.order()))
    }
}

/// Describes why the task of a step counts as unsuccessful.
pub(super) fn step_failure(task: &Task) -> String {
    if task.state == TaskState::Succeeded {
        format!(
            "the task reported success only after it had become {}; retry the run to continue",
            task.first_outcome()
        )
    } else {
        why_ended(task).0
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
pub(super) fn progress(run: &Run) -> Progress {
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
