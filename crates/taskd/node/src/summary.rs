//! A stream of the summary line of `taskd cluster status`.

use std::time::Duration;

use proto::status::Health;

use crate::node_state::StateWatch;
use crate::status::Reporter;

/// Interval between two reports of a healthy cluster.
const HEALTHY_EVERY: Duration = Duration::from_secs(60);

/// The interval between reports of an unhealthy cluster, whose summary includes the duration of the problem.
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(10);

/// Pause after each report, however often the node's state changes.
const PAUSE: Duration = Duration::from_secs(3);

/// A stream of the summary line of `taskd cluster status`, as reported by this node. See
/// [`NodeHandle::summaries`](crate::NodeHandle::summaries).
#[derive(Debug)]
pub struct Summaries {
    reporter: Reporter,
    node_state: StateWatch,
    /// The last summary, and the health that it reported.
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
                let every = if *health == Health::Healthy { HEALTHY_EVERY } else { UNHEALTHY_INTERVAL };
                tokio::time::sleep(PAUSE).await;
                // Both a state change and a timeout can lead to a different summary.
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
