//! Leases on several authorities of one session, renewed by shared probes.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use clock::{Instant, SharedClock};
use lifecycle::Mutex;
use proto::Epoch;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::prober::Prober;
use super::{LeaseFlag, LeaseState, LeaseTiming};
use crate::{Link, Op};

/// Renews several leases of one session, each a [`Hold`], with one shared write to ZooKeeper per period. This write is called a
/// probe. No probes are sent while the group has no holds.
///
/// If the authority behind one hold is lost, only that hold is lost. When the session terminates, all holds are lost, including
/// those that are added later. Dropping the group revokes every hold immediately.
#[derive(Debug)]
pub struct GroupLease {
    group: Arc<Group>,
    tasks: JoinSet<()>,
}

/// Lease on one authority, such as leadership or a virtual IP. A [`GroupLease`] renews it until the hold is dropped.
///
/// Drop the hold before deleting the ZooKeeper nodes that its checks name. Otherwise the next renewal fails for all
/// holds of the group and has to be repeated.
#[derive(Debug)]
pub struct Hold {
    /// True while the lease is valid. Read it immediately before each effect.
    pub flag: LeaseFlag,
    /// Watch channel for the state of the lease.
    pub states: watch::Receiver<LeaseState>,
}

impl Drop for Hold {
    /// Revokes the authority immediately, because no owner remains to react to its loss.
    fn drop(&mut self) {
        self.flag.drop_now();
    }
}

impl GroupLease {
    /// Starts the task that renews the leases of this group, which has no holds yet. Each renewal writes to the node at
    /// `probe_path`, which is created if it is missing, and should have no watchers.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn start(link: Link, probe_path: String, timing: LeaseTiming, clock: SharedClock) -> Self {
        let (commits, _) = watch::channel(Instant::default());
        let group = Arc::new(Group {
            link: link.clone(),
            timing,
            clock,
            members: Mutex::default(),
            wake: Arc::default(),
            commits,
        });
        let stalls = link.stalls().clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(stalls.watch(
            "lease prober",
            lifecycle::boxed(Prober::new(Arc::clone(&group), link, probe_path).run()),
        ));
        Self { group, tasks }
    }

    /// Adds a lease to the group. `authority` lists the checks that succeed for as long as ZooKeeper grants the authority.
    /// `first_proof` is the time at which the write that obtained it was sent. If the group has terminated, the returned hold is
    /// already lost.
    pub fn hold(&self, authority: Vec<Op>, first_proof: Instant) -> Hold {
        self.hold_in(authority, first_proof, None)
    }

    pub(super) fn hold_in(&self, authority: Vec<Op>, first_proof: Instant, epoch: Option<Epoch>) -> Hold {
        let Group { link, timing, clock, wake, .. } = &*self.group;
        let flag =
            LeaseFlag::new(timing.gap(), clock.clone(), epoch, link.failpoints().clone(), Arc::clone(wake));
        flag.extend(first_proof + timing.term());
        let first = if flag.holds() { LeaseState::Held } else { LeaseState::Lapsed };
        let (publish, states) = watch::channel(first);
        let member =
            Member { checks: authority, flag: flag.clone(), publish, not_before: Instant::default() };
        self.group.members().add(member);
        wake.notify_one();
        Hold { flag, states }
    }

    /// Watches the time at which the last successful renewal was sent; [`Instant::default`] before the first. If that time is
    /// later than an event, the holds that existed then were still valid after the event.
    pub fn commits(&self) -> watch::Receiver<Instant> {
        self.group.commits.subscribe()
    }

    /// Revokes every hold and stops the task that renews the leases.
    ///
    /// # Cancel safety
    /// Safe: the holds are revoked and the task stops even if the future is dropped.
    pub async fn stop(mut self) {
        self.end();
        while self.tasks.join_next().await.is_some() {}
    }

    fn end(&self) {
        self.group.members().end(GIVEN_UP);
        self.group.wake.notify_one();
    }
}

impl Drop for GroupLease {
    /// Revokes every hold, because nothing renews the leases anymore.
    fn drop(&mut self) {
        self.end();
    }
}

/// Reason reported for the loss of a lease whose [`Hold`] was dropped.
pub(super) const GIVEN_UP: &str = "the lease was released";

/// State that a [`GroupLease`] shares with the task that renews its leases.
#[derive(Debug)]
pub(super) struct Group {
    link: Link,
    pub(super) timing: LeaseTiming,
    pub(super) clock: SharedClock,
    members: Mutex<Members>,
    /// Wakes the task that renews the leases, when a hold is added or dropped or the group terminates.
    pub(super) wake: Arc<Notify>,
    pub(super) commits: watch::Sender<Instant>,
}

