//! The node's Prometheus metrics.
//!
//! Components update their own counters, which they receive through their options. Gauges are read on each scrape, from the
//! node's state and, on the leader, from the dispatcher. A scrape queries neither other nodes nor the coordination service, so
//! the metrics remain available when those are unresponsive.
//!
//! | Module | Contents |
//! |---|---|
//! | `snapshot` | [`Snapshot`]: the gauges at one point in time |
//! | `workers` | The gauges of external workers |
//! | `archive` | The gauges of the archive |
//! | `output` | The metrics of live output |
//! | `ensemble` | The gauges of the ZooKeeper servers |
//! | `tables` | The gauges of the bounded tables |
//! | `connections` | Open connections, by listener |

mod archive;
mod connections;
mod ensemble;
mod output;
mod snapshot;
mod tables;
#[cfg(test)]
mod tests;
mod workers;

use std::sync::Arc;

use clock::SharedClock;
use instruments::{Counter, Registry};
use prometheus_client::encoding::prometheus_text;

pub(crate) use self::connections::{Connections, ListenerKind};
use self::snapshot::Snapshot;
use crate::encryption::Encryption;
use crate::guard::Gate;
use crate::node_state::StateWatch;
use crate::supervisor::stall_detectors::StallDetectors;

/// The prefix of every metric name.
const PREFIX: &str = "taskd";

/// The counters of a node's components. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) coord: coord::Metrics,
    pub(crate) runner: runner::Metrics,
    pub(crate) dispatcher: dispatcher::Metrics,
    pub(crate) vip: vip::Metrics,
    pub(crate) notify: notify::Metrics,
    pub(crate) archive: ::archive::Metrics,
    pub(crate) connections: Connections,
    /// The number of dropped log lines. It stays zero in an application that has its own logging.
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
    /// The failures that this node experiences as the leader.
    pub(crate) leader_stalls: tokio::sync::watch::Receiver<proto::status::Stalls>,
    pub(crate) progress: crate::progress::Monitor,
    pub(crate) node_state: StateWatch,
    pub(crate) targets: tokio::sync::watch::Receiver<notify::Targets>,
    pub(crate) archive: Option<::archive::Handle>,
    pub(crate) live_output: dispatcher::LiveOutput,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) zookeeper: crate::zookeeper::Monitor,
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
    counters: Counters,
    /// Counters that every node exports.
    node: Registry,
    /// Counters that only the leader exports, so that a sum over all nodes excludes former leaders.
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
        node.register_collector(Box::new(output::Buffers(sources.live_output.clone())));
        sources.gate.requests().register(&mut node);
        let help = "Number of log lines dropped because the output was not read fast enough";
        node.register("log_lines_dropped", help, counters.log_lines_dropped.clone());
        counters.dispatcher.register(&mut leader);
        counters.notify.register(&mut leader);
        Self(Arc::new(Inner { sources, counters: counters.clone(), node, leader }))
    }

    /// Returns all metrics in the Prometheus text format. If this node leads and its dispatcher does not respond within a second,
    /// the leader's gauges are omitted.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn text(&self) -> String {
        let Inner { sources, counters, node, leader } = &*self.0;
        let snapshot = Snapshot::take(sources, counters).await;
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
