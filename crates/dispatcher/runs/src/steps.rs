//! The progress of a run: creating and stopping the tasks of its steps.

use std::time::Duration;

use jobs::{Run, StepId};
use lifecycle::TimeSlice;
use placement::BackfillUsage;
use proto::TaskId;
use proto::job::ITEMS_MAX;
use proto::progress::Progress;
use proto::task::{TaskSpec, TaskState};
use task_engine::{Annotation, Control, Engine, Now, check_record_size};
use task_store::{Owner, RunRecord, Task, record_bytes};

use crate::active::NodeRun;
use crate::finish::End;
use crate::gates::with_open_gate;
use crate::inputs::job_result;
use crate::load::{first_outcome, is_on_all_nodes, load_as, load_nodes, mode, prepare_stored, record_of};
use crate::node_selection::{Placed, needs_placement};
use crate::nodes::{Hold, nodes_entry};
use crate::resume::next_record;
use crate::setups::{continue_on_drained_nodes, stop_if_invalid};
use crate::visits::Visits;
use crate::{Active, Position, Runs};

/// Maximum number of unfinished tasks of one run. It bounds the work of canceling the run.
const OPEN_MAX: usize = ITEMS_MAX;

/// Time after which a run without unfinished tasks fails if it cannot create the next one.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The note of a cleanup that an operator has waived.
const WAIVED: &str = "an operator skipped this cleanup when resuming the run";

/// The reason why a run cannot create its next task.
enum Obstacle {
    /// Other steps of the job occupy its allowance in the log. They will free it, so the run waits without a timeout.
    LogFull,
    /// A cleanup waits for an attempt to terminate, which its fence limits.
    OpenAttempt,
    Other(String),
}

/// The parts of a run's own task that its steps derive from.
struct Parent<'a> {
    id: TaskId,
    spec: &'a TaskSpec,
    /// The [part](RunRecord::split) of the record for the node of the steps.
    record: &'a RunRecord,
    visits: &'a Visits,
}

impl Runs {
    /// Applies the outcomes that have been handed to the log to their runs.
    pub(crate) fn apply_outcomes(&mut self, engine: &mut Control<'_>, now: Now) {
        for id in std::mem::take(&mut self.ended) {
            if engine.db().is_unwritten(id) {
                self.ended.push(id);
                continue;
            }
            let Some(task) = engine.db().get(id) else { continue };
            let (Some(of), Some(parent)) = (task.step_of(), engine.db().run_of(task)) else { continue };
            let Some(active) = self.active.get_mut(&of.run) else { continue };
            let Some(position) = active.position(of) else { continue };
            let NodeRun { run, exits, setups } = &mut active.nodes[position];
            let outcome = first_outcome(task);
            let Some(step) = run.finished(of.index, id, outcome) else { continue };
            exits.add(run, task);
            setups.add(run, task);
            let halts =
                outcome.state != TaskState::Succeeded && run.is_halted(step) && run.failures(step) == 1;
            let id = parent.id();
            self.due.insert((parent.order(), id));
            if halts {
                self.stop_steps(engine, now, id);
            }
        }
    }

