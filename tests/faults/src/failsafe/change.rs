//! Adds a change of the set of machines to a plan. No IO.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::plan::{Maintenance, NEW_NODE, Outage, Plan, Step};

/// The time for which the faults last after a change. It covers a session's expiry, the fence and the tolerance, so that a wrong
/// takeover happens before the repair.
const LASTS_MS: u64 = 22_000;
/// The time for which the empty coordination service runs before a snapshot is restored, so that the old nodes can reach it.
const EMPTY_MS: u64 = 6_000;
/// The number of consecutive seeds that include every change.
const BLOCK: u64 = 20;
/// The seeds of two blocks that have a maintenance: with a total outage, a partial one, and the partition of a holder.
const MAINTENANCE: [u64; 3] = [0, 10, 17];

/// A change of the set of machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Nodes return with their disks under new names.
    Rename,
    /// Nodes return with their names and empty disks.
    Wipe,
    /// The spare machine starts with an empty disk.
    Replace,
    /// The spare machine starts with a copy of a node's disk.
    Clone,
    /// The operator powers a machine off and releases its node.
    Release,
    /// The operator restores a snapshot.
    Restore,
    /// The operator takes a machine out, powers it off, and later brings it back.
    Maintenance,
}

impl Change {
    pub(super) const ALL: [Self; 7] = [
        Self::Rename,
        Self::Wipe,
        Self::Replace,
        Self::Clone,
        Self::Release,
        Self::Restore,
        Self::Maintenance,
    ];
}

/// The condition of the old machines when the spare one starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Running,
    PoweredOff,
    Stopped,
    /// They reach only each other until the repair.
    Partitioned,
    /// They reach only each other until the operator powers them off.
    Unreachable,
}

/// Returns the change of a seed, if it has one, and whether it affects all three nodes. Apart from the maintenance, each block of
/// [`BLOCK`] seeds has the same changes in another order.
pub(super) fn deal(seed: u64) -> Option<(Change, bool)> {
    use Change::{Clone, Release, Rename, Replace, Restore, Wipe};
    if MAINTENANCE.contains(&(seed % (2 * BLOCK))) {
        return Some((Change::Maintenance, false));
    }
    let of_one = [Rename, Wipe, Replace, Clone, Release].map(|change| (change, false));
    let of_all =
        [Rename, Wipe, Replace, Replace, Clone, Clone, Restore, Restore].map(|change| (change, true));
    let mut changes = [&of_one[..], &of_all].concat();
    changes.shuffle(&mut StdRng::seed_from_u64(seed / BLOCK));
    // The other seeds have the partition that detects `majority-promise`, or only the basic faults.
    let offsets = (0..BLOCK).filter(|offset| offset % 4 != 1 && offset % 10 != 0);
    offsets.zip(changes).find(|(offset, _)| *offset == seed % BLOCK).map(|(_, change)| change)
}

/// Adds a change that begins at `at_ms`.
pub(super) fn add(plan: &mut Plan, (change, affects_all): (Change, bool), at_ms: u64, random: &mut StdRng) {
    let node = random.random_range(0..NEW_NODE);
    let victims = if affects_all { 0..NEW_NODE } else { node..node + 1 };
    (plan.change, plan.end_ms) = (Some(change), plan.end_ms.max(at_ms + LASTS_MS));
    plan.steps.retain(|(_, step)| !matches!(step, Step::EndOutage | Step::Start(NEW_NODE)));
    plan.in_service = (0..NEW_NODE).collect();
    // A new node can do harm only while it reaches the coordination service.
    if change != Change::Restore && (change == Change::Release || random.random_ratio(5, 6)) {
        plan.steps.push((at_ms + random.random_range(0..4_000), Step::EndOutage));
    }
    let mut script = Script { plan, random, victims, at_ms };
    match change {
        Change::Rename => {
            let reboots = script.take_down();
            script.restart(Step::Rename);
            script.plan.may_need_release = affects_all && reboots;
        }
        Change::Wipe => {
            script.take_down();
            script.restart(Step::Wipe);
            script.plan.may_need_release = affects_all;
        }
        Change::Replace | Change::Clone => script.add_machine(node, change == Change::Clone),
        Change::Release => script.release(node),
        Change::Restore => script.restore(),
        Change::Maintenance => script.maintain(node),
    }
    plan.steps.sort_by_key(|(at_ms, _)| *at_ms);
}

/// Appends steps to a plan in chronological order.
struct Script<'a> {
    plan: &'a mut Plan,
    random: &'a mut StdRng,
    victims: Range<usize>,
    at_ms: u64,
}

