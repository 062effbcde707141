//! Recovers runs, starts them once their locks are free, and begins the rounds of retries.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Instant;
use lifecycle::TimeSlice;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{EventCursor, Moved, Task, TaskEvent};

use crate::load::{load_nodes, timeout_ms};
use crate::nodes::Health;
use crate::resume::next_record;
use crate::visits::Visits;
use crate::{Active, Position, Runs, workflows, workspaces};

/// Maximum number of tasks that all runs together create, and of runs that are advanced, in one turn. As many
/// more runs can take the locks that they have waited for.
const WORK_MAX: usize = 1_000;

/// Interval between checks of absent nodes, of boots, and of runs that could not create a task.
const SCAN_PAUSE: Duration = Duration::from_secs(1);

/// Time for which the turns of a [`Pass`] begin with the oldest run. Later ones continue where the previous
/// turn has stopped, so that busy runs cannot keep the pass from ending.
const OLDEST_FIRST_FOR: Duration = Duration::from_secs(10);

/// The turns that visit the runs which were due after a scan. No postponed run is retried meanwhile.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    began: Instant,
    /// The run that the previous turn has visited last.
    reached: Option<Position>,
    end: Position,
}

impl Runs {
    /// Rebuilds the active runs from the log. Each run is a step of `progress`.
    pub fn recover(engine: &mut Control<'_>, now: Now, progress: &lifecycle::Progress) -> Self {
        let mut runs = Self::default();
        runs.roster.recover(engine.db());
        runs.recover_leftovers(engine);
        let started = [TaskState::Running, TaskState::Cancelling].map(|it| engine.db().in_state_from(it, 0));
        let ids = started.into_iter().flatten().filter(|task| task.run.is_some()).map(Task::id);
        for id in ids.collect::<BTreeSet<_>>() {
            progress.step();
            runs.activate_run(engine, now, id);
        }
        runs
    }

    /// Returns the position up to which the controller has read events.
    pub const fn cursor(&self) -> EventCursor {
        self.cursor
    }

    /// Reads the new events. Call this before the engine's changes are written, so that a retry is stored with its round.
    pub fn observe(&mut self, engine: &mut Control<'_>) {
        let mut retried = Vec::new();
        for event in engine.db().read_events(&mut self.cursor) {
            match event {
                TaskEvent::RunReady(id) => {
                    self.due.extend(engine.db().get(*id).map(|run| (run.order(), *id)))
                }
                TaskEvent::RunRetried(id) => retried.push(*id),
                TaskEvent::StepFinished(id) => self.ended.push(*id),
                TaskEvent::Finished(id, _) => self.workflows.finished(engine.db(), *id, &mut self.due),
                TaskEvent::Moved(_, Moved { task, to: TaskState::Retrying | TaskState::Queued, .. }) => {
                    self.due.extend(self.workflows.backed_off(engine.db(), *task))
                }
                TaskEvent::LockReleased(key) if self.parked.contains_key(key) => {
                    _ = self.released.insert(key.clone())
                }
                _ => {}
            }
        }
        retried.into_iter().for_each(|id| self.next_round(engine, id));
    }

    /// Returns true if [`scan`](Self::scan) or [`advance`](Self::advance) has work.
    pub fn is_due(&self, engine: &Engine, now: Now) -> bool {
        let is_relevant = |event: &TaskEvent| match event {
            TaskEvent::LockReleased(key) => self.parked.contains_key(key),
            TaskEvent::Finished(id, _) => self.workflows.child(engine.db(), *id).is_some(),
            _ => matches!(event, TaskEvent::RunReady(_) | TaskEvent::StepFinished(_)),
        };
        !(self.due.is_empty() && self.ended.is_empty() && self.released.is_empty())
            || self.next_scan <= now.at
            || self.boots_seen != engine.fleet().boots_seen()
            || engine.db().peek_events(self.cursor).iter().any(is_relevant)
    }

    /// Checks the nodes and the postponed runs, once per second. Returns the health of the nodes, or `None` if no scan is due.
    pub fn scan(&mut self, engine: &mut Control<'_>, now: Now) -> Option<Vec<(NodeId, Health)>> {
        (self.next_scan <= now.at).then(|| {
            self.next_scan = now.at + SCAN_PAUSE;
            // On a slow leader, the oldest runs would otherwise be due again before the newer ones had a
            // turn.
            if self.pass.is_none() {
                self.due.append(&mut self.postponed);
                self.due.extend(self.workflows.waiting());
                self.pass = self.due.last().map(|end| Pass { began: now.at, reached: None, end: *end });
            }
            self.retain_leftovers(engine);
            self.review_setups(engine, now);
            self.scan_nodes(engine, now)
        })
    }

