//! The owner loop: keeps this node's entry on the roster and its copy on disk up to date, and admits new nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::{Instant, LogLimiter};
use coord::NodeFollower;
use futures::future::join;
use promises::{Entry, ROSTER_MAX, Roster, Standing};
use proto::failsafe::{Peer, Peers};
use proto::{ClusterId, NodeId, level};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::backoff::Backoff;
use crate::file::{File, Stored};
use crate::handle::Handle;
use crate::options::Session;
use crate::revision;
use crate::store::{Found, StoreError};

/// The interval at which the loop checks for expired promises and repeats failed writes to the disk.
const TICK: Duration = Duration::from_secs(1);

/// The interval at which a node checks which nodes on the roster are absent.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);

/// The time after which an absent node is removed from the roster. It exceeds the longest gap after which a holder restores its
/// addresses, so that such a holder still asks every node that may have taken the service during the gap.
const ABSENCE_MAX: Duration = Duration::from_secs(1_800);

/// The number of admitted members that must remain after such a removal. The removed node needs one of them to return.
const SPONSORS_MIN: usize = 2;

/// The number of attempts to abstain during a stop, when other nodes may be stopping too.
const STOP_TRIES: usize = 4;

/// Runs until `stop` is cancelled.
pub(crate) async fn run(handle: Handle, stop: CancellationToken) {
    let file = File::open(&handle.options().data_dir).await;
    let mut driver = Driver::new(handle.clone(), file);
    stop.run_until_cancelled(join(driver.follow(), revision::follow(&handle))).await;
    handle.options().failpoints.hold("failsafe.stop").await;
    driver.leave().await;
}

struct Driver {
    handle: Handle,
    file: File,
    identity: u32,
    /// The copy of the roster that belongs on disk. Not set while the node abstains.
    copy: Option<(ClusterId, Peers)>,
    /// The longest promise that may be in force, in milliseconds.
    promise_ms: u64,
    /// True if the file makes the next daemon wait for this daemon's promises.
    may_promise: bool,
    /// The pending nodes in the stored copy, each with the time at which it may be admitted.
    sponsored: BTreeMap<(NodeId, u32), Instant>,
    /// The time since which each absent node has been absent, by its name and its last membership.
    absent: BTreeMap<(NodeId, String), Instant>,
    sweep_at: Instant,
    backoff: Backoff,
    was_active: bool,
    warnings: LogLimiter,
}

impl Driver {
    fn new(handle: Handle, file: File) -> Self {
        let (options, stored) = (handle.options(), file.stored());
        let now = options.clock.now();
        let promise_ms = stored.map_or(0, |stored| stored.promise_ms);
        if promise_ms > 0 {
            handle.ledger().lock().assume_promises(Duration::from_millis(promise_ms), now);
        }
        if let Some(stored) = stored {
            let mut ledger = handle.ledger().lock();
            // The virtual IP manager may have read the current revision already.
            if ledger.revision() == 0 {
                ledger.set_revision(stored.revision);
            }
        }
        Self {
            identity: stored.map_or(options.identity, |stored| stored.identity),
            copy: stored.and_then(|stored| stored.roster.clone()).filter(|_| options.is_enabled),
            promise_ms,
            may_promise: false,
            sponsored: BTreeMap::new(),
            absent: BTreeMap::new(),
            sweep_at: now + SWEEP_INTERVAL,
            backoff: Backoff::new(options.identity),
            was_active: false,
            warnings: LogLimiter::new(Duration::from_secs(60)),
            handle,
            file,
        }
    }

    fn now(&self) -> Instant {
        self.handle.options().clock.now()
    }

    fn is_bound(&self) -> bool {
        self.now() < self.handle.ledger().lock().bound_until()
    }

    async fn follow(&mut self) {
        let mut sessions = self.handle.sessions();
        loop {
            let session = sessions.borrow_and_update().clone();
            tokio::select! {
                _ = sessions.changed() => {}
                () = self.follow_session(session) => {}
            }
        }
    }

    /// Follows the roster for as long as the session lasts. Never returns.
    async fn follow_session(&mut self, mut session: Option<Session>) {
        let path = self.handle.options().layout.roster();
        let mut follower = session.as_ref().map(|session| session.link.follow_node(path));
        let mut found = None;
        self.sponsored.clear();
        self.absent.clear();
        self.backoff.reset();
        loop {
            self.handle.options().failpoints.hold("failsafe.run").await;
            self.handle.options().heartbeat.step();
            self.tick();
            self.store().await;
            if let (Some(session), Some(found)) = (&session, &found)
                && session.is_connected()
            {
                match self.reconcile(session, found).await {
                    // The follower reports the version that has won.
                    Ok(()) | Err(StoreError::Contended) => {}
                    Err(error) => self.warn(&error.to_string()),
                }
            }
            let pause = self.backoff.remaining(self.now()).map_or(TICK, |remaining| remaining.min(TICK));
            tokio::select! {
                next = next(follower.as_mut()) => {
                    found = next;
                    if found.is_none() {
                        (session, follower) = (None, None);
                    }
                }
                () = sleep(pause) => {}
            }
        }
    }

