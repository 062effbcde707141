//! Selects and injects faults, one at a time.
//!
//! Each third of the run begins with a long term of the steady node, in which the faults leave the leader alone. All faults follow.
//! A leader change within the long term of the second or last third postpones the deletion of large values.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::site::STEADY;
use super::workers::Workers;
use crate::installed::Site;
use crate::installed::journal::Journal;
use crate::tasks::Fault as Basic;
use crate::vips::ground::CLIENT;

/// The share of each third for which the steady node leads without interruption.
const LONG_TERM_SHARE: f64 = 0.35;
/// The length from which resource usage is checked. A shorter run has no room for two terms of
/// [`DELETING_TERM`] and the other faults.
pub(super) const JUDGED_FROM: Duration = Duration::from_secs(45 * 60);
/// The shortest long term in the thirds whose resource usage is compared. A leader deletes no large value in
/// its first ten minutes, and the previous fault can delay the start of its term.
const DELETING_TERM: Duration = Duration::from_secs(12 * 60);
/// The duration of the long faults. It exceeds the fence of 10 s and the time of a failover.
const LONG: Duration = Duration::from_secs(18);
const DROP_ALL: [(&str, &str); 2] = [("in", "iifname eth0 drop"), ("out", "oifname eth0 drop")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A fault of the task suite.
    Basic(Basic),
    FollowerStopped(Signal),
    LeaderStopped(Signal),
    /// The leader loses all connections for longer than the fence.
    LeaderIsolated,
    /// Two nodes cannot reach each other.
    NodesPartitioned,
    /// One node cannot reach ZooKeeper.
    ZooKeeperUnreachable,
    /// All servers are down for longer than the fence, which activates failsafe mode.
    LongOutage,
    WorkerStopped(Signal),
    WorkersIsolated,
}

/// The faults that normally cause no leader change.
const MILD: [Fault; 8] = [
    Fault::Basic(Basic::NodeKilled),
    Fault::Basic(Basic::NodeAway),
    Fault::Basic(Basic::NodePaused),
    Fault::FollowerStopped(Signal::SIGTERM),
    Fault::FollowerStopped(Signal::SIGINT),
    Fault::WorkerStopped(Signal::SIGKILL),
    Fault::WorkerStopped(Signal::SIGTERM),
    Fault::WorkersIsolated,
];
const SEVERE: [Fault; 13] = [
    Fault::Basic(Basic::LeaderKilled),
    Fault::Basic(Basic::LeaderPaused),
    Fault::Basic(Basic::NodeCut),
    Fault::Basic(Basic::Handover),
    Fault::Basic(Basic::ServerKilled),
    Fault::Basic(Basic::ServerPaused),
    Fault::Basic(Basic::EnsembleDown),
    Fault::LeaderStopped(Signal::SIGTERM),
    Fault::LeaderStopped(Signal::SIGINT),
    Fault::LeaderIsolated,
    Fault::NodesPartitioned,
    Fault::ZooKeeperUnreachable,
    Fault::LongOutage,
];

/// The sequence of faults. Every fault of a list occurs once before any is repeated.
#[derive(Debug)]
pub(super) struct Faults {
    random: StdRng,
    length: Duration,
    mild: Vec<Fault>,
    severe: Vec<Fault>,
}

impl Faults {
    pub(super) fn new(random: StdRng, length: Duration) -> Self {
        Self { random, length, mild: Vec::new(), severe: Vec::new() }
    }

    /// Waits for the cluster to recover, lets it run for a few seconds, and injects the next fault. The cluster is repaired even if
    /// that fails.
    pub(super) fn inject(&mut self, site: &mut Site, workers: &mut Workers, journal: &Journal) -> Result<()> {
        let is_long_term = is_long_term(journal.elapsed(), self.length);
        let fault = self.next(is_long_term);
        let injected = self.prepare(fault, is_long_term, site, journal).and_then(|leader| {
            journal.note(&format!("{fault:?} begins while {} leads", site.lab.nodes[leader].name));
            site.was_paused = matches!(fault, Fault::Basic(Basic::LeaderPaused | Basic::NodePaused));
            self.play(fault, leader, site, workers, journal)
        });
        let repaired = repair(site, workers, journal);
        journal.note(&format!("{fault:?} has ended: {}", injected?));
        repaired
    }

    fn next(&mut self, is_long_term: bool) -> Fault {
        let is_mild = is_long_term || self.random.random_ratio(1, 6);
        let (left, all) = if is_mild { (&mut self.mild, &MILD[..]) } else { (&mut self.severe, &SEVERE[..]) };
        if left.is_empty() {
            left.extend(all);
            left.shuffle(&mut self.random);
        }
        left.pop().unwrap_or(Fault::LongOutage)
    }

