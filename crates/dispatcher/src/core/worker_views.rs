//! The list of workers, and explanations of the states of worker tasks.

use std::collections::BTreeMap;

use attempts::{Open, Sent, Worker, millis};
use placement::Runner;
use proto::NodeId;
use proto::api::ApiError;
use proto::task::TaskState;
use proto::worker::{KindView, RelayView, WorkerList, WorkerState, WorkerView};
use task_engine::{Demand, Explanation, Now};
use task_store::Task;

use super::Core;

/// Upper bound on the workers, and on the kinds, in one list.
const LISTED_MAX: usize = 2_000;

/// Number of kinds that are named for each worker.
const KINDS_SHOWN: usize = 16;

/// Size up to which a worker's labels are listed, in bytes. It bounds the size of the list.
const LABEL_BYTES_SHOWN: usize = 1_024;

impl Core {
    /// Returns the backlog of each kind, the outboxes, the relays and the number of workers. `with_workers` adds the workers themselves.
    pub(crate) fn workers(&self, now: Now, with_workers: bool) -> WorkerList {
        let mut list =
            WorkerList { finished: self.throughput.last_hour(now.wall_ms), ..WorkerList::default() };
        let mut kinds: BTreeMap<&str, KindView> = BTreeMap::new();
        for (kind, backlog) in self.db().backlog().take(LISTED_MAX) {
            let view = kinds.entry(kind).or_default();
            (view.queued, view.running, view.deferred) = (backlog.queued, backlog.running, backlog.deferred);
        }
        for (name, worker) in self.engine.workers().iter() {
            let Some(runner) = self.engine.fleet().get(name) else { continue };
            if worker.is_leaving && runner.used == 0 {
                continue;
            }
            if let Some(relay) = &worker.relay {
                list.relays.extend((list.relays.len() < LISTED_MAX).then(|| RelayView {
                    worker: name.clone(),
                    outbox: relay.outbox.clone(),
                    lag_ms: relay.lag_ms,
                    is_lag_unknown: !relay.knows_lag(!worker.problems.is_empty()),
                    invalid: relay.invalid,
                    last_seen_ms: millis(now.at.since(worker.seen)),
                }));
                continue;
            }
            list.total += 1;
            let state = self.worker_state(now, worker, runner);
            for kind in runner.capacity.kinds.iter().filter(|_| state == WorkerState::Ready) {
                let view = kinds.entry(kind).or_default();
                view.workers += 1;
                view.slots += u64::from(runner.capacity.slots);
            }
            if with_workers && list.workers.len() < LISTED_MAX {
                list.workers.push(worker_view(now, name, worker, runner, state));
            }
        }
        list.outboxes = self.outboxes.views(&self.engine, now);
        list.workflows = self.runs.started_workflows() as u64;
        let usable_slots = self.demand(now).usable_slots(kinds.keys().copied().take(LISTED_MAX));
        for (kind, mut view) in kinds.into_iter().take(LISTED_MAX) {
            view.usable_slots = usable_slots.get(kind).copied();
            list.kinds.push(self.complete_kind(now, kind, view));
        }
        list.oldest_result_ms = self.db().oldest_result_ms().map(|at| now.wall_ms.saturating_sub(at));
        list
    }

    /// Removes the outboxes of this name that have no relay.
    pub(crate) fn remove_outbox(&mut self, now: Now, name: &str) -> Result<(), ApiError> {
        self.outboxes.remove(&mut self.engine.control(), now, name)
    }

    fn demand(&self, now: Now) -> Demand<'_> {
        Demand {
            now,
            db: self.db(),
            fleet: self.engine.fleet(),
            log_space: self.engine.log_space(),
            conditions: self.engine.start_conditions(),
        }
    }

    fn complete_kind(&self, now: Now, kind: &str, counts: KindView) -> KindView {
        let outcomes = self.throughput.last_minute(now.wall_ms, kind);
        KindView {
            kind: kind.to_owned(),
            oldest_ms: self.db().oldest_queued_ms(kind).map(|since| now.wall_ms.saturating_sub(since)),
            succeeded_per_minute: Some(outcomes.succeeded),
            failed_per_minute: Some(outcomes.failed),
            paused: self.db().settings().kind_pause(kind),
            ..counts
        }
    }

    fn worker_state(&self, now: Now, worker: &Worker, runner: &Runner) -> WorkerState {
        let has_slots = runner.capacity.slots > 0 || runner.decision_slots().is_some_and(|slots| slots > 0);
        if now.at.since(worker.seen) > self.engine.workers().silence_max() {
            WorkerState::Unresponsive
        } else if worker.is_leaving || !has_slots || runner.drained() {
            WorkerState::Draining
        } else {
            WorkerState::Ready
        }
    }

    /// Explains the state of an attempt on a worker.
    pub(super) fn why_on_worker(&self, now: Now, task: &Task, open: &Open) -> Explanation {
        let (worker, number) = (&open.node, task.attempt_count);
        let is_silent = |it: &Worker| now.at.since(it.seen) > self.engine.workers().silence_max();
        if self.engine.workers().get(worker).is_none_or(is_silent) {
            return self.why_lost(now, task, open);
        }
        if task.state() == TaskState::Cancelling {
            return Explanation::without_hint(format!(
                "cancellation requested; waiting for worker {worker} to stop attempt {number}"
            ));
        }
        let attempt = proto::AttemptId { task: task.id(), number };
        if self.engine.workers().get(worker).is_some_and(|it| it.transferring.contains(&attempt)) {
            let reason = format!(
                "attempt {number} is transferring a large value on worker {worker}; an upload waits for up \
                 to an hour while the storage is full or unavailable"
            );
            return Explanation::new(reason, proto::hint::Hint::ClusterStatus);
        }
        let verb = if open.sent == Sent::Accepted { "is running on" } else { "was sent to" };
        Explanation::without_hint(format!("attempt {number} {verb} worker {worker}"))
    }
}

fn worker_view(now: Now, name: &NodeId, worker: &Worker, runner: &Runner, state: WorkerState) -> WorkerView {
    let kinds = &runner.capacity.kinds;
    let labels = &runner.capacity.labels;
    let label_bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    WorkerView {
        worker: name.clone(),
        principal: worker.principal.as_deref().map(str::to_owned),
        state,
        kinds: kinds.iter().take(KINDS_SHOWN).cloned().collect(),
        kind_count: kinds.len() as u64,
        labels: (label_bytes <= LABEL_BYTES_SHOWN).then(|| labels.clone()),
        slots: runner.capacity.slots,
        used: regular_slots_shown(runner),
        decision_slots: runner.decision_slots(),
        decision_slots_used: runner.decision_slots().map(|_| runner.decisions()),
        last_seen_ms: millis(now.at.since(worker.seen)),
    }
}

/// Returns the number of a worker's occupied regular slots. If a node of an earlier release has dropped
/// `decision_slots` from a request, the decisions that do not fit into these slots are omitted.
fn regular_slots_shown(runner: &Runner) -> u32 {
    match runner.capacity.slots {
        0 => runner.regular_slots_used(),
        slots => runner.regular_slots_used().min(slots).max(runner.used.saturating_sub(runner.decisions())),
    }
}
