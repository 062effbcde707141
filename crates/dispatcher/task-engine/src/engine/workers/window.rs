//! The tasks that count against the window of an outbox relay.

use placement::{Need, Now};

use crate::engine::Engine;

impl Engine {
    /// Returns the number of a kind's waiting tasks that would keep a further task of the kind from starting.
    ///
    /// Tasks that wait for something of their own, such as a retry or a lock, do not count. They do once the cluster is half full,
    /// so that a relay never fills it.
    pub(super) fn runnable(&self, now: Now, kind: &str) -> u64 {
        let is_half_full =
            self.db.open_len() > self.settings.queue_tasks_max / 2 || self.log_space.is_half_full(&self.db);
        if is_half_full {
            return self.db.backlog_of(kind).waiting();
        }
        let need = Need::of_worker_kind(kind);
        let has_workers = self.fleet.available(&need, now.at).next().is_some();
        self.queue.runnable(&need, has_workers) as u64
    }
}
