//! The node's metrics, as Prometheus reads them.
//!
//! Components count by themselves, in structs that they get through their options. Everything else is read when the metrics are
//! asked for: from what the node knows, and from the dispatcher if this node leads. No other node is asked, and the coordination
//! service neither, so that the metrics stay readable when those do not answer.
//!
//! | module | contents |
//! |---|---|
//! | `snapshot` | [`Snapshot`]: the gauges, taken at one moment |
//! | `workers` | the gauges of external workers |
//! | `archive` | the gauges of the archive |
//! | `connections` | open connections, by listener |

mod archive;
mod connections;
mod snapshot;
#[cfg(test)]
mod tests;
mod workers;

use std::sync::Arc;

use clock::SharedClock;
use instruments::{Counter, Registry};
use prometheus_client::encoding::prometheus_text;

pub(crate) use self::connections::{Connections, Entrance};
use self::snapshot::Snapshot;
use crate::encryption::Encryption;
use crate::guard::Gate;
use crate::node_state::StateWatch;
use crate::supervisor::stall_detectors::StallDetectors;

/// Start of every name.
const PREFIX: &str = "taskd";

/// Counters that the parts of a node get. Cheap to clone: clones count together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) coord: coord::Metrics,
    pub(crate) runner: runner::Metrics,
    pub(crate) dispatcher: dispatcher::Metrics,
    pub(crate) vip: vip::Metrics,
    pub(crate) notify: notify::Metrics,
    pub(crate) archive: ::archive::Metrics,
    pub(crate) connections: Connections,
    /// Lines of the log that were dropped. Counts nothing in a program with a log of its own.
    pub(crate) log_lines_dropped: Counter,
}

impl Counters {
    /// Creates the counters of a node that runs these kinds of tasks.
    pub(crate) fn new(kinds: &[String], log_lines_dropped: Counter) -> Self {
        Self {
            runner: runner::Metrics::new(kinds.iter().cloned()),
            dispatcher: dispatcher::Metrics::new(kinds.iter().cloned()),
            log_lines_dropped,
            ..Self::default()
        }
    }
}

/// Parts of the node from which the gauges are read.
#[derive(Debug)]
pub(crate) struct Sources {
    /// Failures that this node has as the leader.
    pub(crate) leader_stalls: tokio::sync::watch::Receiver<proto::status::Stalls>,
    pub(crate) progress: crate::progress::Monitor,
    pub(crate) node_state: StateWatch,
    pub(crate) targets: tokio::sync::watch::Receiver<notify::Targets>,
    pub(crate) archive: Option<::archive::Handle>,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    pub(crate) stalls: StallDetectors,
    pub(crate) connections: Connections,
    pub(crate) clock: SharedClock,
}

/// The metrics of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Metrics(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    sources: Sources,
    /// Counters that every node exports.
    node: Registry,
    /// Counters that only the leader exports, so that a sum over all nodes counts nothing of earlier leaders.
    leader: Registry,
}

impl Metrics {
    /// Exports the counters, and the gauges that are read from `sources`.
    pub(crate) fn new(counters: &Counters, sources: Sources) -> Self {
        let (mut node, mut leader) = (Registry::with_prefix(PREFIX), Registry::with_prefix(PREFIX));
        counters.coord.register(&mut node);
        counters.runner.register(&mut node);
        counters.vip.register(&mut node);
        if sources.archive.is_some() {
            counters.archive.register(&mut node);
        }
        sources.gate.requests().register(&mut node);
        let help = "Number of log lines dropped because the output was not read fast enough";
        node.register("log_lines_dropped", help, counters.log_lines_dropped.clone());
        counters.dispatcher.register(&mut leader);
        counters.notify.register(&mut leader);
        Self(Arc::new(Inner { sources, node, leader }))
    }

    /// Returns all metrics in the text format of Prometheus. If this node leads and its dispatcher does not answer within a second,
    /// the leader's gauges are left out.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn text(&self) -> String {
        let Inner { sources, node, leader } = &*self.0;
        let snapshot = Snapshot::take(sources).await;
        let leads = snapshot.dispatches;
        let mut gauges = Registry::with_prefix(PREFIX);
        gauges.register_collector(Box::new(snapshot));
        let mut text = String::new();
        for registry in [&gauges, node].into_iter().chain(leads.then_some(leader)) {
            // Writing into memory does not fail.
            let _ = prometheus_text::encode(&mut text, registry);
        }
        text
    }
}
