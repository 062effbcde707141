//! A virtual IP on three machines with one interface each, compared with keepalived.
//!
//! Each machine is a network namespace that runs a node and a ZooKeeper server, or keepalived. Each contender has its own three
//! machines, and the contenders run concurrently. The figure of a case is the total time for which a client receives no response,
//! from the fault until the failed machine has rejoined.

mod client;
mod keepalived;
mod machines;
mod report;
mod taskd;
mod zookeeper;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use harness::Interrupt;
use harness::cluster::RunDir;
use tooling::install;
use tooling::workspace::{Profile, Workspace};

use self::client::Client;
use self::keepalived::Keepalived;
use self::machines::{Fault, Group, Machines, Role};
use self::taskd::Taskd;

/// `coordination.tick` of an installation.
const TICK: Duration = Duration::from_secs(1);
/// `coordination.session_timeout` of an installation.
const SESSION_TIMEOUT_MS: u64 = 6_000;
/// Delays of each `fdatasync`: within a lease, close to its end, and beyond the generated `syncLimit`.
const SYNC_DELAYS_MS: [u64; 3] = [500, 1_000, 3_000];
/// Duration of a slow disk. It exceeds the `syncLimit` of every contender.
const SLOW_FOR: Duration = Duration::from_secs(12);

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Build without optimization
    #[arg(long)]
    dev: bool,
    /// Measure this binary instead of building one
    #[arg(long, env = "TASKD_BIN", value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Number of rounds [default: 5; with --slow-disks 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Session timeout of the contender `taskd`
    #[arg(long, default_value_t = SESSION_TIMEOUT_MS, value_name = "MILLISECONDS")]
    session_timeout_ms: u64,
    /// Append this line to each server's zoo.cfg
    #[arg(long, value_name = "KEY=VALUE")]
    zoo_cfg: Vec<String>,
    /// Delay the disk syncs of ZooKeeper instead of failing machines
    #[arg(long)]
    slow_disks: bool,
    /// Measure these contenders [default: keepalived,taskd; with --slow-disks taskd,defaults]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CONTENDER,…")]
    only: Vec<Contender>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contender {
    /// keepalived with its default advertisement interval of 1 s
    Keepalived,
    /// taskd and ZooKeeper as `taskd cluster init` configures them, with TLS on every port
    Taskd,
    /// taskd with its built-in defaults, and ZooKeeper as `taskd coordination setup` configures it
    Defaults,
    /// Like `defaults`, with the timing of ZooKeeper's example configuration
    Untuned,
}

impl Contender {
    fn client_port(self) -> u16 {
        if self == Self::Taskd { 2281 } else { 2181 }
    }
}

/// A fault of one machine.
#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    role: Role,
}

/// The result of one case with slow disks.
#[derive(Clone, Copy, Debug)]
struct Slowed {
    gap: Duration,
    zookeeper_elections: u64,
    taskd_elections: u64,
}

/// The ZooKeeper servers whose disks are slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disks {
    Follower,
    Leader,
    All,
}

fn cases() -> impl Iterator<Item = Case> {
    let roles = [(false, false), (false, true), (true, false), (true, true)];
    [Fault::PowerLoss, Fault::Reboot, Fault::CarrierLoss]
        .into_iter()
        .flat_map(move |fault| roles.map(|(holds, leads)| Case { fault, role: Role { holds, leads } }))
        // A reboot of the holder is a planned move.
        .filter(|case| !(case.fault == Fault::Reboot && case.role.holds))
}

fn slow_cases() -> impl Iterator<Item = (Disks, Duration)> {
    [Disks::Follower, Disks::Leader, Disks::All]
        .into_iter()
        .flat_map(|disks| SYNC_DELAYS_MS.map(|ms| (disks, Duration::from_millis(ms))))
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    install::network_lab()?;
    let jars = install::ZooKeeperJars::ensure(workspace)?.lib();
    let class_path = format!("{}:{}/*", workspace.root.join("etc/zookeeper").display(), jars.display());
    let program = match &options.taskd {
        Some(file) => file.canonicalize().with_context(|| format!("cannot find {}", file.display()))?,
        None => workspace.build_taskd(Profile::from_dev_flag(options.dev))?,
    };
    let contenders = match (&options.only[..], options.slow_disks) {
        ([], false) => &[Contender::Keepalived, Contender::Taskd],
        ([], true) => &[Contender::Taskd, Contender::Defaults][..],
        (only, _) => only,
    };
    let run_dir = workspace.run_dir()?;
    let base = run_dir.path().parent().context("the run directory has no parent")?;
    let rounds = options.rounds.unwrap_or(if options.slow_disks { 3 } else { 5 });
    let lab = Lab { options, program: &program, class_path, base, rounds, interrupt: &interrupt };
    let (table, missed) = if options.slow_disks {
        install::programs(&[("strace", "strace")])?;
        (report::slow_disks(contenders, &lab.each(contenders, Lab::slow_disks)?), 0)
    } else {
        if contenders.contains(&Contender::Keepalived) {
            install::keepalived()?;
        }
        let results = lab.each(contenders, Lab::faults)?;
        (report::faults(contenders, &results), report::missed(contenders, &results))
    };
    println!("\n{table}\nload averages: {}", std::fs::read_to_string("/proc/loadavg")?.trim());
    ensure!(missed == 0, "missed goals: {missed}");
    Ok(())
}