impl Group {
    /// Locks the list of leases. The lock is never held across an await.
    pub(super) fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }
}

/// One lease of a group, as seen by the task that renews it.
#[derive(Debug)]
pub(super) struct Member {
    checks: Vec<Op>,
    pub(super) flag: LeaseFlag,
    publish: watch::Sender<LeaseState>,
    /// Renewals that were sent before this time do not count, because the process was suspended after them.
    not_before: Instant,
}

impl Member {
    fn lose(self, reason: &str) {
        self.flag.drop_now();
        tracing::info!(authority = self.checks.first().map_or("?", Op::path), %reason, "lease lost");
        self.publish.send_replace(LeaseState::Lost { reason: reason.to_owned() });
    }
}

/// The leases of a group, with a version number that grows with each change of the list.
#[derive(Debug, Default)]
pub(super) struct Members {
    list: BTreeMap<u64, Member>,
    next: u64,
    /// Version of the list, incremented when a lease is added or removed. Indicates whether a renewal covers the current list.
    pub(super) change: u64,
    /// Version of the list at which a lease was last added.
    added: u64,
    /// Reason why the group has terminated; `None` while it is active.
    over: Option<String>,
}

/// The ZooKeeper checks of one renewal, and the leases that it covers.
#[derive(Debug)]
pub(super) struct Checks {
    pub(super) ops: Vec<Op>,
    /// Id of the lease that each check in `ops` belongs to.
    pub(super) owners: Vec<u64>,
    /// Ids of the leases that the renewal covers.
    pub(super) members: Vec<u64>,
    /// Version of the list of leases when these checks were collected.
    pub(super) change: u64,
}