    /// Cancels the waiting tasks of the steps that have stopped because of a failure.
    pub(crate) fn stop_steps(&self, engine: &mut Control<'_>, now: Now, id: TaskId) {
        let Some(active) = self.active.get(&id) else { return };
        let halted = active.runs().flat_map(|run| run.open().filter(|(_, step)| run.is_halted(*step)));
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

    /// Creates the tasks that an active run can start, until `work` is over, or finishes the run.
    pub(crate) fn advance_run(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        position: Position,
        room: &mut u64,
        work: &mut TimeSlice,
    ) {
        let id = position.1;
        // A stop must be in the log before a cleanup is.
        if self.active.get(&id).is_some_and(|active| stop_if_invalid(engine, now, id, active)) {
            self.due.insert(position);
            return;
        }
        let Some(task) = engine.db().get(id) else { return };
        let Some(mut active) = self.active.remove(&id) else { return };
        let (spec, record) = (task.spec.clone(), record_of(task));
        let parts = record.split();
        active.nodes.iter_mut().zip(&parts).for_each(|(it, part)| it.run.restrict(mode(task, part)));
        let placed =
            needs_placement(task, &active).then(|| self.place(engine, now, id, &mut active, record.clone()));
        let mut obstacle = None;
        match placed {
            Some(Ok(Placed::Complete)) => return self.finish_run(engine, now, id, *active, End::Complete),
            Some(Err(Hold::Reject(reason))) => {
                return self.finish_run(engine, now, id, *active, End::Rejected(reason));
            }
            Some(Ok(Placed::Ready)) => {
                active.obstacle = None;
                self.due.insert(position);
                return self.keep_active(engine, id, active);
            }
            Some(Err(Hold::Wait(reason))) => obstacle = Some(Obstacle::Other(reason)),
            None => {}
        }
        let waits_for_node = obstacle.is_some();
        for (it, record) in active.nodes.iter_mut().zip(&parts).filter(|(it, part)| it.has_begun(part)) {
            let parent = Parent { id, spec: &spec, record, visits: &active.visits };
            obstacle = self.create_steps(engine, now, &parent, &mut it.run, room, work).err().or(obstacle);
            it.run.forget_results();
        }
        continue_on_drained_nodes(engine, now, &active);
        let is_idle = active.is_idle();
        let since = active.obstacle.take().filter(|_| is_idle).map_or(now.at, |(_, since)| since);
        active.obstacle = obstacle.map(|obstacle| match obstacle {
            Obstacle::LogFull => ("the task log budget is exhausted".to_owned(), now.at),
            Obstacle::OpenAttempt => ("an attempt of an earlier step is being terminated".to_owned(), now.at),
            Obstacle::Other(reason) => (reason, since),
        });

        let has_timed_out = is_idle
            && active.obstacle.as_ref().is_some_and(|(_, since)| now.at.since(*since) >= OBSTACLE_TIMEOUT);
        if begin_rollbacks(engine, id, &mut active, &parts) {
            self.due.insert(position);
        } else if has_timed_out && active.job().steps.iter().any(|step| step.undoes.is_some()) {
            // The stop must be in the log before a cleanup is, or the next leader could start the step after the cleanup.
            let obstacle = active.obstacle.take().map(|(obstacle, _)| obstacle);
            engine.annotate(id, Annotation::Round(Box::new(RunRecord { obstacle, ..record })));
            _ = engine.cancel(now, id);
        } else if has_timed_out {
            return self.finish_run(engine, now, id, *active, End::Incomplete);
        } else if waits_for_node || engine.db().get(id).is_some_and(|task| needs_placement(task, &active)) {
            self.due.extend(active.obstacle.is_none().then_some(position));
        } else if is_idle && let Some(has_succeeded) = outcome(&active, &parts) {
            match end_round(engine, id, &mut active, has_succeeded) {
                Some(end) => return self.finish_run(engine, now, id, *active, end),
                None => _ = self.due.insert(position),
            }
        }
        if active.obstacle.is_some() {
            self.postponed.insert(position);
        }
        if work.is_over() {
            self.due.insert(position);
        }
        self.keep_active(engine, id, active);
    }

    fn keep_active(&mut self, engine: &mut Control<'_>, id: TaskId, active: Box<Active>) {
        engine.annotate(id, Annotation::Progress(with_open_gate(&active, progress(&active))));
        self.active.insert(id, active);
    }

    /// # Errors
    /// A task cannot be created yet, for the returned reason.
    fn create_steps(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        parent: &Parent<'_>,
        run: &mut Run,
        room: &mut u64,
        work: &mut TimeSlice,
    ) -> Result<(), Obstacle> {
        // Once a step has been rejected, only cleanups are created, because they must not wait for room.
        let (mut from, mut awaited, mut rejected) = (0, None, None);
        while !work.is_over() && run.open().len() < OPEN_MAX {
            let own = (parent.id, parent.spec);
            let (step, index, problem) = if let Some((step, index)) = run.next_start(rejected.is_some()) {
                // The inputs are the same for all tasks of a step.
                let is_first = run.tasks(step, 0).next().is_none();
                if is_first && run.is_cleanup(step) && has_open_attempts(engine, run) {
                    return Err(Obstacle::OpenAttempt);
                }
                match is_first.then(|| crate::inputs::of_step(engine, run, step, index)) {
                    Some(Err(error)) => (step, None, Some(error.to_string())),
                    _ => (step, index, None),
                }
            } else if let Some(step) = run.next_ready(from) {
                if run.is_cleanup(step) || !run.may_start(step) {
                    prepare_stored(engine, run, step, None);
                    work.spend(0);
                    from = 0;
                    continue;
                }
                if rejected.is_some() {
                    from = step + 1;
                    continue;
                }
                let selected = run.select(step, &|id| job_result(engine, id));
                let nodes = (selected == Ok(true) && is_on_all_nodes(run, step))
                    .then(|| self.step_nodes(engine, now, run, step, parent.visits));
                let prepared = match nodes.transpose() {
                    _ if selected != Ok(true) => selected.map(drop).map_err(|error| error.to_string()),
                    Err(Hold::Wait(reason)) => {
                        (from, awaited) = (step + 1, Some(reason));
                        continue;
                    }
                    Err(Hold::Reject(reason)) => Err(reason),
                    Ok(nodes) => {
                        if let Some(nodes) = &nodes {
                            engine.put_entry(
                                Owner::Task(parent.id),
                                &nodes_entry(parent.record, step),
                                nodes,
                            );
                        }
                        run.prepare(step, nodes, &|id| job_result(engine, id))
                            .map_err(|error| error.to_string())
                    }
                };
                from = 0;
                let Err(problem) = prepared else {
                    work.spend(0);
                    continue;
                };
                (step, None, Some(problem))
            } else {
                break;
            };
            let (mut spec, mut problem) = match problem {
                Some(problem) => (run.unfilled_task(step, index, own, parent.record.round), Some(problem)),
                None => run.task(step, index, own, parent.record.round),
            };
            // The configuration was checked with the placeholders in place.
            if run.job().steps[step].task.labels.values().any(|value| value.starts_with('{'))
                && let Err(error) = check_record_size(&spec, spec.payload.len())
            {
                spec.labels.clear();
                spec.rules.get_or_insert_default().placing = None;
                problem = Some(error.message);
            }
            if run.is_cleanup(step) {
                // A cleanup is always admitted. The admitted tasks of its setup limit its number.
                *room = room.saturating_sub(record_bytes(&spec) + spec.payload.len() as u64);
            } else {
                match admit(engine, parent, &spec, run.open().len() == 0, *room, &mut self.backfills) {
                    Ok(left) => *room = left,
                    Err(obstacle) => {
                        rejected = Some(obstacle);
                        continue;
                    }
                }
            }
            let waived = (parent.record.waives_cleanup && run.is_cleanup(step))
                .then(|| (TaskState::Succeeded, WAIVED.to_owned()));
            let end = waived.or(problem.map(|problem| (TaskState::Failed, problem)));
            self.create_step(engine, now, run, (step, index), spec, end);
            work.spend(1);
        }
        rejected.or(awaited.map(Obstacle::Other)).map_or(Ok(()), Err)
    }

    /// Creates the task of a step. With `end`, the task immediately receives that state and note instead of starting.
    fn create_step(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        run: &mut Run,
        (step, index): (StepId, Option<u32>),
        spec: TaskSpec,
        end: Option<(TaskState, String)>,
    ) {
        let id = create_task(engine, now, spec);
        run.created(step, index, id);
        if let Some((state, note)) = end {
            engine.abort(now, id, state, &note);
        } else if let Some(task) = engine.db().get(id) {
            self.roster.watch(task);
            engine.assign_pinned(now, id);
        }
    }
}

/// Returns whether a round has succeeded, once the steps of all nodes that it has begun have finished.
fn outcome(active: &Active, parts: &[RunRecord]) -> Option<bool> {
    let has_succeeded =
        active.begun(parts).try_fold(true, |all, (it, part)| Some(it.outcome(part)? && all))?;
    // A run that proceeds node by node succeeds only when it finds no further node.
    Some(has_succeeded && !active.job().node_by_node)
}

/// Makes the deferred rollbacks of the unsuccessful nodes apply. Returns true if there are any; they start in a later turn.
fn begin_rollbacks(engine: &mut Control<'_>, id: TaskId, active: &mut Active, parts: &[RunRecord]) -> bool {
    let is_due = |(it, part): (&NodeRun, _)| it.needs_rollback(part);
    let Some(index) = active.nodes.iter().zip(parts).position(is_due) else { return false };
    let mut parts = parts.to_vec();
    parts[index].rolls_back = true;
    engine.annotate(id, Annotation::Round(Box::new(RunRecord::join(&parts))));
    if let Some(task) = engine.db().get(id) {
        let run = load_as(engine, task, &parts[index], mode(task, &parts[index]));
        active.nodes[index] = NodeRun::new(engine, run);
    }
    true
}

/// Returns the end of a run whose round has finished, or begins the next round if this one has only completed cleanups.
fn end_round(engine: &mut Control<'_>, id: TaskId, active: &mut Active, has_succeeded: bool) -> Option<End> {
    let is_clean = |task: &&Task| {
        task.run.as_ref().is_some_and(|record| record.cleans_up.is_some())
            && active.runs().all(|run| run.pending_cleanups().next().is_none())
    };
    let next = engine.db().get(id).filter(is_clean).map(|task| next_record(engine, task));
    match next.filter(|(_, repeats)| *repeats || !has_succeeded) {
        Some((record, _)) if engine.db().state_of(id) == Some(TaskState::Running) => {
            active.visits = Visits::load(engine, id, &record);
            engine.annotate(id, Annotation::Round(Box::new(record)));
            active.nodes = load_nodes(engine, engine.db().get(id)?);
            None
        }
        None if has_succeeded => Some(End::Complete),
        _ => Some(End::Incomplete),
    }
}

/// Creates the task of a step. Its ID need not be predictable, because a task that is not in the log has never started.
pub(crate) fn create_task(engine: &mut Control<'_>, now: Now, spec: TaskSpec) -> TaskId {
    let mut id = TaskId::from_u128(engine.random_id());
    while engine.db().state_of(id).is_some() || engine.db().is_reserved(id) {
        id = TaskId::from_u128(engine.random_id());
    }
    engine.create(now, id, spec);
    id
}

/// Returns the space that is left in the log after the new task of a step. `is_idle` is true if its run has no unfinished task.
fn admit(
    engine: &Engine,
    parent: &Parent<'_>,
    spec: &TaskSpec,
    is_idle: bool,
    room: u64,
    backfills: &mut BackfillUsage,
) -> Result<u64, Obstacle> {
    // The queue may be full of runs, so each can always have one task.
    let (run, bytes) = (parent.id, spec.payload.len() as u64);
    let fits_queue = is_idle || engine.check_queue(spec, 1).is_ok();
    let is_regular = parent.spec.origin.as_ref().is_some_and(|origin| !origin.backfill);
    let mut fits_quota = || {
        engine.check_quota(&spec.kind, bytes).is_ok()
            || is_regular && backfills.leaves_room(engine.db(), spec)
    };
    if !(fits_queue && fits_quota()) {
        let reason = format!("the queue is full, or the quota for kind {:?} is exhausted", spec.kind);
        return Err(Obstacle::Other(reason));
    }
    // The space of a run's finished steps is freed only if the run continues.
    let has_steps = || engine.db().get(run).is_some_and(|it| engine.db().steps_of(it).next().is_some());
    let must_continue = || has_steps() || engine.log_space().is_exempt(run);
    let left = engine.log_space().admit_bytes(engine.db(), room, spec, record_bytes(spec) + bytes);
    left.or_else(|| (is_idle && must_continue()).then_some(0)).ok_or(Obstacle::LogFull)
}

/// Returns true if a task has finished although one of its attempts may still run. A late success has this effect.
pub(crate) fn has_open_attempts(engine: &Engine, run: &Run) -> bool {
    let ended =
        (0..run.job().steps.len()).flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| end.is_some());
    ended
        .filter_map(|(_, id, _)| engine.db().get(id))
        .any(|task| task.attempts.iter().any(|it| it.end.is_none()))
}

/// Returns the number of finished steps, of finished items if the run has a single step, or of nodes if it proceeds node by node.
pub(crate) fn progress(active: &Active) -> Progress {
    let run = active.first();
    let (done, all, unit) = match &run.job().steps[..] {
        _ if run.job().node_by_node => {
            let (succeeded, skipped, all) = active.visits.counts();
            (succeeded + skipped, all, "nodes")
        }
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
