//! The owner loop: keeps this node's entry on the roster and its copy up to date, and admits new nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use clock::{Instant, Jitter, LogLimiter};
use coord::NodeFollower;
use futures::StreamExt;
use futures::future::join3;
use futures::stream::{self, BoxStream};
use ordered::CollectMap as _;
use promises::{
    Entry, ROSTER_MAX, Registration, Roster, SERVICE_GRACE, SERVICE_PROMISE, SPONSORS_MIN, Standing,
};
use proto::NodeId;
use proto::failsafe::Peer;
use proto::level::Feature;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::handle::Handle;
use crate::local::Local;
use crate::maintenance::Maintenance;
use crate::options::Session;
use crate::pacing::Pacing;
use crate::store::{Found, StoreError};
use crate::{leave, revision, verify};

/// The interval at which the loop checks for expired promises and repeats failed writes to the disk.
const TICK: Duration = Duration::from_secs(1);

/// The interval at which a node checks which nodes on the roster are absent.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);

/// The time after which an absent node is removed from the roster. It exceeds the longest gap after which a holder restores its
/// addresses, so that such a holder still queries every node that may have taken the service during the gap.
const ABSENCE_MAX: Duration = Duration::from_secs(1_800);

/// The time for which an admitted node must be absent before another node replaces it. Its addresses are gone by then, so the new
/// node can promise them.
const VACANCY_MIN: Duration = SERVICE_PROMISE.saturating_add(SERVICE_GRACE);

/// The number of its own memberships that a daemon recognizes. Older ones have expired.
const MEMBERSHIPS_MAX: usize = 16;

/// Runs until `stop` is cancelled.
pub(crate) async fn run(handle: Handle, stop: CancellationToken) {
    let Some(local) = stop.run_until_cancelled(Local::load(&handle)).await else { return };
    let mut driver = Driver::new(handle.clone(), local);
    stop.run_until_cancelled(join3(driver.follow(), revision::follow(&handle), verify::run(&handle))).await;
    handle.options().failpoints.hold("failsafe.stop").await;
    leave::run(&handle, driver.local).await;
}

struct Driver {
    handle: Handle,
    local: Local,
    maintenance: Maintenance,
    /// The memberships of this daemon, latest last.
    memberships: VecDeque<String>,
    /// The pending nodes in the stored copy, each with the time at which it may be admitted.
    sponsored: BTreeMap<(NodeId, u32), Instant>,
    /// The time since which each absent node has been absent, by its name and its last membership.
    absent: BTreeMap<(NodeId, String), Instant>,
    /// The last membership of the node that this one is to replace, and the time since which it is known to have expired.
    vacancy: Option<(String, Instant)>,
    /// The time at which this daemon first found the roster of a restored cluster empty.
    restored_at: Option<Instant>,
    has_assumed_restore: bool,
    sweep_at: Instant,
    pacing: Pacing,
    was_active: bool,
    warnings: LogLimiter,
}

impl Driver {
    fn new(handle: Handle, local: Local) -> Self {
        let options = handle.options();
        Self {
            local,
            maintenance: Maintenance::default(),
            memberships: VecDeque::new(),
            sponsored: BTreeMap::new(),
            absent: BTreeMap::new(),
            vacancy: None,
            restored_at: None,
            has_assumed_restore: false,
            sweep_at: options.clock.now() + SWEEP_INTERVAL,
            pacing: Pacing::new(Jitter::from_seed(options.identity.into())),
            was_active: false,
            warnings: LogLimiter::new(Duration::from_secs(60)),
            handle,
        }
    }

    fn now(&self) -> Instant {
        self.handle.options().clock.now()
    }

    async fn follow(&mut self) {
        let mut observations = self.handle.observations();
        loop {
            let observed = observations.borrow_and_update().clone();
            if observed.is_replaced {
                self.local.copy = None;
            }
            tokio::select! {
                _ = observations.changed() => {}
                () = self.follow_session(observed.session) => {}
            }
        }
    }

    /// Follows the roster for as long as the session lasts. Never returns.
    async fn follow_session(&mut self, mut session: Option<Session>) {
        let mut versions = self.versions(session.as_ref());
        let mut found = None;
        self.sponsored.clear();
        self.absent.clear();
        self.pacing.reset();
        self.handle.published().awaited.clear();
        if let Some(session) = session.as_ref().filter(|it| !self.memberships.contains(&it.member)) {
            self.memberships.drain(..usize::from(self.memberships.len() == MEMBERSHIPS_MAX));
            self.memberships.push_back(session.member.clone());
        }
        loop {
            self.handle.options().failpoints.hold("failsafe.run").await;
            self.handle.options().heartbeat.step();
            self.tick();
            self.store().await;
            // A write that is based on the version from before its delay would probably conflict again.
            if self.pacing.expire(self.now()) {
                (versions, found) = (self.versions(session.as_ref()), None);
            }
            if let (Some(session), Some(found)) = (&session, &found)
                && session.is_connected()
            {
                match self.reconcile(session, found).await {
                    // The follower will deliver the version that was committed.
                    Ok(()) | Err(StoreError::Contended) => {}
                    Err(error) => self.warn(&error.to_string()),
                }
            }
            let pause = self.pacing.write_in(self.now()).map_or(TICK, |remaining| remaining.min(TICK));
            tokio::select! {
                next = next(&mut versions, self.pacing.read_in(self.now())) => {
                    found = next;
                    match &found {
                        Some(found) => self.pacing.read(found.roster.nodes.len(), self.now()),
                        None => (session, versions) = (None, self.versions(None)),
                    }
                }
                () = sleep(pause) => {}
            }
        }
    }

