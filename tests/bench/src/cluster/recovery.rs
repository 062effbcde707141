//! A leader change with very many tasks in the queue: how long it takes, and what they take.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::cluster::Cluster;
use harness::{Interrupt, stats, usage};
use serde::Deserialize;
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};

use super::tasks::{LOAD_WITHIN, driver, json};

const WITHIN: Duration = Duration::from_secs(120);
/// DESIGN section 9, for a million tasks.
const RECOVERY_BAR: Duration = Duration::from_secs(10);
const BYTES_BAR: f64 = 1_024.0;
/// Enough for a million tasks that say little.
const LOG_BYTES: u64 = 1 << 30;

#[derive(Debug, Deserialize)]
struct Filled {
    accepted_per_s: f64,
}

/// Figures of one round.
#[derive(Debug)]
struct Seen {
    accepted_per_s: f64,
    handover: Duration,
    /// From `kill -9` until another node served.
    killed: Duration,
    /// The part of that from its election on.
    recovery: Duration,
    /// The new leader's memory for each task.
    task_bytes: f64,
}

pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs, tasks: u32, rounds: u32) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let fill = driver(workspace)?;
    let plan = Plan { log_bytes_budget: Some(LOG_BYTES), ..args.plan(Profile::Release) };
    let mut all = Vec::new();
    for round in 1..=rounds {
        println!("round {round} of {rounds}");
        let mut cluster = plan.start(workspace, &interrupt)?;
        let measured = measure(&mut cluster, &fill, tasks, &interrupt);
        let stopped = cluster.stop();
        all.push(measured?);
        stopped?;
    }
    println!("{}", render(&all, tasks));
    Ok(())
}

fn measure(cluster: &mut Cluster, fill: &std::path::Path, tasks: u32, interrupt: &Interrupt) -> Result<Seen> {
    let addresses = cluster.client().addresses;
    println!("submitting {tasks} tasks");
    let mut command = Command::new(fill);
    command.arg("fill");
    let filled: Filled = json(command.arg(addresses.join(",")).arg(tasks.to_string()), LOAD_WITHIN)?;
    let before: Vec<f64> = memory(cluster)?;

    println!("handing over");
    let begun = Instant::now();
    cluster.client().handover()?;
    let handover = begun.elapsed();
    let led = cluster.index_of(&cluster.wait_leader(WITHIN)?.node)?;
    let task_bytes = (memory(cluster)?[led] - before[led]) * 1_048_576.0 / f64::from(tasks);

    println!("killing the leader");
    let begun = Instant::now();
    cluster.nodes[led].kill()?;
    let client = cluster.client();
    // The others believe in the one that was killed until its session has ended.
    let another = |serving: bool| {
        let leader = client.status()?.leader.filter(|leader| leader.serving || !serving);
        Ok(leader.filter(|leader| cluster.index_of(&leader.node).is_ok_and(|index| index != led)).map(drop))
    };
    interrupt.poll("another leader is elected", WITHIN, || another(false))?;
    let elected = Instant::now();
    interrupt.poll("another leader serves", WITHIN, || another(true))?;
    let (recovery, killed) = (elected.elapsed(), begun.elapsed());
    Ok(Seen { accepted_per_s: filled.accepted_per_s, handover, killed, recovery, task_bytes })
}

fn render(all: &[Seen], tasks: u32) -> String {
    let values = |of: &dyn Fn(&Seen) -> f64| all.iter().map(of).collect::<Vec<f64>>();
    let time = |s: f64| stats::human(Duration::from_secs_f64(s));
    let judged = |values: &[f64], bar: f64, shown: String| {
        let met = stats::median(values).is_some_and(|value| value <= bar);
        format!("{shown}: {}", if met { "met" } else { "MISSED" })
    };
    let within = |seconds: &[f64]| judged(seconds, RECOVERY_BAR.as_secs_f64(), stats::human(RECOVERY_BAR));
    let handover = values(&|seen| seen.handover.as_secs_f64());
    let recovery = values(&|seen| seen.recovery.as_secs_f64());
    let bytes = values(&|seen| seen.task_bytes);
    let killed = values(&|seen| seen.killed.as_secs_f64());
    let accepted = values(&|seen| seen.accepted_per_s);
    let rows = [
        [String::new(), String::new(), "bar".to_owned()],
        [
            format!("{tasks} tasks accepted"),
            stats::spread(&accepted, |per_s| format!("{per_s:.0}/s")),
            String::new(),
        ],
        [
            "graceful handover, until the next one serves".to_owned(),
            stats::spread(&handover, time),
            within(&handover),
        ],
        ["kill -9, until another one serves".to_owned(), stats::spread(&killed, time), String::new()],
        [
            "  of which recovery: from its election until it serves".to_owned(),
            stats::spread(&recovery, time),
            within(&recovery),
        ],
        [
            "the new leader's memory for each task".to_owned(),
            stats::spread(&bytes, |bytes| format!("{bytes:.0} B")),
            judged(&bytes, BYTES_BAR, format!("{BYTES_BAR:.0} B")),
        ],
    ];
    let rows: Vec<_> = rows.into_iter().map(|row| row.to_vec()).collect();
    format!("\n{}", stats::table(&rows))
}

/// Every node's, in MiB.
fn memory(cluster: &Cluster) -> Result<Vec<f64>> {
    cluster.nodes.iter().map(|node| usage::memory_mib(node.process.pid()?, "VmRSS")).collect()
}