    fn tick(&mut self) {
        let now = self.now();
        self.backoff.expire(now);
        let is_active = {
            let mut ledger = self.handle.ledger().lock();
            ledger.prune(now);
            ledger.is_active(now)
        };
        match (std::mem::replace(&mut self.was_active, is_active), is_active) {
            (false, true) => {
                tracing::warn!("failsafe mode is active: nodes keep virtual IPs and tasks by direct promises")
            }
            (true, false) => tracing::info!("failsafe mode is no longer active"),
            _ => {}
        }
    }

    fn warn(&mut self, message: &str) {
        if self.warnings.due(self.now()).is_some() {
            tracing::warn!("{message}");
        }
    }

    fn content(&self, promise_ms: u64) -> Stored {
        let revision = self.handle.ledger().lock().revision();
        Stored { identity: self.identity, roster: self.copy.clone(), promise_ms, revision }
    }

    /// Passes the copy of the roster to the ledger and the file. Returns true if it is on disk.
    async fn store(&mut self) -> bool {
        self.may_promise &= self.copy.is_some();
        // The ledger comes first, so that it demands new nodes and stops promising before the file says so.
        self.handle.ledger().lock().set_roster(self.copy.clone().filter(|_| self.may_promise));
        let (now, settings) = (self.now(), &self.handle.options().settings);
        let own = if self.copy.is_some() { settings.fence } else { Duration::ZERO };
        let own_ms = u64::try_from(own.as_millis()).unwrap_or(u64::MAX);
        let bound_for = self.handle.ledger().lock().bound_until().since(now);
        let is_covered = bound_for.is_zero() || self.copy.is_some() && bound_for <= own + settings.drift;
        self.promise_ms = if is_covered { own_ms } else { own_ms.max(self.promise_ms) };

        let content = self.content(self.promise_ms);
        let error = self.file.write(content).await.err().map(|error| error.to_string());
        self.handle.published().disk_error.clone_from(&error);
        if let Some(error) = error {
            self.sponsored.clear();
            self.warn(&format!("cannot store the roster for failsafe mode: {error}"));
            return false;
        }
        self.may_promise = self.copy.is_some();
        self.handle.ledger().lock().set_roster(self.copy.clone());
        true
    }

    /// Returns `roster` with this node's entry up to date.
    async fn registered(&mut self, session: &Session, roster: &Roster, wants_to_promise: bool) -> Roster {
        if !wants_to_promise {
            self.copy = None;
        }
        let abstains = !wants_to_promise && self.store().await && !self.is_bound();
        let options = self.handle.options();
        let own = Entry {
            node: options.settings.node.clone(),
            peer: Peer { address: options.address.clone(), identity: self.identity },
            member: session.member.clone(),
            is_admitted: false,
            abstains,
            is_off: !wants_to_promise,
        };
        let mut roster = roster.clone();
        if roster.register(own) {
            self.sponsored.clear();
            let fence = options.settings.fence;
            self.handle.ledger().lock().assume_promises(fence, self.now());
            self.promise_ms = self.promise_ms.max(u64::try_from(fence.as_millis()).unwrap_or(u64::MAX));
            self.store().await;
        }
        roster
    }

    async fn reconcile(&mut self, session: &Session, found: &Found) -> Result<(), StoreError> {
        let handle = self.handle.clone();
        let (options, link) = (handle.options(), &session.link);
        let node = &options.settings.node;
        self.publish(&found.roster, session.level);
        let own = found.roster.get(node).filter(|own| own.member == session.member);
        let standing = match own {
            None => Standing::Unknown,
            Some(own) if own.is_admitted => Standing::Admitted,
            Some(_) => Standing::Pending,
        };
        handle.set_standing(&session.member, standing);

        let wants_to_promise = options.is_enabled && session.level >= level::THIRD;
        let mut roster = self.registered(session, &found.roster, wants_to_promise).await;
        if roster == found.roster {
            self.copy = wants_to_promise.then(|| (session.cluster, roster.peers()));
            if self.store().await {
                self.sponsor(&mut roster);
                self.sweep(session, found, &mut roster).await?;
            }
        }
        // Only the write is delayed. The node keeps following the roster, so its copy and its standing remain current.
        if roster != found.roster && self.backoff.is_waiting() {
            return Ok(());
        }
        let written = found.replace(link, &options.layout, &roster).await;
        self.backoff.record(&written, self.now());
        written
    }

