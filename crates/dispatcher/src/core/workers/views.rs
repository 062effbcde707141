//! The list of workers, and explanations of the states of worker tasks.

use std::collections::{BTreeMap, BTreeSet};

use proto::NodeId;
use proto::finding::{Finding, finding};
use proto::task::TaskState;
use proto::worker::{KindView, WorkerList, WorkerState, WorkerView};
use task_store::Task;

use super::PROBLEMS_MAX;
use crate::attempt::{Open, Sent};
use crate::core::Core;
use crate::core::why::Reason;
use crate::effect::Now;
use crate::fence::millis;
use crate::fleet::Runner;
use crate::queue::Need;
use crate::sessions::Worker;

/// Upper bound on the workers, and on the kinds, in one list.
const LISTED_MAX: usize = 2_000;

/// Number of kinds that are named for each worker.
const KINDS_SHOWN: usize = 16;

const LIST: &str = "taskd worker list";

impl Core {
    /// Returns the backlog of each kind and the number of workers. `with_workers` adds the workers themselves.
    pub(crate) fn workers(&self, now: Now, with_workers: bool) -> WorkerList {
        let mut list = WorkerList::default();
        let mut kinds: BTreeMap<&str, KindView> = BTreeMap::new();
        for (kind, backlog) in self.db.backlog().take(LISTED_MAX) {
            let view = kinds.entry(kind).or_default();
            (view.queued, view.running, view.deferred) = (backlog.queued, backlog.running, backlog.deferred);
        }
        for (name, worker) in self.sessions.iter() {
            let Some(runner) = self.fleet.get(name) else { continue };
            if worker.is_leaving && runner.used == 0 {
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
        let kinds = kinds.into_iter().take(LISTED_MAX);
        list.kinds = kinds.map(|(kind, view)| self.complete_kind(now, kind, view)).collect();
        list.oldest_result_ms = self.db.oldest_result_ms().map(|at| now.wall_ms.saturating_sub(at));
        list
    }

    /// Returns the distinct problems that the connected workers report.
    pub(in crate::core) fn worker_problems(&self) -> Vec<Finding> {
        // Workers take turns, so that one application cannot hide the problems of another.
        let all = (0..PROBLEMS_MAX).flat_map(|index| {
            let connected = self.sessions.iter().filter(|(_, worker)| !worker.is_leaving);
            connected.filter_map(move |(name, worker)| Some((name, worker.problems.get(index)?)))
        });
        let (mut seen, hint) = (BTreeSet::new(), "correct the application, and restart its workers");
        all.filter(|(_, text)| seen.insert(*text))
            .take(PROBLEMS_MAX)
            .map(|(name, text)| {
                finding(format!("worker {name} reports: {text}"), Some(hint.to_owned()), None)
            })
            .collect()
    }

    fn complete_kind(&self, now: Now, kind: &str, counts: KindView) -> KindView {
        let outcomes = self.throughput.last_minute(now.wall_ms, kind);
        KindView {
            kind: kind.to_owned(),
            oldest_ms: self.db.oldest_queued_ms(kind).map(|since| now.wall_ms.saturating_sub(since)),
            succeeded_per_minute: Some(outcomes.succeeded),
            failed_per_minute: Some(outcomes.failed),
            paused: self.db.settings().kind_pause(kind),
            ..counts
        }
    }

    fn worker_state(&self, now: Now, worker: &Worker, runner: &Runner) -> WorkerState {
        if now.at.since(worker.seen) > self.worker_silence_max() {
            WorkerState::Unresponsive
        } else if worker.is_leaving || runner.capacity.slots == 0 || runner.drained() {
            WorkerState::Draining
        } else {
            WorkerState::Ready
        }
    }

    /// Explains why a task with this need gets no worker. `task` is the queued task, if there is one.
    pub(in crate::core) fn why_no_worker(&self, now: Now, need: &Need, task: Option<&Task>) -> Reason {
        let kind = &need.kind;
        if self.fleet.workers_for(need).next().is_none() {
            return (
                format!("no worker for kind {kind:?} is connected"),
                Some(format!("start a worker that runs this kind; see {LIST}")),
            );
        }
        let eligible = || self.fleet.available(need, now.at).map(|(_, runner)| runner);
        if eligible().next().is_none() {
            return (
                format!(
                    "no worker for kind {kind:?} has the required labels and slots and is accepting tasks"
                ),
                Some(format!("start a worker that meets the task's requirements; see {LIST}")),
            );
        }
        let Some(task) = task else {
            return ("no worker is accepting tasks".to_owned(), Some(LIST.to_owned()));
        };
        if let Some(reason) = self.why_held(now, need, task) {
            return reason;
        }
        if eligible().any(|runner| runner.free() >= need.slots) {
            return ("the task is about to be assigned".to_owned(), None);
        }
        let slots: u64 = eligible().map(|runner| u64::from(runner.capacity.slots)).sum();
        (
            format!(
                "all {slots} slots of the workers for kind {kind:?} are busy; {}",
                self.tasks_ahead(task)
            ),
            Some("submit the task with a higher --priority, or add workers".to_owned()),
        )
    }

    /// Explains the state of an attempt on a worker.
    pub(in crate::core) fn why_on_worker(&self, now: Now, task: &Task, open: &Open) -> Reason {
        let (worker, number) = (&open.node, task.attempt_count);
        let is_silent = |it: &Worker| now.at.since(it.seen) > self.worker_silence_max();
        if self.sessions.get(worker).is_none_or(is_silent) {
            return self.why_lost(now, task, open);
        }
        if task.state == TaskState::Cancelling {
            return (
                format!("cancellation requested; waiting for worker {worker} to stop attempt {number}"),
                None,
            );
        }
        let verb = if open.sent == Sent::Accepted { "is running on" } else { "was sent to" };
        (format!("attempt {number} {verb} worker {worker}"), Some(format!("taskd task cancel {}", task.id())))
    }
}

fn worker_view(now: Now, name: &NodeId, worker: &Worker, runner: &Runner, state: WorkerState) -> WorkerView {
    let kinds = &runner.capacity.kinds;
    WorkerView {
        worker: name.clone(),
        principal: worker.principal.as_deref().map(str::to_owned),
        state,
        kinds: kinds.iter().take(KINDS_SHOWN).cloned().collect(),
        kind_count: kinds.len() as u64,
        slots: runner.capacity.slots,
        used: runner.used,
        last_seen_ms: millis(now.at.since(worker.seen)),
    }
}
