//! A node's record of the promises that bind it.

mod promising;
mod taking;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::failsafe::Peers;
use proto::vip::ServiceName;
use proto::{AttemptId, ClusterId, Incarnation, NodeId};

pub use self::taking::Blocked;
use crate::{SERVICE_GRACE, SERVICE_PROMISE};

/// The pause between two requests for a service after which they count as separate outages. See [`Key::episode_gap`].
const EPISODE_GAP: Duration = Duration::from_secs(10);

/// The values of a [`Ledger`] that never change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// The name of this node.
    pub node: NodeId,
    /// The incarnation of the local daemon.
    pub incarnation: Incarnation,
    /// The duration of this node's promises for attempts.
    pub fence: Duration,
    /// The allowance for clock drift during such a promise.
    pub drift: Duration,
    /// The time for which a serving leader continues to promise, so that all nodes can reconnect after an outage.
    pub leader_promise: Duration,
}

/// The local node's membership in the roster, as confirmed in the current ZooKeeper session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The node has no session, or has not updated its entry yet.
    Unknown,
    /// The node waits for a sponsor.
    Pending,
    /// The node may take over.
    Admitted,
}

/// A subject without the details of its holder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Key {
    Attempts(NodeId),
    Service(ServiceName),
}

impl Key {
    /// Returns the pause after which requests count as separate outages. Requests for attempts follow the holder's heartbeats,
    /// whose interval is limited only by the fence.
    fn episode_gap(&self, fence: Duration) -> Duration {
        match self {
            Self::Attempts(_) => EPISODE_GAP.max(fence),
            Self::Service(_) => EPISODE_GAP,
        }
    }
}

/// The requests for one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Episode {
    first: Instant,
    last: Instant,
    /// The end of the latest promise, or the default if there was none.
    until: Instant,
}

/// A service that this node is taking or has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Claim {
    /// The version of the service's term. Not set until the take has succeeded.
    term: Option<i32>,
    is_superseded: bool,
}

/// The attempts of one holder that this node has abandoned as the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Abandoned {
    attempts: BTreeSet<AttemptId>,
    /// The time of the latest abandonment.
    at: Instant,
}

/// Decides what a node may promise and what it may take. All methods take the current time, read before the ledger was locked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ledger {
    settings: Settings,
    /// The copy of the roster. The node promises nothing without one.
    roster: Option<(ClusterId, Peers)>,
    /// The [digest](crate::digest()) of the copy.
    digest: Option<u128>,
    standing: Standing,
    is_rolled_back: bool,
    /// The newest revision of the cluster configuration that this node has seen.
    revision: u64,
    serving_since: Option<Instant>,
    episodes: BTreeMap<Key, Episode>,
    claims: BTreeMap<ServiceName, Claim>,
    given_up: BTreeMap<NodeId, Abandoned>,
    /// The end of the unknown promises for attempts, made before a crash or by nodes that are gone.
    assumed_attempts: Instant,
    /// The end of the unknown promises for services, and of those that were made under an older configuration.
    assumed_services: Instant,
    /// The end of all promises, except those of a replaced cluster for attempts.
    admits_at: Instant,
}

