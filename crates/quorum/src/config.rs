//! Options of a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::{SharedClock, VerifiedSetting};
use election::{HoldDown, Settings};
use lifecycle::StallDetector;
use proto::{ClusterId, Incarnation, NodeId};
use tokio::sync::watch;

use crate::exclusion::TlsState;
use crate::identity::IdentityStore;
use crate::rollback::Marks;

/// Options for cluster membership and leader election.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the node. Two running nodes with the same name can both join; components that start tasks distinguish them by
    /// `incarnation`.
    pub node: NodeId,
    /// Address at which other nodes reach this node's RPC server.
    pub address: String,
    /// Labels of the node, used for task placement.
    pub labels: BTreeMap<String, String>,
    /// Random ID of this run of the daemon. It changes with every restart.
    pub incarnation: Incarnation,
    /// Release of taskd that the node runs, for display.
    pub version: String,
    /// Options for ZooKeeper sessions and leases, and the faults that tests inject.
    pub coord: coord::Options,
    /// True if the node may become the leader.
    pub eligible: bool,
    /// Upper bound on the number of candidates for leadership. If there are more, the nodes that joined last withdraw.
    pub eligible_max: usize,
    /// Time that a candidate has to claim leadership before the next candidate may do so.
    pub claim_grace: Duration,
    /// Time within which a new leader must start serving, or else resign. Each [progress](crate::Handle::progress) report
    /// restarts it, up to a limit. A resigning leader has the same time to stop its work.
    pub serve_deadline: Duration,
    /// Time for which a node may not claim leadership after it has failed as a leader.
    pub hold_down: HoldDown,
    /// Largest permitted difference between this node's clock and the majority's, or else the ZooKeeper
    /// servers'. If it is larger, the node leads only if no other can.
    pub clock_offset_max: Duration,
    /// Receives each setting of the wall clock that is within `clock_offset_max`.
    pub verified_clock: VerifiedSetting,
    /// Timeout for opening the first session, and separately for joining the cluster.
    pub join_deadline: Duration,
    /// Clock for all timers and leases.
    pub clock: SharedClock,
    /// Seed for random IDs and delays. Should itself be random, except in simulations.
    pub rng_seed: u64,
    /// Storage for the node's identity, which is the membership state that must survive a restart.
    pub identity: Arc<dyn IdentityStore>,
    /// Record of the cluster history that the node has observed, used to detect a rollback. In memory only by default.
    pub marks: Arc<Marks>,
    /// Runtime that the ZooKeeper client runs on.
    pub runtime: Arc<coord::ClientRuntime>,
    /// ID of the cluster that the node belongs to, if known. Otherwise the stored identity applies.
    pub expected_cluster: Option<ClusterId>,
    /// True (the default) if no virtual IP from an earlier incarnation can remain on this machine. Only then does the node delete
    /// its stale holder znodes. Otherwise, other nodes wait until the earlier session expires.
    pub vips_gone: watch::Receiver<bool>,
    /// The node's TLS state, sent again at each reload. By default the node has no certificate.
    pub tls: watch::Receiver<Arc<TlsState>>,
    /// Detector that reports tasks of this crate which block a thread; disabled by default.
    pub stalls: StallDetector,
}

impl Options {
    /// Creates options with defaults: the node may lead, there are at most 7 candidates, each has 1 s to claim
    /// leadership and 10 s to start its work, and clocks may differ by 10 s.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is required and has no default; names are at the call"
    )]
    pub fn new(
        node: NodeId,
        address: String,
        incarnation: Incarnation,
        coord: coord::Options,
        clock: SharedClock,
        rng_seed: u64,
        identity: Arc<dyn IdentityStore>,
        runtime: Arc<coord::ClientRuntime>,
    ) -> Self {
        Self {
            node,
            address,
            labels: BTreeMap::new(),
            incarnation,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            coord,
            eligible: true,
            eligible_max: 7,
            claim_grace: Duration::from_secs(1),
            serve_deadline: Duration::from_secs(10),
            hold_down: HoldDown { first: Duration::from_secs(5), max: Duration::from_secs(60) },
            clock_offset_max: Duration::from_secs(10),
            verified_clock: VerifiedSetting::default(),
            join_deadline: Duration::from_secs(30),
            clock,
            rng_seed,
            identity,
            marks: Arc::default(),
            runtime,
            expected_cluster: None,
            // The sender is dropped immediately, and the channel keeps its value.
            vips_gone: watch::channel(true).1,
            tls: watch::channel(Arc::default()).1,
            stalls: StallDetector::default(),
        }
    }

    /// Returns the timeout of a ZooKeeper call for the election.
    pub(crate) fn effect_deadline(&self) -> Duration {
        self.coord.call_deadline + Duration::from_millis(250)
    }

    /// Returns the timeout of one attempt to rejoin the cluster with a new session.
    pub(crate) fn rejoin_deadline(&self) -> Duration {
        self.coord.session_timeout + self.coord.call_deadline * 5
    }

    pub(crate) fn settings(&self) -> Settings {
        let Self { coord, .. } = self;
        Settings {
            node: self.node.clone(),
            eligible: self.eligible,
            claim_grace: self.claim_grace,
            serve_deadline: self.serve_deadline,
            end_deadline: self.serve_deadline,
            hysteresis: self.claim_grace * 2,
            suspend_max: coord.session_timeout + coord.tick,
            give_up: coord.session_timeout * 3,
            response_timeout: self.effect_deadline() + Duration::from_millis(250),
            join: self.rejoin_deadline() + Duration::from_secs(1),
            retry: Duration::from_millis(500),
            refresh: Duration::from_secs(10),
            forgive_after: self.hold_down.max * 2,
            seed: self.rng_seed,
            failpoints: coord.failpoints.clone(),
        }
    }
}