    fn publish(&self, roster: &Roster, level: u32) {
        let previous = {
            let mut published = self.handle.published();
            published.level = Some(level);
            std::mem::replace(&mut published.roster, roster.clone())
        };
        // A node that has rejoined learns from the current leader which of its attempts were abandoned.
        for node in rejoined(&previous, roster) {
            self.handle.ledger().lock().reconciled(node);
        }
    }

    /// Admits the pending nodes that every holder now has to ask. The stored copy must match `roster`.
    fn sponsor(&mut self, roster: &mut Roster) {
        let (now, bound_until) = (self.now(), self.handle.ledger().lock().bound_until());
        let pending = roster.nodes.iter().filter(|entry| !entry.is_admitted);
        let pending = pending.map(|entry| (entry.node.clone(), entry.peer.identity));
        self.sponsored =
            pending.map(|key| (key.clone(), *self.sponsored.get(&key).unwrap_or(&bound_until))).collect();
        for ((node, _), _) in self.sponsored.iter().filter(|(_, at)| **at <= now) {
            roster.admit(&self.handle.options().settings.node, node);
        }
    }

    /// Removes nodes that have been absent for a long time.
    async fn sweep(
        &mut self,
        session: &Session,
        found: &Found,
        roster: &mut Roster,
    ) -> Result<(), StoreError> {
        let now = self.now();
        if now < self.sweep_at {
            return Ok(());
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        let options = self.handle.options();
        let absent = found.absent(&session.link, &options.layout).await?;
        let sponsors = roster.nodes.iter().filter(|it| it.is_admitted && !absent.contains(&it.node)).count();
        let absent = roster.nodes.iter().filter(|entry| absent.contains(&entry.node));
        let absent = absent.map(|entry| (entry.node.clone(), entry.member.clone()));
        self.absent = absent.map(|key| (key.clone(), *self.absent.get(&key).unwrap_or(&now))).collect();
        for ((node, _), since) in &self.absent {
            if now.since(*since) >= ABSENCE_MAX
                && (sponsors >= SPONSORS_MIN || roster.nodes.len() > ROSTER_MAX)
            {
                roster.forget(&options.settings.node, node);
            }
        }
        Ok(())
    }

    /// Stops promising. Abstains if no promise is in force, so that new nodes and the next daemon need not wait.
    async fn leave(&mut self) {
        let handle = self.handle.clone();
        handle.ledger().lock().set_roster(None);
        if self.is_bound() {
            return;
        }
        let session = handle.sessions().borrow().clone();
        let Some(session) = session.filter(Session::is_connected) else {
            // The next daemon needs the copy if ZooKeeper is still unavailable.
            let content = self.content(0);
            return drop(self.file.write(content).await);
        };
        let layout = &handle.options().layout;
        for _ in 0..STOP_TRIES {
            let Ok(found) = Found::read(&session.link, layout).await else { return };
            let roster = self.registered(&session, &found.roster, false).await;
            if !matches!(found.replace(&session.link, layout, &roster).await, Err(StoreError::Contended)) {
                return;
            }
        }
    }
}

/// Returns the nodes that have a new membership, including those that had been removed from the roster.
fn rejoined<'a>(previous: &Roster, roster: &'a Roster) -> impl Iterator<Item = &'a NodeId> {
    let is_new = |entry: &&Entry| previous.get(&entry.node).is_none_or(|it| it.member != entry.member);
    roster.nodes.iter().filter(is_new).map(|entry| &entry.node)
}

/// Waits for the next version of the roster. Returns `None` when the session ends, and waits forever without a session.
async fn next(follower: Option<&mut NodeFollower>) -> Option<Found> {
    match follower {
        Some(follower) => follower.next().await.ok().map(|node| Found::decode(node.as_ref())),
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(members: &[(&str, &str)]) -> Roster {
        let entry = |(node, member): &(&str, &str)| Entry {
            node: node.parse().unwrap(),
            peer: Peer { address: String::new(), identity: 1 },
            member: (*member).to_owned(),
            is_admitted: true,
            abstains: false,
            is_off: false,
        };
        Roster { nodes: members.iter().map(entry).collect() }
    }

    #[test]
    fn a_node_has_rejoined_with_a_new_membership_or_after_its_removal() {
        let previous = roster(&[("n1", "a"), ("n2", "b")]);
        let current = roster(&[("n1", "a"), ("n2", "c"), ("n3", "d")]);
        let names: Vec<String> = rejoined(&previous, &current).map(ToString::to_string).collect();
        assert_eq!(names, ["n2", "n3"]);
    }
}