impl Script<'_> {
    fn push(&mut self, step: Step) {
        self.plan.steps.push((self.at_ms, step));
    }

    fn push_each(&mut self, step: fn(usize) -> Step) {
        self.victims.clone().for_each(|node| self.push(step(node)));
    }

    fn pause(&mut self, range_ms: Range<u64>) {
        self.at_ms += self.random.random_range(range_ms);
    }

    /// Removes the victims' other signals and starts, which would contradict the change.
    fn reserve_victims(&mut self) {
        self.plan.steps.retain(|(_, step)| match step {
            Step::Kill(node)
            | Step::KillAll(node)
            | Step::Pause(node)
            | Step::Stop(node)
            | Step::Start(node) => !self.victims.contains(node),
            _ => true,
        });
    }

    /// Ends the victims' daemons. Returns true if their machines lose power.
    fn take_down(&mut self) -> bool {
        self.reserve_victims();
        let way = self.random.random_range(0..3);
        self.push_each([Step::PowerOff, Step::Kill, Step::Stop][way]);
        way == 0
    }

    fn restart(&mut self, change: fn(usize) -> Step) {
        self.pause(200..4_000);
        self.push_each(change);
        self.push_each(Step::Start);
    }

    fn add_machine(&mut self, from: usize, copies_disk: bool) {
        use Fate::{Partitioned, PoweredOff, Running, Stopped, Unreachable};
        self.reserve_victims();
        let keeps_name = self.random.random_bool(0.5);
        let fates = [Running, PoweredOff, Stopped, Partitioned, Unreachable, Unreachable];
        let fate = fates[self.random.random_range(0..fates.len())];
        match fate {
            Running => self
                .plan
                .steps
                .retain(|(_, step)| !matches!(step, Step::Block(NEW_NODE, _) | Step::Block(_, NEW_NODE))),
            PoweredOff => self.push_each(Step::PowerOff),
            Stopped => self.push_each(Step::Stop),
            Partitioned | Unreachable => self.push_each(Step::Isolate),
        }
        self.pause(200..4_000);
        self.push(Step::Install { from, copies_disk, keeps_name });
        self.push(Step::Start(NEW_NODE));
        let old_ones_stay = matches!(fate, Running | Partitioned);
        self.plan.in_service.retain(|node| old_ones_stay || !self.victims.contains(node));
        if !old_ones_stay || !copies_disk && !keeps_name {
            self.plan.in_service.push(NEW_NODE);
        }
        self.plan.may_need_release = self.plan.in_service == [NEW_NODE];
    }

    fn release(&mut self, node: usize) {
        self.reserve_victims();
        self.push(Step::PowerOff(node));
        self.push(Step::Release(node));
        if self.random.random_bool(0.5) {
            self.plan.in_service.retain(|other| *other != node);
        }
    }

    fn maintain(&mut self, node: usize) {
        self.reserve_victims();
        let is_early = self.plan.outage.is_total() || self.random.random_ratio(1, 3);
        self.plan.maintenance = Some(Maintenance { node, is_early });
        if !is_early {
            // The power is cut whether or not the node is ready for it.
            self.push(Step::TakeOut(node));
            self.pause(2_500..9_000);
            self.push(Step::PowerOff(node));
        }
        if self.random.random_ratio(2, 3) {
            self.pause(200..8_000);
            self.push(Step::Start(node));
            self.push(Step::BringBack(node));
        }
    }

    fn restore(&mut self) {
        // No leader may start an attempt after the snapshot, because the restored cluster would reuse its number.
        (self.plan.outage, self.plan.has_zookeeper) = (Outage::Killed, false);
        if self.random.random_bool(0.5) {
            // The procedure of the backup guide.
            self.take_down();
            self.pause(200..2_000);
            self.push_each(Step::Wipe);
            self.push(Step::EndOutage);
            self.push(Step::LoadSnapshot);
        } else {
            // The old nodes keep running beside the restored cluster, and join it only in the end.
            self.push(Step::LoseData);
            self.at_ms += EMPTY_MS;
            self.push(Step::LoadSnapshot);
            self.push(Step::Start(NEW_NODE));
            self.plan.in_service.push(NEW_NODE);
            self.at_ms += LASTS_MS - EMPTY_MS;
            self.push_each(Step::PowerOff);
            self.push_each(Step::Wipe);
        }
        self.push_each(Step::Start);
        self.plan.end_ms = self.plan.end_ms.max(self.at_ms + 1);
    }
}