    /// Moves the leadership to where the fault needs it, and returns the leader's index.
    fn prepare(
        &mut self,
        fault: Fault,
        is_long_term: bool,
        site: &mut Site,
        journal: &Journal,
    ) -> Result<usize> {
        let leader = site.wait_recovered(journal)?;
        let ends_leader = matches!(
            fault,
            Fault::Basic(Basic::LeaderKilled | Basic::LeaderPaused) | Fault::LeaderStopped(_)
        );
        let (other, returns) = (self.follower(STEADY, site), self.random.random_ratio(2, 3));
        if ends_leader && leader == STEADY {
            site.hand_over(other, journal)?;
        } else if !ends_leader && (is_long_term || returns) {
            site.hand_over(STEADY, journal)?;
        }
        site.lab.interrupt.sleep(Duration::from_millis(self.random.random_range(3_000..9_000)))?;
        let leader = site.wait_recovered(journal)?;
        if ends_leader && leader == STEADY {
            site.hand_over(other, journal)?;
            return Ok(other);
        }
        Ok(leader)
    }

    /// Returns a node that is neither the leader nor the steady node.
    fn follower(&mut self, leader: usize, site: &Site) -> usize {
        let nodes: Vec<_> =
            (0..site.lab.nodes.len()).filter(|node| ![leader, STEADY].contains(node)).collect();
        nodes[self.random.random_range(0..nodes.len())]
    }

    /// Injects a fault, and returns its description.
    fn play(
        &mut self,
        fault: Fault,
        leader: usize,
        site: &mut Site,
        workers: &mut Workers,
        journal: &Journal,
    ) -> Result<String> {
        let ground = site.ground.clone();
        let any = self.random.random_range(0..ground.nodes.len());
        let name = |node: usize| ground.nodes[node].0.clone();
        let description = match fault {
            Fault::Basic(basic) => {
                let mut violations = Vec::new();
                let description = basic.play(&mut site.lab, leader, &mut self.random, &mut violations);
                violations.into_iter().for_each(|text| journal.violation(text));
                return description;
            }
            Fault::FollowerStopped(signal) | Fault::LeaderStopped(signal) => {
                let node =
                    if fault == Fault::LeaderStopped(signal) { leader } else { self.follower(leader, site) };
                return site.restart(node, signal, journal).map(|()| name(node));
            }
            Fault::WorkerStopped(signal) => return workers.restart(&mut self.random, signal, journal),
            Fault::LeaderIsolated => ground.net.filter(&name(leader), &DROP_ALL).map(|()| name(leader))?,
            Fault::NodesPartitioned => {
                let (other, address) = &ground.nodes[(any + 1) % ground.nodes.len()];
                let [from, to] = ["saddr", "daddr"].map(|field| format!("ip {field} {address} drop"));
                ground.net.filter(&name(any), &[("in", &from), ("out", &to)])?;
                format!("{} and {other}", name(any))
            }
            Fault::ZooKeeperUnreachable => ground.cut_servers(any).map(|()| name(any))?,
            Fault::LongOutage => site.lab.servers.kill().map(|()| "all servers".to_owned())?,
            Fault::WorkersIsolated => {
                ground.net.filter(CLIENT, &DROP_ALL).map(|()| "all workers".to_owned())?
            }
        };
        site.lab.interrupt.sleep(LONG)?;
        Ok(description)
    }
}

/// Returns true if the steady node must lead at this time of a run.
fn is_long_term(at: Duration, length: Duration) -> bool {
    let third = length / 3;
    let mut term = third.mul_f64(LONG_TERM_SHARE);
    if length >= JUDGED_FROM && at >= third {
        term = term.max(DELETING_TERM);
    }
    third.mul_f64(at.div_duration_f64(third).fract()) < term
}

/// Removes all packet filters, and starts every process that is not running, as a service manager would.
fn repair(site: &mut Site, workers: &mut Workers, journal: &Journal) -> Result<()> {
    site.ground.restore_servers()?;
    site.ground.net.pass(CLIENT)?;
    site.lab.servers.spawn()?;
    site.ground.nodes.iter().try_for_each(|(name, _)| site.ground.net.pass(name))?;
    site.supervise(journal)?;
    workers.supervise(journal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compared_thirds_have_a_term_that_deletes_values() {
        for (minutes, expected) in [(9, [2, 2, 2]), (45, [6, 12, 12]), (150, [18, 18, 18])] {
            let length = Duration::from_secs(60 * minutes);
            let mut terms = [0; 3];
            for minute in 0..minutes {
                let at = Duration::from_secs(60 * minute + 1);
                terms[(3 * minute / minutes) as usize] += u32::from(is_long_term(at, length));
            }
            assert_eq!(terms, expected);
        }
    }
}
