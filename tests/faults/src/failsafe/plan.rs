//! The faults of one run, as a function of its seed. No IO.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::change::{self, Change};

/// The index of the spare machine, whose node may join during a run. The nodes before it are running from the start.
pub(super) const NEW_NODE: usize = 3;
/// The shortest time without further faults after which an attempt has outlived the fence.
pub(super) const UNDISTURBED_MS: u64 = 8_500;

/// The way in which the coordination service becomes unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    /// The server is killed.
    Killed,
    /// The server is stopped with SIGSTOP.
    Paused,
    /// Packets between the server and these nodes are dropped, so their sessions expire.
    Cut([bool; NEW_NODE]),
}

impl Outage {
    pub(super) fn affects(self, node: usize) -> bool {
        !matches!(self, Self::Cut(nodes) if nodes.get(node) != Some(&true))
    }

    pub(super) fn is_total(self) -> bool {
        (0..NEW_NODE).all(|node| self.affects(node))
    }
}

/// A fault or a repair. The arguments are machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Ends the outage.
    EndOutage,
    /// Drops the calls from the first node to the second. Calls in the other direction still work.
    Block(usize, usize),
    /// Removes all blocks.
    Unblock,
    /// Kills the daemon.
    Kill(usize),
    /// Kills the daemon, the guard, the shims and the tasks.
    KillAll(usize),
    /// Sends SIGSTOP to the daemon.
    Pause(usize),
    /// Sends SIGTERM to the daemon.
    Stop(usize),
    /// Starts or resumes the daemon.
    Start(usize),
    /// Requests a new leader.
    Handover,
    /// Kills all processes and removes the virtual IPs. The machine returns with another boot ID.
    PowerOff(usize),
    /// Moves the machine to a network with only the other isolated machines.
    Isolate(usize),
    /// Gives the node a new name.
    Rename(usize),
    /// Empties the data directory.
    Wipe(usize),
    /// Prepares the spare machine, optionally with the disk and the name of another one.
    Install { from: usize, copies_disk: bool, keeps_name: bool },
    /// Repeats `taskd node release` until it succeeds or the faults end.
    Release(usize),
    /// Repeats `taskd maintenance enter` likewise, without waiting for the node.
    TakeOut(usize),
    /// Repeats `taskd maintenance exit` likewise.
    BringBack(usize),
    /// Ends the outage with a coordination service that has lost its data.
    LoseData,
    /// Restores the snapshot from before the outage.
    LoadSnapshot,
}

/// A machine that is taken out. The repair brings it back at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Maintenance {
    pub(super) node: usize,
    /// True if the machine is out and powered off before the outage begins.
    pub(super) is_early: bool,
}

