//! The delivery counters.

use std::sync::Arc;

use instruments::{ByName, Counter, Registry};
use proto::notify::TARGETS_MAX;

/// Counters by target. Clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub(crate) sent: ByName<Counter>,
    pub(crate) failures: ByName<Counter>,
    pub(crate) dropped: ByName<Counter>,
}

impl Default for Metrics {
    fn default() -> Self {
        // The limit on label values leaves room for renamed targets.
        let counter = || ByName::new("target", [], 2 * TARGETS_MAX, Counter::default);
        Self { sent: counter(), failures: counter(), dropped: counter() }
    }
}

impl Metrics {
    /// Exports the counters.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("notify_sent", "Events that a notification target accepted", self.sent.clone());
        registry.register("notify_failures", "Failed attempts to deliver a message", self.failures.clone());
        let help = "Events discarded because a notification target kept rejecting or deferring them";
        registry.register("notify_dropped", help, self.dropped.clone());
    }

    /// Creates the series of a target, so that its first event appears as an increase. They are not replaced
    /// while the caller holds the result.
    pub(crate) fn add_target(&self, target: &str) -> [Arc<Counter>; 3] {
        [&self.sent, &self.failures, &self.dropped].map(|counter| counter.of(target))
    }
}
