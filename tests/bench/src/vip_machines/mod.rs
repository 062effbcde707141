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

use std::path::Path;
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

/// Delays of each `fdatasync`: within a lease, close to its end, and beyond the generated `syncLimit`.
const SYNC_DELAYS_MS: [u64; 3] = [500, 1_000, 3_000];
/// Duration of a slow disk. It exceeds the `syncLimit` of every contender.
const SLOW_FOR: Duration = Duration::from_secs(12);

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Build without optimization; ignored if `TASKD_BIN` names a binary
    #[arg(long)]
    dev: bool,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Delay the disk syncs of ZooKeeper instead of failing machines
    #[arg(long)]
    slow_disks: bool,
    /// Measure these contenders [default: keepalived,taskd,no-gap; with --slow-disks taskd,untuned]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CONTENDER,…")]
    only: Vec<Contender>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contender {
    /// keepalived with its default advertisement interval of 1 s
    Keepalived,
    /// taskd with its default settings, and ZooKeeper as `taskd coordination setup` configures it
    Taskd,
    /// Like `taskd`, with a session timeout of 10 s
    NoGap,
    /// Like `taskd`, with the timing of ZooKeeper's example configuration
    Untuned,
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
    [Fault::PowerLoss, Fault::CarrierLoss]
        .into_iter()
        .flat_map(move |fault| roles.map(|(holds, leads)| Case { fault, role: Role { holds, leads } }))
}

fn slow_cases() -> impl Iterator<Item = (Disks, Duration)> {
    [Disks::Follower, Disks::Leader, Disks::All]
        .into_iter()
        .flat_map(|disks| SYNC_DELAYS_MS.map(|ms| (disks, Duration::from_millis(ms))))
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    install::network_lab()?;
    install::zookeeper()?;
    let program = workspace.build_taskd(Profile::from_dev_flag(options.dev))?;
    let contenders = match (&options.only[..], options.slow_disks) {
        ([], false) => &[Contender::Keepalived, Contender::Taskd, Contender::NoGap],
        ([], true) => &[Contender::Taskd, Contender::Untuned][..],
        (only, _) => only,
    };
    let run_dir = workspace.run_dir()?;
    let base = run_dir.path().parent().context("the run directory has no parent")?;
    let lab = Lab { program: &program, base, rounds: options.rounds, interrupt: &interrupt };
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
    program: &'a Path,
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
            measure(self, contender, &machines, &client).with_context(|| format!("{contender:?} failed"))
        };
        thread::scope(|scope| {
            let spawn = |(number, &contender)| scope.spawn(move || one(number, contender));
            let threads: Vec<_> = contenders.iter().enumerate().map(spawn).collect();
            threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a measurement panicked"))?).collect()
        })
    }

    fn taskd(&self, contender: Contender, machines: &Machines) -> Result<Taskd> {
        Taskd::start(contender, machines, self.program, RunDir::create(self.base)?, self.interrupt)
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
            _ => Box::new(self.taskd(contender, machines)?),
        };
        let mut results: Results<_> = cases().map(|_| Vec::new()).collect();
        for round in 1..=self.rounds {
            for (Case { fault, role }, gaps) in cases().zip(&mut results) {
                let victim = group.select(role, client)?;
                let before = client.gap();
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
        let mut taskd = self.taskd(contender, machines)?;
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