/// The inputs that all contenders share.
#[derive(Debug)]
struct Lab<'a> {
    options: &'a Options,
    program: &'a Path,
    /// The packaged ZooKeeper and its logging settings.
    class_path: String,
    /// Parent of the contenders' directories.
    base: &'a Path,
    rounds: u32,
    interrupt: &'a Interrupt,
}

/// The results of one contender, by case and then by round.
type Results<T> = Vec<Vec<T>>;

impl Lab<'_> {
    /// Measures the contenders concurrently, each on new machines.
    fn each<T: Send>(
        &self,
        contenders: &[Contender],
        measure: impl Fn(&Self, Contender, &Machines, &Client) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        let one = |number, contender| {
            let machines = Machines::create(number)?;
            let client = Client::start(&machines, self.interrupt)?;
            let failed = || format!("{contender:?} failed");
            let results = measure(self, contender, &machines, &client).with_context(failed)?;
            // A killed keepalived leaves the address in the kernel.
            if contender != Contender::Keepalived {
                client.check_single_holder().with_context(failed)?;
                println!("{contender:?}: never two holders");
            }
            Ok(results)
        };
        thread::scope(|scope| {
            let spawn = |(number, &contender)| scope.spawn(move || one(number, contender));
            let threads: Vec<_> = contenders.iter().enumerate().map(spawn).collect();
            threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a measurement panicked"))?).collect()
        })
    }

    fn faults(
        &self,
        contender: Contender,
        machines: &Machines,
        client: &Client,
    ) -> Result<Results<Duration>> {
        let mut group: Box<dyn Group> = match contender {
            Contender::Keepalived => {
                Box::new(Keepalived::start(machines, RunDir::create(self.base)?, self.interrupt)?)
            }
            _ => Box::new(Taskd::start(self, contender, machines)?),
        };
        let mut results: Results<_> = cases().map(|_| Vec::new()).collect();
        for round in 1..=self.rounds {
            for (Case { fault, role }, gaps) in cases().zip(&mut results) {
                // For the other machines, a lost carrier is the same as a power loss.
                if fault == Fault::CarrierLoss && round > 1 {
                    continue;
                }
                let victim = group.select(role, client)?;
                let before = client.gap();
                if fault == Fault::Reboot {
                    group.shut_down(victim)?;
                }
                machines.fail(victim, fault)?;
                self.interrupt.sleep(group.detection_time())?;
                client.holder(|holder| holder != victim)?;
                let during = client.gap().saturating_sub(before);
                machines.repair(victim, fault)?;
                group.recover(victim, fault)?;
                client.holder(|_| true)?;
                let gap = client.gap().saturating_sub(before);
                println!(
                    "round {round}, {contender:?}: {fault:?} of n{} ({role:?}): {gap:.2?}, {during:.2?} of it before the repair",
                    victim + 1
                );
                gaps.push(gap);
            }
        }
        Ok(results)
    }

    fn slow_disks(
        &self,
        contender: Contender,
        machines: &Machines,
        client: &Client,
    ) -> Result<Results<Slowed>> {
        let mut taskd = Taskd::start(self, contender, machines)?;
        let mut results: Results<_> = slow_cases().map(|_| Vec::new()).collect();
        for round in 1..=self.rounds {
            for ((disks, delay), series) in slow_cases().zip(&mut results) {
                client.holder(|_| true)?;
                let (gap, before) = (client.gap(), taskd.epochs()?);
                taskd.slow_disks(disks, delay, SLOW_FOR)?;
                client.holder(|_| true)?;
                let after = taskd.epochs()?;
                let slowed = Slowed {
                    gap: client.gap().saturating_sub(gap),
                    zookeeper_elections: after.0.saturating_sub(before.0),
                    taskd_elections: after.1.saturating_sub(before.1),
                };
                println!("round {round}, {contender:?}: {delay:?} on {disks:?}: {slowed:.2?}");
                series.push(slowed);
            }
        }
        Ok(results)
    }
}
