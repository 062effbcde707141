//! The workers that transfer large values, and their attempts that wait for a transfer.

use std::collections::BTreeSet;
use std::time::Duration;

use placement::{Fleet, Need, Now};
use proto::hint::Hint;
use proto::{AttemptId, NodeId};

use super::Workers;
use crate::describe::Explanation;

/// Upper bound on the time for which a worker gets no task with large values after it has declined one.
const PAUSE_MAX: Duration = Duration::from_secs(5);

impl Workers {
    /// Returns true if the session has declared that it transfers large values.
    pub fn has_references(&self, name: &NodeId) -> bool {
        self.sessions.get(name).is_some_and(|worker| worker.has_references)
    }

    /// Returns true if the worker can be assigned a task with large values now.
    pub(crate) fn accepts_references(&self, now: Now, name: &NodeId) -> bool {
        self.sessions.get(name).is_some_and(|it| it.has_references && it.references_paused_until <= now.at)
    }

    /// Records that a worker has declined a task for `delay_ms`, because a download has failed.
    ///
    /// A declined task keeps its position in the queue. While the storage is unavailable, a backlog of such
    /// tasks would occupy every slot, so the worker gets only other tasks for half of the delay.
    pub(crate) fn pause_references(&mut self, now: Now, name: &NodeId, delay_ms: u64) {
        if let Some(worker) = self.sessions.get_mut(name) {
            worker.references_paused_until = now.at + PAUSE_MAX.min(Duration::from_millis(delay_ms / 2));
        }
    }

    /// Records the attempts that only transfer values. Returns those whose run deadlines have to change, each
    /// with whether it is transferring now.
    pub(crate) fn set_transferring(
        &mut self,
        name: &NodeId,
        attempts: Vec<AttemptId>,
    ) -> Vec<(AttemptId, bool)> {
        let Some(worker) = self.sessions.get_mut(name) else { return Vec::new() };
        let before = std::mem::replace(&mut worker.transferring, BTreeSet::from_iter(attempts));
        let changed = before.symmetric_difference(&worker.transferring);
        changed.map(|attempt| (*attempt, !before.contains(attempt))).collect()
    }

    /// Explains that no connected worker of a kind accepts a task with large values.
    pub(crate) fn why_no_transfers(&self, fleet: &Fleet, need: &Need) -> Explanation {
        let kind = &need.kind;
        let is_capable = |(name, worker): (&NodeId, &attempts::Worker)| {
            let runner = fleet.get(name).filter(|runner| !runner.drained() && !worker.is_leaving);
            worker.has_references && runner.is_some_and(|runner| runner.capacity.kinds.contains(kind))
        };
        if self.sessions.iter().any(is_capable) {
            let reason = format!(
                "the task has large values, and the workers for kind {kind:?} have just declined such a \
                 task; their storage may be unavailable"
            );
            return Explanation::new(reason, Hint::ClusterStatus);
        }
        let reason = format!(
            "the task has large values, but no worker for kind {kind:?} transfers them; that requires an \
             SDK of release 0.7 or later"
        );
        Explanation::new(reason, Hint::StartMatchingWorker)
    }
}
