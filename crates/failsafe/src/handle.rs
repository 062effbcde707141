//! The handle through which a node's components use failsafe mode.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clock::{Instant, Jitter};
use promises::{Access, Ledger, ROSTER_MAX, Roster, SharedLedger, Standing};
use proto::failsafe::{FailsafeStatus, Peers, PromiseRequest, PromiseResponse, Subject};
use proto::level::{self, Feature};
use proto::{ClusterId, NodeId};
use tokio::sync::{Notify, watch};

use crate::batch::Batches;
use crate::checks::Checks;
use crate::maintenance::Listing;
use crate::options::{Observation, Options, Session};
use crate::store::{Found, StoreError};
use crate::verify::Membership;

/// The number of attempts to change the roster while other nodes are changing it.
const TRIES_MAX: usize = 8;

/// The time for which the status reports a failed request for promises.
const FAILURE_SHOWN: Duration = Duration::from_secs(10);

/// The state that the driver and the requests for promises publish.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// The roster as last read from ZooKeeper.
    pub(crate) roster: Roster,
    /// The cluster's feature level, once it is known.
    pub(crate) level: Option<u32>,
    /// True if the roster's entry with this node's name belongs to another node.
    pub(crate) is_rejected: bool,
    /// True while this node has left the roster for its maintenance.
    pub(crate) is_off_roster: bool,
    /// The nodes whose absence prevents this node's admission.
    pub(crate) awaited: Vec<NodeId>,
    /// True while the node cannot read its file, and therefore takes over nothing.
    pub(crate) is_unread: bool,
    pub(crate) disk_error: Option<String>,
    /// The reason why the latest request for promises failed, and the time of the request.
    pub(crate) failure: Option<(String, Instant)>,
    /// The address of the leader that responded to the latest request.
    pub(crate) leader: Option<String>,
    /// The subjects whose latest request was granted by exactly the nodes in the copy of the roster, with the end of each promise.
    pub(crate) granted: HashMap<Subject, Instant>,
}

/// The part of an [`Observation`] that the driver follows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub(crate) session: Option<Session>,
    pub(crate) is_replaced: bool,
}

#[derive(Debug)]
struct Shared {
    options: Options,
    ledger: SharedLedger,
    observed: watch::Sender<Observed>,
    /// Signals that the checks of other nodes may be outdated.
    changes: Notify,
    published: Mutex<Published>,
    /// Lock order: after `published`.
    checks: Mutex<Checks>,
    batches: Batches,
}

/// Access to failsafe mode on this node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle(Arc<Shared>);

impl Handle {
    pub(crate) fn new(options: Options) -> Self {
        let ledger = SharedLedger::new(Ledger::new(options.settings.clone()));
        Self(Arc::new(Shared {
            checks: Mutex::new(Checks::new(Jitter::from_seed(options.identity.into()))),
            batches: Batches::default(),
            options,
            ledger,
            observed: watch::Sender::default(),
            changes: Notify::new(),
            published: Mutex::default(),
        }))
    }

    /// Returns this node's promises.
    pub fn ledger(&self) -> &SharedLedger {
        &self.0.ledger
    }

    /// Returns the handles for a component that holds services or attempts.
    pub fn access(&self) -> Access {
        Access { ledger: self.0.ledger.clone(), promisers: Arc::new(self.clone()) }
    }

    /// Updates the state of the node. Call this before any other component receives a new session or term.
    pub fn observe(&self, observation: Observation) {
        let Observation { session, is_replaced, is_rolled_back, is_serving } = observation;
        let session = session.filter(|_| !is_replaced);
        let now = self.options().clock.now();
        if session.as_ref().is_some_and(Session::is_connected) {
            self.published().leader = None;
        }
        self.0.observed.send_if_modified(|known| {
            let mut ledger = self.ledger().lock();
            ledger.set_rolled_back(is_rolled_back);
            ledger.set_serving(is_serving, now);
            if is_replaced {
                ledger.set_roster(None);
            }
            if known.session.as_ref().map(|it| &it.member) != session.as_ref().map(|it| &it.member) {
                ledger.set_standing(Standing::Unknown);
            }
            let is_changed = known.is_replaced != is_replaced
                || known.session.as_ref().map(Session::key) != session.as_ref().map(Session::key);
            *known = Observed { session, is_replaced };
            is_changed
        });
    }

    /// Responds to another node's request for promises.
    pub fn promise(&self, request: &PromiseRequest) -> PromiseResponse {
        let now = self.options().clock.now();
        self.ledger().lock().promise(request, now)
    }

    /// Returns the address of the leader, if one responded to this node's latest request for promises. A node that cannot reach
    /// ZooKeeper has no other way to find it.
    pub fn leader_address(&self) -> Option<String> {
        self.published().leader.clone()
    }

    /// Records whether this node is waiting for ZooKeeper. While it is, the other nodes are checked more often.
    pub fn set_disconnected(&self, is_disconnected: bool) {
        if self.checks().set_disconnected(is_disconnected, self.options().clock.now()) {
            self.changes().notify_one();
        }
    }

    /// Returns true if this node is waiting for ZooKeeper, most nodes on its roster respond, and none of them serves as the leader.
    pub fn is_outage(&self) -> bool {
        let has_roster = self.ledger().lock().roster().is_some_and(|(_, peers)| peers.len() <= ROSTER_MAX);
        has_roster && self.checks().is_outage(self.options().clock.now())
    }

