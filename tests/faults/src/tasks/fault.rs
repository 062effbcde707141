//! Faults of the cluster while tasks run: one at a time, each healed before the next.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use harness::process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::lab::Lab;

/// A node that is away for so long comes back behind its tasks' fence: 10 s, and drift.
const AWAY: Duration = Duration::from_millis(13_500);
const HANDOVER: Duration = Duration::from_secs(10);

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// `kill -9` of the leader; it is started again.
    LeaderKilled,
    /// `kill -9` of another node; it is started again.
    NodeKilled,
    /// `kill -9` of a node, which comes back when its tasks' right to run is over.
    NodeAway,
    /// An orderly stop of any node, and a start.
    NodeRestarted,
    /// The leader is stopped for 1 to 3 T.
    LeaderPaused,
    /// Another node is.
    NodePaused,
    /// A node hears nobody and is heard by nobody for 1 to 3 T.
    NodeCut,
    /// Shims are killed, and with them the tasks that they watch over.
    ShimsKilled,
    /// The leader hands over.
    Handover,
    /// A ZooKeeper server is killed and started.
    ServerKilled,
    /// ZooKeeper's leader stands still for 1 to 3 T.
    ServerPaused,
    /// ZooKeeper is killed as a whole, and started some seconds later.
    EnsembleDown,
    /// A node's disk is full.
    DiskFull,
    /// A node's program is missing, or half of it is there, as while it is being replaced.
    ProgramMissing,
    /// A node's wall clock is off by a minute and a half or an hour.
    ClockStepped,
    /// A second node is started from a copy of a running node's data directory.
    DirectoryCopied,
}