    /// Starts runs, creates the tasks of their steps, and finishes them. Call this only while this node is certainly the leader.
    /// `room` is the number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub fn advance(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        self.backfills = placement::BackfillUsage::default();
        if self.boots_seen != engine.fleet().boots_seen() {
            self.review_setups(engine, now);
        }
        self.observe(engine);
        self.apply_outcomes(engine, now);
        let mut starts = engine.settings().time_slices.start(WORK_MAX);
        for key in std::mem::take(&mut self.released) {
            self.start_parked(engine, now, &key, &mut starts);
            self.observe(engine);
        }
        let mut work = engine.settings().time_slices.start(WORK_MAX);
        let overdue = self.pass.filter(|pass| now.at.since(pass.began) >= OLDEST_FIRST_FOR);
        let mut last = overdue.and_then(|pass| pass.reached);
        while !work.is_over()
            && let Some(position) = self.next_due_run(last)
        {
            last = Some(position);
            let id = position.1;
            let is_new_workflow = engine.db().get(id).is_some_and(|task| workflows::is_new(engine, task));
            if is_new_workflow || !engine.db().is_unwritten(id) {
                self.due.remove(&position);
                match engine.db().state_of(id) {
                    Some(TaskState::Queued) => _ = self.try_start(engine, now, position),
                    _ if self.workflows.is_active(id) => {
                        self.advance_workflow(engine, now, position, room, &mut work)
                    }
                    _ => self.advance_run(engine, now, position, room, &mut work),
                }
                if is_new_workflow && self.workflows.is_active(id) {
                    // The submission, the start and the first decision share a commit.
                    engine.annotate(id, Annotation::WriteFirst);
                    self.due.remove(&position);
                    self.advance_workflow(engine, now, position, room, &mut work);
                }
                // A finished run releases locks, which later runs must not take from those that have waited.
                self.observe(engine);
                work.spend(1);
            }
        }
        let unfinished = self.pass.filter(|pass| work.is_over() && last < Some(pass.end));
        self.pass = unfinished.map(|pass| Pass { reached: last, ..pass });
    }

    fn next_due_run(&self, after: Option<Position>) -> Option<Position> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.due.range((after.map_or(Unbounded, Excluded), Unbounded)).next().copied()
    }

    /// Starts the runs that wait for a lock, in the order of the queue, until one has to wait for it again.
    fn start_parked(&mut self, engine: &mut Control<'_>, now: Now, key: &str, slice: &mut TimeSlice) {
        let overtakes_max = engine.settings().priority_overtakes_max;
        // Each lock gets one start, so that a busy one cannot starve the others.
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !slice.is_over() {
            let Some((place, position)) = self.parked.get_mut(key).and_then(|it| it.pop(overtakes_max))
            else {
                return drop(self.parked.remove(key));
            };
            // A cancelled run keeps its entry, and must not use up the turn of its priority.
            if engine.db().state_of(position.1) != Some(TaskState::Queued) {
                slice.spend(1);
                continue;
            }
            if self.try_start(engine, now, position).is_some_and(|awaited| awaited == key) {
                return;
            }
            slice.spend(1);
            if engine.db().state_of(position.1) == Some(TaskState::Running)
                && let Some(waiting) = self.parked.get_mut(key)
            {
                waiting.started(place);
            }
        }
        self.released.insert(key.to_owned());
    }

    /// Starts a queued run, or returns the key of the lock that it has to wait for.
    fn try_start(&mut self, engine: &mut Control<'_>, now: Now, position: Position) -> Option<String> {
        let id = position.1;
        engine.db().get(id).filter(|task| task.state() == TaskState::Queued)?;
        if engine.db().settings().paused().is_some() {
            // The run's timeout must not begin while no step can start.
            self.postponed.insert(position);
            return None;
        }
        if engine.recheck_dependencies(now, id) {
            return None;
        }
        let task = engine.db().get(id)?;
        // A lock that was released in this turn goes to the runs that have waited for it.
        let keys = engine.run_keys(task);
        let contended = || keys.into_iter().find(|key| self.released.contains(key));
        if let Some(key) = engine.run_lock(task).map(|lock| lock.key).or_else(contended) {
            let place = engine.place(task);
            self.parked.entry(key.clone()).or_default().insert(place, position);
            return Some(key);
        }
        if let Some(reason) = self.leftover_rejection(engine, task) {
            engine.abort(now, id, TaskState::Failed, &reason);
        } else if engine.start_run(now, id) {
            self.activate_run(engine, now, id);
        }
        None
    }

    /// Builds the in-memory state of a run that has started, under this or an earlier leader.
    fn activate_run(&mut self, engine: &mut Control<'_>, now: Now, id: TaskId) {
        let Some(task) = engine.db().get(id) else { return };
        let (position, elapsed_ms) =
            ((task.order(), id), now.wall_ms.saturating_sub(task.started_ms().unwrap_or(now.wall_ms)));
        let deadline = |ms: u64| now.at + Duration::from_millis(ms.saturating_sub(elapsed_ms));
        self.due.insert(position);
        if task.spec.rules().workflow {
            let (account, deadline) =
                (workflows::account_of_steps(task), task.spec.run_timeout_ms.map(deadline));
            workflows::recover_events(engine, id);
            return self.workflows.activate(position, account, engine.claim_run(now, id, deadline));
        }
        let nodes = load_nodes(engine, task);
        let Some(first) = nodes.first().map(|it| &it.run) else { return };
        let deadline = timeout_ms(task, first.job()).map(deadline);
        for step in nodes.iter().flat_map(|it| it.run.open()).filter_map(|(step, _)| engine.db().get(step)) {
            self.roster.watch(step);
        }
        let visits = task.run.as_deref().map(|record| Visits::load(engine, id, record)).unwrap_or_default();
        let users = workspaces::users(first);
        let claim = engine.claim_run(now, id, deadline);
        self.active.insert(id, Box::new(Active { nodes, claim, visits, users, obstacle: None }));
        self.stop_steps(engine, now, id);
    }

    /// Begins the next round of a finished run that is being retried.
    fn next_round(&mut self, engine: &mut Control<'_>, id: TaskId) {
        if engine.db().get(id).is_some_and(|task| task.spec.rules().workflow) {
            return workflows::next_round(engine, id);
        }
        self.prune_nodes(engine, id);
        if let Some((record, _)) = engine.db().get(id).map(|task| next_record(engine, task)) {
            engine.annotate(id, Annotation::Round(Box::new(record)));
        }
    }
}