    /// Removes a node from the roster because the operator has stated that it is powered off. Does nothing if the listed node is
    /// a member, or if none is listed.
    ///
    /// # Errors
    /// ZooKeeper is unavailable. Repeating the call is safe.
    ///
    /// # Cancel safety
    /// The node may still be removed.
    pub async fn release(&self, node: &NodeId) -> Result<(), StoreError> {
        let link = self.link()?;
        let layout = &self.options().layout;
        for _ in 0..TRIES_MAX {
            let found = Found::read(&link, layout).await?;
            let mut roster = found.roster.clone();
            if found.absent(&link, layout).await?.contains(node) {
                roster.release(node);
            }
            match found.replace(&link, layout, &roster).await {
                Err(StoreError::Contended) => {}
                result => return result,
            }
        }
        Err(StoreError::Contended)
    }

    /// Reads the place of a node on the roster from ZooKeeper.
    ///
    /// # Errors
    /// ZooKeeper is unavailable.
    pub async fn listing(&self, node: &NodeId) -> Result<Listing, StoreError> {
        let (link, layout) = (self.link()?, &self.options().layout);
        let found = Found::read(&link, layout).await?;
        let absent = found.absent(&link, layout).await?;
        Ok(match found.roster.get(node) {
            None => Listing::Unlisted,
            Some(_) if absent.contains(node) => Listing::Absent,
            Some(entry) => Listing::Present {
                is_admitted: entry.is_admitted,
                may_leave: found.roster.may_leave(node, &absent),
            },
        })
    }

    fn link(&self) -> Result<coord::Link, StoreError> {
        let link = self.0.observed.borrow().session.as_ref().map(|session| session.link.clone());
        link.ok_or(StoreError::Write(coord::WriteError::Unknown))
    }

    /// Returns the state of failsafe mode on this node. The caller has to check which nodes on the roster are absent.
    pub fn status(&self) -> FailsafeStatus {
        let now = self.options().clock.now();
        let mut status = FailsafeStatus::default();
        let is_replaced = self.0.observed.borrow().is_replaced;
        let (copy, is_rolled_back) = {
            let ledger = self.ledger().lock();
            status.active = ledger.is_active(now);
            (ledger.roster().map(|(_, peers)| peers.clone()), ledger.is_rolled_back())
        };
        let membership = Membership::of(self);
        let published = self.published();
        let entries = || published.roster.nodes.iter();
        let has_level = published.level.is_none_or(|level| Feature::Failsafe.is_available_at(level));
        status.enabled = self.options().is_enabled && has_level;
        status.roster = copy.clone().unwrap_or_else(|| published.roster.peers()).into_keys().collect();
        status.pending = entries().filter(|it| !it.is_admitted).map(|it| it.node.clone()).collect();
        let own = &self.options().settings.node;
        if (published.is_rejected || published.is_unread) && !status.pending.contains(own) {
            status.pending.push(own.clone());
        }
        status.awaited.clone_from(&published.awaited);
        let off = level::names(entries().filter(|it| it.is_off).map(|it| &it.node));
        let failure = published.failure.as_ref().filter(|(_, at)| now.since(*at) < FAILURE_SHOWN);
        let verified = match (&copy, &membership) {
            (None, _) if published.is_off_roster => None,
            (None, _) => Some("this node has not joined the roster yet".to_owned()),
            (Some(_), membership) => {
                membership.as_ref().and_then(|it| self.checks().problem(&it.others, now))
            }
        };
        let problems = [
            is_replaced.then(|| "ZooKeeper now contains a different cluster".to_owned()),
            is_rolled_back.then(|| "a rollback is unresolved".to_owned()),
            published.disk_error.clone(),
            published.is_rejected.then(|| format!("the roster lists a different node named {own}")),
            (status.roster.len() > ROSTER_MAX)
                .then(|| format!("the roster has more than {ROSTER_MAX} nodes")),
            (!off.is_empty()).then(|| format!("it is off on {off}")),
            failure.map(|(reason, _)| reason.clone()),
            verified,
        ];
        status.problem = problems.into_iter().flatten().next().filter(|_| status.enabled);
        status
    }

    pub(crate) fn options(&self) -> &Options {
        &self.0.options
    }

    pub(crate) fn published(&self) -> MutexGuard<'_, Published> {
        self.0.published.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn checks(&self) -> MutexGuard<'_, Checks> {
        self.0.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the nodes to check.
    pub(crate) fn update_checks(&self, others: &Peers) {
        let published = self.published();
        self.checks().update(others, &published.roster, self.options().clock.now());
    }

    pub(crate) fn batches(&self) -> &Batches {
        &self.0.batches
    }

    pub(crate) fn observations(&self) -> watch::Receiver<Observed> {
        self.0.observed.subscribe()
    }

    pub(crate) fn changes(&self) -> &Notify {
        &self.0.changes
    }

    /// Replaces the ledger's copy of the roster. A node whose cluster was replaced has none.
    pub(crate) fn set_copy(&self, copy: Option<(ClusterId, Peers)>) {
        let observed = self.0.observed.borrow();
        let (copy, mut ledger) = (copy.filter(|_| !observed.is_replaced), self.ledger().lock());
        if ledger.roster() != copy.as_ref() {
            ledger.set_roster(copy);
            self.0.changes.notify_one();
        }
    }

    /// Sets the node's admission state, unless the membership `member` has been replaced.
    pub(crate) fn set_standing(&self, member: &str, standing: Standing) {
        let observed = self.0.observed.borrow();
        if observed.session.as_ref().is_some_and(|session| session.member == member) {
            self.ledger().lock().set_standing(standing);
        }
    }
}