impl Ledger {
    /// Creates a ledger without a roster and without promises.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            roster: None,
            digest: None,
            standing: Standing::Unknown,
            is_rolled_back: false,
            revision: 0,
            serving_since: None,
            episodes: BTreeMap::new(),
            claims: BTreeMap::new(),
            given_up: BTreeMap::new(),
            assumed_attempts: Instant::default(),
            assumed_services: Instant::default(),
            admits_at: Instant::default(),
        }
    }

    /// Returns the values that the ledger was created with.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Replaces the copy of the roster, which must list this node. With `None`, the node stops promising.
    pub fn set_roster(&mut self, roster: Option<(ClusterId, Peers)>) {
        self.digest = roster.as_ref().and_then(|(_, peers)| crate::digest(peers));
        self.roster = roster;
    }

    /// Returns the copy of the roster.
    pub const fn roster(&self) -> Option<&(ClusterId, Peers)> {
        self.roster.as_ref()
    }

    /// Returns the [digest](crate::digest()) of the copy of the roster.
    pub const fn digest(&self) -> Option<u128> {
        self.digest
    }

    /// Sets the node's admission state.
    pub const fn set_standing(&mut self, standing: Standing) {
        self.standing = standing;
    }

    /// Returns the node's admission state.
    pub const fn standing(&self) -> Standing {
        self.standing
    }

    /// Records whether a rollback is unresolved.
    pub const fn set_rolled_back(&mut self, is_rolled_back: bool) {
        self.is_rolled_back = is_rolled_back;
    }

    /// Returns true while a rollback is unresolved.
    pub const fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Records the revision of the cluster configuration that this node has read last. A newer revision may have moved a promised
    /// address to another service, so each promise for a service then applies to all services.
    pub fn set_revision(&mut self, revision: u64) {
        if revision > self.revision {
            let services = self.episodes.iter().filter(|(key, _)| matches!(key, Key::Service(_)));
            self.assumed_services = services.map(|(_, it)| it.until).fold(self.assumed_services, Ord::max);
        }
        self.revision = revision;
    }

    /// Returns the revision of the cluster configuration that this node has read last, or 0 if it has read none.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Records whether this node is the leader and holds its lease.
    pub fn set_serving(&mut self, is_serving: bool, now: Instant) {
        self.serving_since = is_serving.then(|| self.serving_since.unwrap_or(now));
    }

    /// Binds this node as if it had just promised every service, and all attempts for `longest`.
    pub fn assume_promises(&mut self, longest: Duration, now: Instant) {
        let attempts = now + longest + self.settings.drift;
        self.assumed_attempts = self.assumed_attempts.max(attempts);
        self.assumed_services = self.assumed_services.max(now + SERVICE_PROMISE);
        self.admits_at = self.admits_at.max(attempts).max(self.assumed_services + SERVICE_GRACE);
    }

    /// Binds this node to the promises for attempts that the nodes of a replaced cluster may have made. Every node that joins the
    /// roster of a restored cluster must call this, so these promises need not delay its admission.
    pub fn assume_restore(&mut self, longest: Duration, now: Instant) {
        self.assumed_attempts = self.assumed_attempts.max(now + longest + self.settings.drift);
    }

    /// Returns the time at which nothing depends on the promises that this node has made or assumed so far, including those to
    /// itself.
    pub fn bound_until(&self) -> Instant {
        self.admits_at.max(self.assumed_attempts)
    }

    /// Returns the earliest time for admitting a pending node that this node has just added to its copy of the roster.
    /// `longest` is the duration of promises in the pending node's entry, which release 0.3 leaves at zero.
    pub fn admits_at(&self, longest: Duration) -> Instant {
        // A node with a shorter fence would not wait long enough for the attempts of a replaced cluster.
        if longest < self.settings.fence { self.bound_until() } else { self.admits_at }
    }

    /// Returns true if this node has made a promise that is in force, and that a holder is still renewing.
    pub fn is_active(&self, now: Instant) -> bool {
        self.episodes.values().any(|episode| now < episode.until && now.since(episode.last) < EPISODE_GAP)
    }

    /// Returns true if no other node can take over, so that this node needs only its own promise.
    pub fn is_alone(&self) -> bool {
        !self.is_rolled_back && self.roster.as_ref().is_some_and(|(_, peers)| peers.len() == 1)
    }

    /// Removes the records that no longer have an effect. Call this at intervals.
    pub fn prune(&mut self, now: Instant) {
        let fence = self.settings.fence;
        self.episodes
            .retain(|key, it| now < it.until + SERVICE_GRACE || now.since(it.last) < key.episode_gap(fence));
        self.given_up.retain(|_, it| now.since(it.at) < taking::ABANDONED_RETENTION);
    }
}