/// A run. The outage begins at time zero, and everything is repaired at `end_ms`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// True for Debian's ZooKeeper, false for the keeper.
    pub(super) has_zookeeper: bool,
    /// True if tasks keep running when their daemon is stopped.
    pub(super) leaves_tasks: bool,
    /// The node that leads when the outage begins.
    pub(super) leader: usize,
    pub(super) outage: Outage,
    /// The steps with their times in milliseconds, earliest first.
    pub(super) steps: Vec<(u64, Step)>,
    pub(super) end_ms: u64,
    pub(super) change: Option<Change>,
    pub(super) maintenance: Option<Maintenance>,
    /// The machines that the repair reconnects and starts. The operator eventually retires all others.
    pub(super) in_service: Vec<usize>,
    /// True if no admitted node may remain. Otherwise, the cluster must recover without an operator.
    pub(super) may_need_release: bool,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = [0, 1, 2];
        nodes.shuffle(&mut random);
        let mut steps = Vec::new();
        let (outage, from_ms, length_ms) = match seed % 4 {
            // A holder loses the coordination service and then the only node that still has it, but keeps a majority.
            1 => {
                let [taker, holder] = if nodes[1] == 2 { [nodes[0], nodes[2]] } else { [nodes[0], nodes[1]] };
                let at_ms = random.random_range(0..4_000);
                steps.extend([(at_ms, Step::Block(holder, taker)), (at_ms, Step::Block(taker, holder))]);
                (Outage::Cut([0, 1, 2].map(|node| node != taker)), 20_000, 8_000)
            }
            2 => {
                let cut = &nodes[..random.random_range(1..=2)];
                (
                    Outage::Cut([0, 1, 2].map(|node| cut.contains(&node))),
                    random.random_range(0..7_000),
                    16_000,
                )
            }
            rest => {
                let outage =
                    [Outage::Killed, Outage::Paused, Outage::Cut([true; 3])][random.random_range(0..3)];
                let earliest_ms = if rest == 0 { UNDISTURBED_MS } else { 0 };
                (outage, earliest_ms + random.random_range(0..4_000), 16_000)
            }
        };
        if random.random_ratio(3, 4) {
            steps.push((from_ms + random.random_range(0..length_ms / 2), Step::EndOutage));
        }
        if random.random_ratio(1, 3) {
            steps.push((from_ms + random.random_range(0..length_ms / 2), Step::Start(NEW_NODE)));
        }
        nodes.shuffle(&mut random);
        // Each node receives at most one signal, so that no step waits for a paused daemon.
        for &node in &nodes[..random.random_range(1..=3)] {
            let at_ms = from_ms + random.random_range(0..length_ms / 3);
            let other = (node + random.random_range(1..=NEW_NODE)) % (NEW_NODE + 1);
            let others = (0..=NEW_NODE).filter(|other| *other != node);
            let (faults, repair) = match random.random_range(0..9) {
                0 => (vec![Step::Block(node, other)], Step::Unblock),
                1 => (vec![Step::Block(other, node)], Step::Unblock),
                2 => (vec![Step::Block(node, other), Step::Block(other, node)], Step::Unblock),
                3 => (
                    others.flat_map(|it| [Step::Block(node, it), Step::Block(it, node)]).collect(),
                    Step::Unblock,
                ),
                4 => (vec![Step::Kill(node)], Step::Start(node)),
                5 => (vec![Step::KillAll(node)], Step::Start(node)),
                6 => (vec![Step::Pause(node)], Step::Start(node)),
                7 => (vec![Step::Stop(node)], Step::Start(node)),
                _ => (vec![Step::Handover], Step::Handover),
            };
            steps.extend(faults.into_iter().map(|fault| (at_ms, fault)));
            if random.random_ratio(3, 5) {
                steps.push((at_ms + random.random_range(200..length_ms / 2), repair));
            }
        }
        steps.sort_by_key(|(at_ms, _)| *at_ms);
        let joins = steps.iter().any(|(_, step)| *step == Step::Start(NEW_NODE));
        let mut plan = Self {
            has_zookeeper: seed.is_multiple_of(11),
            leaves_tasks: random.random_ratio(1, 3),
            leader: random.random_range(0..NEW_NODE),
            outage,
            steps,
            end_ms: from_ms + length_ms,
            change: None,
            maintenance: None,
            in_service: (0..NEW_NODE + usize::from(joins)).collect(),
            may_need_release: false,
        };
        if let Some(change) = change::deal(seed) {
            change::add(&mut plan, change, from_ms + random.random_range(0..2_000), &mut random);
        }
        plan
    }

    /// Returns the duration of the outage.
    pub(super) fn outage_length(&self) -> Duration {
        let end = self.steps.iter().find(|(_, step)| matches!(step, Step::EndOutage | Step::LoseData));
        Duration::from_millis(end.map_or(self.end_ms, |(at_ms, _)| *at_ms))
    }

    /// Returns true if a total outage is the only fault for longer than the fence.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.outage.is_total() && self.steps.iter().all(|(at_ms, _)| *at_ms >= UNDISTURBED_MS)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = if self.has_zookeeper { "ZooKeeper" } else { "keeper" };
        write!(f, "n{} leads; ", self.leader + 1)?;
        if let Some(Maintenance { node, is_early: true }) = self.maintenance {
            write!(f, "n{} is taken out; ", node + 1)?;
        }
        write!(f, "{service} ")?;
        match self.outage {
            Outage::Killed => f.write_str("killed")?,
            Outage::Paused => f.write_str("paused")?,
            Outage::Cut(_) => {
                f.write_str("cut from")?;
                let mut cut = (0..NEW_NODE).filter(|node| self.outage.affects(*node));
                cut.try_for_each(|node| write!(f, " n{}", node + 1))?;
            }
        }
        for (at_ms, step) in &self.steps {
            write!(f, "; {:.1} ", *at_ms as f64 / 1e3)?;
            match *step {
                Step::EndOutage => f.write_str("end-outage"),
                Step::Block(from, to) => write!(f, "block n{}>n{}", from + 1, to + 1),
                Step::Unblock => f.write_str("unblock"),
                Step::Kill(node) => write!(f, "kill n{}", node + 1),
                Step::KillAll(node) => write!(f, "kill-all n{}", node + 1),
                Step::Pause(node) => write!(f, "pause n{}", node + 1),
                Step::Stop(node) => {
                    write!(f, "{} n{}", if self.leaves_tasks { "leave" } else { "stop" }, node + 1)
                }
                Step::Start(node) => write!(f, "start n{}", node + 1),
                Step::Handover => f.write_str("handover"),
                Step::PowerOff(node) => write!(f, "power-off n{}", node + 1),
                Step::Isolate(node) => write!(f, "isolate n{}", node + 1),
                Step::Rename(node) => write!(f, "rename n{}", node + 1),
                Step::Wipe(node) => write!(f, "wipe n{}", node + 1),
                Step::Install { from, copies_disk, keeps_name } => {
                    let verb = if copies_disk { "clone" } else { "replace" };
                    write!(f, "{verb} n{} as n{}", from + 1, if keeps_name { from } else { NEW_NODE } + 1)
                }
                Step::Release(node) => write!(f, "release n{}", node + 1),
                Step::TakeOut(node) => write!(f, "take-out n{}", node + 1),
                Step::BringBack(node) => write!(f, "bring-back n{}", node + 1),
                Step::LoseData => f.write_str("lose-data"),
                Step::LoadSnapshot => f.write_str("restore"),
            }?;
        }
        write!(f, "; {:.1} repair", self.end_ms as f64 / 1e3)?;
        self.in_service.iter().try_for_each(|node| write!(f, " n{}", node + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_its_plan_and_the_default_seeds_cover_every_fault() {
        let plans: Vec<_> = (1..=100).map(Plan::new).collect();
        assert_eq!(plans[6], Plan::new(7));
        assert!(plans.iter().all(|plan| plan.steps.iter().all(|(at_ms, _)| *at_ms < plan.end_ms)));
        let words = "ZooKeeper,keeper killed,keeper paused,cut from n1 n2 n3,cut from n2;,block,unblock,kill n,kill-all,pause n,\
                     stop n,leave n,start n1,start n4,handover,power-off,isolate,rename,wipe,release,lose-data,restore,\
                     is taken out,take-out,bring-back";
        for word in words.split(',') {
            assert!(plans.iter().any(|plan| plan.to_string().contains(word)), "{word}");
        }
        for expected in [(false, false), (false, true), (true, false), (true, true)] {
            let mut steps = plans.iter().flat_map(|plan| &plan.steps);
            assert!(steps.any(|(_, step)| matches!(*step, Step::Install { copies_disk, keeps_name, .. } if (copies_disk, keeps_name) == expected)));
        }
        assert_eq!(plans.iter().filter(|plan| plan.change.is_some()).count(), 73);
        for change in [Change::Rename, Change::Wipe, Change::Replace, Change::Clone] {
            for may_need_release in [false, true] {
                let is_covered =
                    |plan: &Plan| plan.change == Some(change) && plan.may_need_release == may_need_release;
                assert!(plans.iter().any(is_covered), "{change:?} {may_need_release}");
            }
        }
    }
}