impl Fault {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Does it, and makes it well again. What happened, for people; what must not be is added to `violations`.
    pub(crate) fn play(
        self,
        lab: &mut Lab,
        leader: usize,
        random: &mut StdRng,
        violations: &mut Vec<String>,
    ) -> Result<String> {
        let victims: Vec<usize> = (0..lab.nodes.len()).filter(|index| Some(*index) != lab.spared).collect();
        let others: Vec<usize> = victims.iter().copied().filter(|index| *index != leader).collect();
        let other = others.choose(random).copied().unwrap_or(leader);
        let (t, net) = (lab.timing.timeout, Arc::clone(&lab.net));
        let some = t + t.mul_f64(random.random_range(0.0..2.0));
        let short = Duration::from_millis(random.random_range(0..3_000));
        let names: Vec<String> = lab.nodes.iter().map(|node| node.name.clone()).collect();
        let name = |index: usize| names[index].as_str();
        Ok(match self {
            Self::LeaderKilled | Self::NodeKilled | Self::NodeAway => {
                let victim = if self == Self::LeaderKilled { leader } else { other };
                let away = if self == Self::NodeAway { AWAY } else { short };
                lab.nodes[victim].kill()?;
                lab.interrupt.sleep(away)?;
                lab.nodes[victim].start()?;
                format!("{} for {away:.1?}", name(victim))
            }
            Self::NodeRestarted => {
                let victim = victims[random.random_range(0..victims.len())];
                let stopped = lab.nodes[victim].stop()?;
                lab.interrupt.sleep(short / 2)?;
                lab.nodes[victim].start()?;
                format!("{}, which took {:.1?}", name(victim), stopped.took)
            }
            Self::LeaderPaused | Self::NodePaused => {
                let victim = if self == Self::LeaderPaused { leader } else { other };
                lab.nodes[victim].signal(Signal::SIGSTOP)?;
                lab.interrupt.sleep(some)?;
                lab.nodes[victim].signal(Signal::SIGCONT)?;
                format!("{} for {some:.1?}", name(victim))
            }
            Self::NodeCut => {
                let victim = random.random_range(0..lab.nodes.len());
                net.filter(name(victim), &[("in", "iifname eth0 drop"), ("out", "oifname eth0 drop")])?;
                lab.interrupt.sleep(some)?;
                net.pass(name(victim))?;
                format!("{} for {some:.1?}", name(victim))
            }
            Self::ShimsKilled => {
                let victim = random.random_range(0..lab.nodes.len());
                let mut shims: Vec<i32> =
                    net.pids(name(victim)).into_iter().filter(|pid| is_shim(*pid)).collect();
                shims.shuffle(random);
                shims.truncate(random.random_range(1..=3));
                for pid in &shims {
                    // One that has just ended by itself is as good.
                    let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
                }
                format!("{} of {}", shims.len(), name(victim))
            }
            Self::Handover => {
                let mut command = lab.client.command(&lab.client.addresses, &["cluster", "handover"]);
                let answer = process::ask(&mut command, HANDOVER);
                format!("exit {:?}", answer.map(|(code, _)| code))
            }
            Self::ServerKilled => {
                let victim = random.random_range(0..lab.servers.len());
                lab.servers[victim].process.kill()?;
                lab.interrupt.sleep(short)?;
                lab.servers[victim].start()?;
                format!("{} for {short:.1?}", lab.servers[victim].name)
            }
            Self::ServerPaused => {
                let victim = lab.ensemble_leader()?;
                lab.servers[victim].process.signal(Signal::SIGSTOP)?;
                lab.interrupt.sleep(some)?;
                lab.servers[victim].process.signal(Signal::SIGCONT)?;
                format!("{}, which led, for {some:.1?}", lab.servers[victim].name)
            }
            Self::EnsembleDown => {
                lab.servers.kill()?;
                lab.interrupt.sleep(short)?;
                lab.servers.spawn()?;
                format!("for {short:.1?} and the time that it takes to start")
            }
            Self::DiskFull => {
                let victim = random.random_range(0..lab.nodes.len());
                let machine = lab.nodes[victim].machine()?;
                machine.disk.fill()?;
                lab.interrupt.sleep(some)?;
                machine.disk.free()?;
                format!("{}'s for {some:.1?}", name(victim))
            }
            Self::ProgramMissing => {
                let (victim, half) = (random.random_range(0..lab.nodes.len()), random.random_ratio(1, 2));
                let machine = lab.nodes[victim].machine()?;
                machine.uninstall(half)?;
                lab.interrupt.sleep(some)?;
                machine.install()?;
                format!(
                    "{}'s{} for {some:.1?}",
                    name(victim),
                    if half { ", but for its beginning," } else { "" }
                )
            }
            Self::ClockStepped => {
                let victim = random.random_range(0..lab.nodes.len());
                let by_s = *[90, 3_600].choose(random).unwrap_or(&90);
                // A leader that is ahead runs ticks too early, as is documented, and their number could not be checked.
                let leader = lab.client.status().ok().and_then(|status| status.leader);
                let may_lead = leader.is_none_or(|leader| leader.node == name(victim));
                let by_s = if random.random_ratio(1, 2) || may_lead { -by_s } else { by_s };
                lab.nodes[victim].step_wall(by_s)?;
                lab.interrupt.sleep(some)?;
                lab.nodes[victim].step_wall(0)?;
                format!("{}'s by {by_s} s for {some:.1?}", name(victim))
            }
            Self::DirectoryCopied => {
                let victim = random.random_range(0..lab.nodes.len());
                let wrong = lab.nodes[victim].start_copy(&lab.interrupt)?;
                let refused = if wrong.is_none() { "refused" } else { "NOT refused" };
                violations.extend(wrong);
                format!("{}'s; the copy was {refused}", name(victim))
            }
        })
    }
}

/// Returns whether a process is the supervisor of one task: neither a daemon nor the first process of a task's own tree.
fn is_shim(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("taskd:"))
}

/// Deals every kind before any comes again.
#[derive(Debug)]
pub(super) struct FaultSchedule {
    kinds: Vec<Fault>,
    left: Vec<Fault>,
}

impl FaultSchedule {
    pub(super) fn new(only: &[Fault]) -> Self {
        let kinds = if only.is_empty() { Fault::value_variants() } else { only };
        Self { kinds: kinds.to_vec(), left: Vec::new() }
    }

    pub(super) fn deal(&mut self, random: &mut StdRng) -> Fault {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
            self.left.shuffle(random);
        }
        self.left.pop().unwrap_or(Fault::LeaderKilled)
    }
}
