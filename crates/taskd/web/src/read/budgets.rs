//! The budgets for the bodies of large requests.

use std::sync::Arc;

use listener::Budget;
use proto::api::Method;

/// Separate budgets for the kinds of requests that must not wait for each other. For example, a worker's
/// lease must not expire while its sync waits behind submissions or output. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budgets(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    syncs: Budget,
    output: Budget,
    streams: Budget,
    others: Budget,
}

impl Budgets {
    /// Returns the budget of a request that becomes this RPC, or the general one for `None`.
    pub(crate) fn of(&self, method: Option<Method>) -> &Budget {
        match method {
            Some(Method::WorkerSync) => &self.0.syncs,
            Some(Method::WriteOutput) => &self.0.output,
            Some(Method::ReadStreams) => &self.0.streams,
            _ => &self.0.others,
        }
    }
}