    /// Returns the current version of the roster and each later one, until the session expires or is closed. Without a session,
    /// the stream waits forever. Unlike a future that the loop drops at each tick, it keeps a slow read in progress.
    fn versions(&self, session: Option<&Session>) -> BoxStream<'static, Found> {
        let Some(session) = session else { return stream::pending().boxed() };
        let follower = session.link.follow_node(self.handle.options().layout.roster());
        let next = |mut follower: NodeFollower| async move {
            let found = Found::decode(follower.next().await.ok()?.as_ref());
            Some((found, follower))
        };
        stream::unfold(follower, next).boxed()
    }

    fn tick(&mut self) {
        let now = self.now();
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

    /// Applies the copy of the roster. Returns true if it is on disk.
    async fn store(&mut self) -> bool {
        let is_stored = self.local.store().await;
        if !is_stored {
            self.sponsored.clear();
        }
        is_stored
    }

    async fn reconcile(&mut self, session: &Session, found: &Found) -> Result<(), StoreError> {
        let handle = self.handle.clone();
        let (options, link) = (handle.options(), &session.link);
        let node = &options.settings.node;
        self.publish(&found.roster, session.level);
        if self.maintenance.reconcile(&handle, &mut self.local, session, found).await? {
            self.sponsored.clear();
            return Ok(());
        }
        let listed = found.roster.get(node).filter(|own| own.peer.identity == self.local.identity());
        if let Some(listed) = listed {
            self.local.catch_up(listed);
        }
        let own = listed.filter(|own| own.member == session.member && own.departure.is_none());
        let is_admitted = own.is_some_and(|own| own.is_admitted);
        if own.is_some() {
            handle.set_standing(
                &session.member,
                if is_admitted { Standing::Admitted } else { Standing::Pending },
            );
            self.local.former = None;
        } else if !handle.published().is_rejected {
            handle.set_standing(&session.member, Standing::Unknown);
        }
        let wants_to_promise = options.is_enabled && Feature::Failsafe.is_available_at(session.level);
        if !wants_to_promise || listed.is_none() {
            // A node that was removed or replaced has an outdated copy, which may lack the nodes that are taking over.
            self.local.copy = None;
            self.store().await;
        }

        let absent = if is_admitted { BTreeSet::new() } else { found.absent(link, &options.layout).await? };
        let Some(mut roster) = self.registered(session, &found.roster, &absent, wants_to_promise).await
        else {
            return Ok(());
        };
        if roster == found.roster {
            self.local.copy = wants_to_promise.then(|| (session.cluster, roster.peers()));
            if self.store().await {
                self.sponsor(&mut roster);
                self.sweep(session, found, &mut roster).await?;
            }
        }
        // Only the write is delayed. The node keeps following the roster, so its copy and its standing remain current.
        if roster == found.roster {
            self.pacing.settled();
            return Ok(());
        }
        if self.pacing.write_in(self.now()).is_some() {
            return Ok(());
        }
        let written = found.replace(link, &options.layout, &roster).await;
        self.pacing.written(&written, self.now());
        written
    }

    /// Returns `found` with this node's entry up to date, or `None` if the node may not write its entry yet.
    async fn registered(
        &mut self,
        session: &Session,
        found: &Roster,
        absent: &BTreeSet<NodeId>,
        wants_to_promise: bool,
    ) -> Option<Roster> {
        let handle = self.handle.clone();
        let options = handle.options();
        let own = Entry {
            node: options.settings.node.clone(),
            peer: Peer { address: options.owner.address.clone(), identity: self.local.identity() },
            member: session.member.clone(),
            is_admitted: false,
            abstains: !wants_to_promise && self.store().await && self.local.bound_for().is_zero(),
            is_off: !wants_to_promise,
            promise_ms: proto::millis(self.local.promise_max()),
            departure: None,
        };
        let mut roster = found.clone();
        let vacant = found.get(&own.node).filter(|it| self.is_vacant(it, absent)).map(|it| it.node.clone());
        let is_new = found.get(&own.node).is_none_or(|listed| listed.peer.identity != own.peer.identity);
        let registration = roster.register(own, self.local.former.as_ref(), &vacant.into_iter().collect());
        let is_rejected = registration == Registration::Rejected;
        {
            let is_admitted = !is_rejected && roster.is_admitted(&options.settings.node);
            let mut published = handle.published();
            published.awaited = if is_admitted { Vec::new() } else { found.awaited(absent) };
            published.is_rejected = is_rejected;
        }
        if let Some(delay) = session.restore_delay.filter(|_| is_new && !is_rejected) {
            self.may_follow_restore(found.nodes.is_empty(), delay).await.then_some(())?;
            let own = roster.nodes.iter_mut().find(|entry| entry.node == options.settings.node)?;
            own.abstains &= self.local.bound_for().is_zero();
        }
        match registration {
            Registration::Listed => Some(roster),
            Registration::Succeeded(longest) => {
                self.sponsored.clear();
                self.local.assume_promises(longest.max(options.settings.fence));
                self.store().await.then_some(roster)
            }
            Registration::Rejected => {
                handle.set_standing(&session.member, Standing::Pending);
                self.local.copy = None;
                self.store().await;
                None
            }
        }
    }

    /// Binds this node to the promises of the cluster that a restore has replaced. Returns true if it may now join the new roster.
    async fn may_follow_restore(&mut self, is_first: bool, delay: Duration) -> bool {
        let now = self.now();
        // The nodes of the replaced cluster keep promising until they notice the restore.
        if is_first && now < *self.restored_at.get_or_insert(now) + delay {
            return false;
        }
        if !std::mem::replace(&mut self.has_assumed_restore, true) {
            if is_first {
                self.local.assume_promises(Duration::ZERO);
            }
            self.local.assume_restore();
        }
        // A node that cannot write to its disk joins once the next daemon has nothing to wait for.
        self.store().await || self.local.bound_for().is_zero()
    }

    /// Returns true if `namesake`, the entry with this node's name, belongs to no running node and may be overwritten.
    fn is_vacant(&mut self, namesake: &Entry, absent: &BTreeSet<NodeId>) -> bool {
        if self.memberships.contains(&namesake.member) {
            return true;
        }
        let is_own = namesake.peer.identity == self.local.identity();
        if !absent.contains(&namesake.node) || is_own || !namesake.is_admitted || namesake.departure.is_some()
        {
            return absent.contains(&namesake.node);
        }
        let now = self.now();
        self.vacancy.take_if(|(member, _)| *member != namesake.member);
        now >= self.vacancy.get_or_insert_with(|| (namesake.member.clone(), now)).1 + VACANCY_MIN
    }

    fn publish(&self, roster: &Roster, level: u32) {
        let previous = {
            let mut published = self.handle.published();
            published.level = Some(level);
            std::mem::replace(&mut published.roster, roster.clone())
        };
        if previous != *roster {
            self.handle.changes().notify_one();
        }
        // A node that has rejoined learns from the current leader which of its attempts were abandoned.
        for node in rejoined(&previous, roster) {
            self.handle.ledger().lock().reconciled(node);
        }
    }

    /// Admits the pending nodes whose promises every holder now needs. The stored copy must match `roster`.
    fn sponsor(&mut self, roster: &mut Roster) {
        let (now, own) = (self.now(), &self.handle.options().settings.node);
        let sponsors = roster.nodes.iter().filter(|entry| entry.is_admitted && entry.departure.is_none());
        let delay = self.pacing.sponsor_delay(sponsors.take_while(|entry| entry.node != *own).count());
        let wait = |entry: &Entry| {
            let key = (entry.node.clone(), entry.peer.identity);
            let longest = Duration::from_millis(entry.promise_ms);
            let admits_at = || self.handle.ledger().lock().admits_at(longest).max(now) + delay;
            let at = self.sponsored.get(&key).copied().unwrap_or_else(admits_at);
            (key, at)
        };
        self.sponsored = roster.nodes.iter().filter(|entry| !entry.is_admitted).map(wait).collect();
        for ((node, _), _) in self.sponsored.iter().filter(|(_, at)| **at <= now) {
            roster.admit(own, node);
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
        self.absent = absent.map(|key| (key.clone(), *self.absent.get(&key).unwrap_or(&now))).collect_map();
        for ((node, _), since) in &self.absent {
            if now.since(*since) >= ABSENCE_MAX
                && (sponsors >= SPONSORS_MIN || roster.nodes.len() > ROSTER_MAX)
            {
                roster.remove(&options.settings.node, node);
            }
        }
        Ok(())
    }
}

/// Returns the nodes that have a new membership, including those that had been removed from the roster.
fn rejoined<'a>(previous: &Roster, roster: &'a Roster) -> impl Iterator<Item = &'a NodeId> {
    let is_new = |entry: &&Entry| previous.get(&entry.node).is_none_or(|it| it.member != entry.member);
    roster.nodes.iter().filter(is_new).map(|entry| &entry.node)
}

/// Waits for `pause`, and then for the next version of the roster.
async fn next(versions: &mut BoxStream<'static, Found>, pause: Duration) -> Option<Found> {
    if !pause.is_zero() {
        sleep(pause).await;
    }
    versions.next().await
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
            promise_ms: 0,
            departure: None,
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