impl Members {
    fn add(&mut self, member: Member) {
        if let Some(reason) = &self.over {
            member.lose(reason);
            return;
        }
        self.list.insert(self.next, member);
        self.next += 1;
        self.change += 1;
        self.added = self.change;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns whether a lease was added after the list had version `change`.
    pub(super) fn has_additions_since(&self, change: u64) -> bool {
        self.added > change
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.list.values()
    }

    /// Revokes all leases, including those that are added later.
    pub(super) fn end(&mut self, reason: &str) {
        self.over.get_or_insert_with(|| reason.to_owned());
        for (_, member) in std::mem::take(&mut self.list) {
            member.lose(reason);
        }
    }

    /// Removes the leases whose [`Hold`] was dropped.
    pub(super) fn sweep(&mut self) {
        for (_, member) in self.list.extract_if(.., |_, member| member.flag.is_dropped()) {
            self.change += 1;
            member.lose(GIVEN_UP);
        }
    }

    /// Revokes the lease with the ID `owner`.
    pub(super) fn lose(&mut self, owner: u64, reason: &str) {
        if let Some(member) = self.list.remove(&owner) {
            self.change += 1;
            member.lose(reason);
        }
    }

    /// Records a heartbeat of the task that renews the leases. If the previous heartbeat is too old, no lease is valid until a
    /// renewal sent after `now` succeeds.
    pub(super) fn beat(&mut self, now: Instant) {
        for member in self.list.values_mut() {
            if let Some(gap) = member.flag.beat(now) {
                let authority = member.checks.first().map_or("?", Op::path);
                tracing::warn!(
                    ?gap,
                    authority,
                    "this process was paused; suspending the lease until it is renewed"
                );
                member.not_before = now;
            }
        }
    }

    pub(super) fn checks(&self) -> Checks {
        let members = self.list.keys().copied().collect();
        let mut checks = Checks { ops: Vec::new(), owners: Vec::new(), members, change: self.change };
        for (id, member) in &self.list {
            checks.ops.extend_from_slice(&member.checks);
            checks.owners.extend(std::iter::repeat_n(*id, member.checks.len()));
        }
        checks
    }

    /// Extends the leases with the ids `members` after a successful renewal that was sent at `sent`. Returns whether
    /// any was extended.
    pub(super) fn proved(&self, members: &[u64], sent: Instant, timing: &LeaseTiming) -> bool {
        let mut any = false;
        for member in members.iter().filter_map(|id| self.list.get(id)) {
            member.flag.note_probe(sent, timing.term());
            if sent >= member.not_before {
                member.flag.extend(sent + timing.term());
                any = true;
            }
        }
        any
    }

    /// Publishes the current state of each lease to its holder.
    pub(super) fn show(&self) {
        for member in self.list.values() {
            let state = if member.flag.holds() { LeaseState::Held } else { LeaseState::Lapsed };
            member.publish.send_if_modified(|shown| {
                let changed = *shown != state;
                if changed {
                    let authority = member.checks.first().map_or("?", Op::path);
                    tracing::debug!(from = ?shown, to = ?state, authority, "lease state changed");
                    *shown = state.clone();
                }
                changed
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clock::{Clock, ManualClock};
    use failpoints::Failpoints;

    use super::*;

    const TIMING: LeaseTiming = LeaseTiming {
        timeout: Duration::from_millis(2000),
        margin: Duration::from_millis(600),
        period: Duration::from_millis(250),
    };

    struct TestGroup {
        clock: ManualClock,
        members: Members,
    }

    impl TestGroup {
        fn new() -> Self {
            let clock = ManualClock::default();
            clock.advance(Duration::from_secs(100));
            Self { clock, members: Members::default() }
        }

        /// Adds a lease that starts at the current time.
        fn take(&mut self, paths: &[&str]) -> (LeaseFlag, watch::Receiver<LeaseState>) {
            let clock: SharedClock = Arc::new(self.clock.clone());
            let flag = LeaseFlag::new(TIMING.gap(), clock, None, Failpoints::none(), Arc::default());
            flag.extend(self.clock.now() + TIMING.term());
            let (publish, states) = watch::channel(LeaseState::Held);
            let checks = paths.iter().map(|path| Op::Check { path: (*path).into(), version: 0 }).collect();
            self.members.add(Member { checks, flag: flag.clone(), publish, not_before: Instant::default() });
            (flag, states)
        }

        fn tick(&mut self, by: Duration) -> Instant {
            self.clock.advance(by);
            let now = self.clock.now();
            self.members.beat(now);
            now
        }
    }

    #[test]
    fn each_check_has_its_owner_and_a_lost_one_takes_nobody_along() {
        let mut group = TestGroup::new();
        let (a, _) = group.take(&["/a/holder", "/a/term"]);
        let (b, states) = group.take(&["/b/holder", "/b/term"]);
        let checks = group.members.checks();
        assert_eq!(checks.owners, [0, 0, 1, 1]);
        assert_eq!(checks.ops[3].path(), "/b/term");
        group.members.lose(checks.owners[3], "gone");
        assert!(a.holds() && !b.holds());
        assert_eq!(*states.borrow(), LeaseState::Lost { reason: "gone".into() });
        let left = group.members.checks();
        assert_eq!(left.owners, [0, 0]);
        assert!(left.change > checks.change, "the old probe says nothing about this set");
    }

    #[test]
    fn a_probe_proves_those_that_it_checked_and_no_other() {
        let mut group = TestGroup::new();
        let (a, _) = group.take(&["/a"]);
        let checks = group.members.checks();
        let sent = group.tick(Duration::from_millis(300));
        let (b, _) = group.take(&["/b"]);
        let taken = b.proved_until();
        assert!(group.members.proved(&checks.members, sent + Duration::from_millis(1), &TIMING));
        assert_eq!(a.proved_until(), sent + Duration::from_millis(1) + TIMING.term());
        assert_eq!(b.proved_until(), taken);
    }

    #[test]
    fn after_a_gap_only_what_is_sent_later_counts_for_those_who_had_it() {
        let mut group = TestGroup::new();
        let (a, _) = group.take(&["/a"]);
        let sent = group.clock.now();
        let checks = group.members.checks();
        assert_eq!((a.remaining(), a.proved_remaining()), (TIMING.gap(), TIMING.term()));
        let back = group.tick(TIMING.gap() + Duration::from_millis(1));
        assert!(!a.holds() && a.proved_remaining().is_zero(), "although its term is not over");
        assert!(!group.members.proved(&checks.members, sent + Duration::from_millis(900), &TIMING));
        assert!(!a.holds());
        let (b, _) = group.take(&["/b"]);
        assert!(b.holds(), "it was taken after the gap");
        assert!(group.members.proved(&checks.members, back, &TIMING));
        assert!(a.holds());
    }

    #[test]
    fn what_is_dropped_is_swept_and_what_comes_after_the_end_is_lost() {
        let mut group = TestGroup::new();
        let (a, a_states) = group.take(&["/a"]);
        let (b, b_states) = group.take(&["/b"]);
        a.drop_now();
        group.members.sweep();
        assert_eq!(group.members.checks().owners, [1]);
        assert_eq!(*a_states.borrow(), LeaseState::Lost { reason: GIVEN_UP.into() });
        group.members.end("the session has expired");
        assert!(!b.holds() && group.members.is_empty());
        assert!(matches!(&*b_states.borrow(), LeaseState::Lost { reason } if reason.contains("expired")));
        let (late, states) = group.take(&["/c"]);
        assert!(!late.holds() && group.members.is_empty());
        assert!(matches!(&*states.borrow(), LeaseState::Lost { reason } if reason.contains("expired")));
    }
}
