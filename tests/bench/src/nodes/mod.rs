//! The cost of a node in clusters of growing size, with TLS, ZooKeeper and default timeouts.
//!
//! All nodes start together, idle, and then keep a task each and a virtual IP through an outage of ZooKeeper. The benchmark fails if
//! a node exits, a task ends or the address is missing.

mod lab;
mod sample;

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use harness::Interrupt;
use tooling::install;
use tooling::workspace::{Profile, Workspace};

use self::lab::Lab;
use self::sample::{Cost, Sample};
use crate::table;

/// The duration of the idle phase and of the outage. It exceeds the fence, so the tasks depend on promises.
const PHASE: Duration = Duration::from_secs(35);
/// The time after the join in which the last checks of the roster finish.
const SETTLING: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Build without optimization; ignored if `TASKD_BIN` names a binary
    #[arg(long)]
    dev: bool,
    /// Numbers of nodes, one cluster each
    #[arg(long, default_value = "10,30", value_delimiter = ',', value_name = "N,…",
          value_parser = clap::value_parser!(u8).range(2..=100))]
    sizes: Vec<u8>,
}

/// The figures of one cluster.
struct Figures {
    nodes: u8,
    joined_in: Duration,
    join: Cost,
    idle: Cost,
    outage: Cost,
    recovered_in: Duration,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    install::network_lab()?;
    install::zookeeper()?;
    let program = workspace.build_taskd(Profile::from_dev_flag(options.dev))?;
    let mut all = Vec::new();
    for (number, &nodes) in options.sizes.iter().enumerate() {
        let mut lab = Lab::start(number, nodes, &program, workspace.run_dir()?, &interrupt)?;
        all.push(measure(&mut lab, nodes).inspect_err(|_| lab.cluster.keep_files())?);
    }
    let head = [
        "Nodes",
        "Join",
        "Join traffic per node",
        "Idle leader",
        "Idle follower",
        "÷ smallest cluster",
        "Follower memory",
        "Follower in the outage",
        "Recovery",
    ];
    let smallest = all.iter().min_by_key(|figures| figures.nodes).map_or(f64::NAN, |it| it.idle.follower_s);
    print!("{}", table::markdown(&head, all.iter().map(|figures| row(figures, smallest))));
    Ok(())
}

fn measure(lab: &mut Lab, nodes: u8) -> Result<Figures> {
    let (before, started) = (Sample::take(&lab.cluster)?, Instant::now());
    lab.join()?;
    let (joined_in, join) = (started.elapsed(), Sample::take(&lab.cluster)?.since(&before));
    lab.run_for(SETTLING)?;
    let idle = phase(lab)?;

    lab.start_tasks()?;
    lab.cluster.service.kill()?;
    let outage = phase(lab)?;
    let started = Instant::now();
    lab.cluster.service.spawn()?;
    lab.wait_ready()?;
    let recovered_in = started.elapsed();
    lab.verify()?;
    Ok(Figures { nodes, joined_in, join, idle, outage, recovered_in })
}

fn phase(lab: &mut Lab) -> Result<Cost> {
    let before = Sample::take(&lab.cluster)?;
    lab.run_for(PHASE)?;
    Ok(Sample::take(&lab.cluster)?.since(&before))
}

fn row(figures: &Figures, smallest_s: f64) -> Vec<String> {
    let share = |used_s: f64| format!("{:.1}%", 100.0 * used_s / PHASE.as_secs_f64());
    vec![
        figures.nodes.to_string(),
        format!("{:.0} s", figures.joined_in.as_secs_f64()),
        format!("{:.2} MiB", figures.join.follower_mib),
        share(figures.idle.leader_s),
        share(figures.idle.follower_s),
        format!("{:.2}", figures.idle.follower_s / smallest_s),
        format!("{:.0} MiB", figures.idle.resident_mib),
        share(figures.outage.follower_s),
        format!("{:.0} s", figures.recovered_in.as_secs_f64()),
    ]
}
