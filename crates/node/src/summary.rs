//! The first sentence of `taskd cluster status`, followed while the node runs.

use std::time::Duration;

use proto::status::Health;

use crate::node_state::StateWatch;
use crate::status::Reporter;

/// Interval between two reports of a healthy cluster.
const HEALTHY_EVERY: Duration = Duration::from_secs(60);

/// Interval between two reports of a cluster that is not healthy. The sentence then says for how long.
const TROUBLED_EVERY: Duration = Duration::from_secs(10);

/// Pause after each report, however often the node's state changes.
const PAUSE: Duration = Duration::from_secs(3);

/// A stream of the summary line of `taskd cluster status`, as reported by this node. See
/// [`NodeHandle::summaries`](crate::NodeHandle::summaries).
#[derive(Debug)]
pub struct Summaries {
    reporter: Reporter,
    node_state: StateWatch,
    /// The last sentence, and whether it says that the cluster is healthy.
    last: Option<(String, Health)>,
}

impl Summaries {
    pub(crate) fn new(reporter: Reporter, node_state: StateWatch) -> Self {
        Self { reporter, node_state, last: None }
    }

    /// Returns the next summary. The first call returns immediately; later calls wait until the summary changes. A change in the
    /// cluster is reported within a minute, or within seconds if this node observes it directly.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> String {
        loop {
            if let Some((_, health)) = &self.last {
                let every = if *health == Health::Healthy { HEALTHY_EVERY } else { TROUBLED_EVERY };
                tokio::time::sleep(PAUSE).await;
                // Whether it has changed or the time is over: the sentence may be another one.
                let _ = tokio::time::timeout(every - PAUSE, self.node_state.changed()).await;
            }
            let status = self.reporter.periodic_report().await;
            let is_new = self.last.as_ref().is_none_or(|(last, _)| *last != status.summary);
            self.last = Some((status.summary.clone(), status.health));
            if is_new {
                return status.summary;
            }
        }
    }
}
