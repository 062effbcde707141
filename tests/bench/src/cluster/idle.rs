//! An idle cluster: CPU and memory per node, writes per second in the coordination service. First nobody asks it anything; then
//! all nodes are scraped, and somebody has the leader's page open.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::cluster::Cluster;
use harness::usage::{self, Stat};
use harness::zookeeper::srvr;
use harness::{Interrupt, stats};
use tooling::local::ClusterArgs;
use tooling::workspace::{Profile, Workspace};

use super::visitors::{Page, visit};

/// Time for the work that a start leaves to be done.
const SETTLE: Duration = Duration::from_secs(5);

/// What a node costs while `asked` visits it: a value for each time that was looked.
#[derive(Debug)]
struct Cost {
    node: String,
    asked: String,
    cpu_percent: Vec<f64>,
    resident_mib: Vec<f64>,
    /// The rest is mostly the program's file, which all nodes of a machine share and the kernel can drop.
    private_mib: Vec<f64>,
}

pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs, seconds: u64, rounds: u32) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let mut cluster = args.plan(Profile::Release).start(workspace, &interrupt)?;
    let measured = measure(workspace, &cluster, Duration::from_secs(seconds), rounds, &interrupt);
    let stopped = cluster.stop();
    println!("{}", measured?);
    stopped.map(drop)
}

fn measure(
    workspace: &Workspace,
    cluster: &Cluster,
    window: Duration,
    rounds: u32,
    interrupt: &Interrupt,
) -> Result<String> {
    interrupt.sleep(SETTLE)?;
    let leader = cluster.client().leader()?.context("nobody leads")?;
    println!("looking {rounds} times at an idle cluster for {} s", window.as_secs());
    let (mut costs, writes) = look(cluster, &leader.node, "nobody", rounds, || interrupt.sleep(window))?;

    let nodes: Vec<&str> = cluster.nodes.iter().map(|node| node.http()).collect();
    let mut page = Page::open(workspace, nodes[cluster.index_of(&leader.node)?])?;
    println!("looking {rounds} times for {} s while it is scraped and its page is open", window.as_secs());
    let asked = format!("scrapes, {}", page.name());
    let visited = interrupt.sleep(SETTLE).and_then(|()| {
        look(cluster, &leader.node, &asked, rounds, || visit(&mut page, &nodes, window, interrupt))
    });
    page.close()?;
    costs.extend(visited?.0);
    Ok(format!(
        "\n{}\nwrites in the {}: {} a second (a leader's lease probes are 1.5)",
        render(&costs),
        cluster.service.kind().name(),
        stats::spread(&writes, |per_s| format!("{per_s:.2}"))
    ))
}

/// Returns what each node uses during `work`, and the writes in the coordination service, per second.
fn look(
    cluster: &Cluster,
    leader: &str,
    asked: &str,
    rounds: u32,
    mut work: impl FnMut() -> Result<()>,
) -> Result<(Vec<Cost>, Vec<f64>)> {
    let hosts = cluster.service.hosts().split(['/', ',']).next().unwrap_or_default().to_owned();
    let pids: Vec<i32> = cluster.nodes.iter().map(|node| node.process.pid()).collect::<Result<_>>()?;
    let busy = || pids.iter().map(|pid| usage::cpu_time(*pid)).collect::<Result<Vec<_>>>();
    let empty = |name: &str| Cost {
        node: if name == leader { format!("{name} (leader)") } else { name.to_owned() },
        asked: asked.to_owned(),
        cpu_percent: vec![],
        resident_mib: vec![],
        private_mib: vec![],
    };
    let mut costs: Vec<Cost> = cluster.nodes.iter().map(|node| empty(&node.id)).collect();
    let mut writes = Vec::new();
    for _ in 0..rounds {
        let (start, before, writes_before) = (Instant::now(), busy()?, srvr(&hosts)?.zxid);
        work()?;
        let (after, writes_after, took) = (busy()?, srvr(&hosts)?.zxid, start.elapsed().as_secs_f64());
        for (index, cost) in costs.iter_mut().enumerate() {
            cost.cpu_percent.push((after[index] - before[index]).as_secs_f64() / took * 100.0);
            cost.resident_mib.push(usage::memory_mib(pids[index], "VmRSS")?);
            cost.private_mib.push(usage::memory_mib(pids[index], "RssAnon")?);
        }
        writes.push(writes_after.saturating_sub(writes_before) as f64 / took);
    }
    Ok((costs, writes))
}

fn render(costs: &[Cost]) -> String {
    let head = ["node", "asked by", "CPU % of a core", "RSS MiB", "private MiB"].map(str::to_owned).to_vec();
    let row = |cost: &Cost| {
        vec![
            cost.node.clone(),
            cost.asked.clone(),
            stats::spread(&cost.cpu_percent, |percent| format!("{percent:.2}")),
            stats::spread(&cost.resident_mib, |mib| format!("{mib:.1}")),
            stats::spread(&cost.private_mib, |mib| format!("{mib:.1}")),
        ]
    };
    let rows: Vec<_> = std::iter::once(head).chain(costs.iter().map(row)).collect();
    stats::table(&rows)
}

/// User and system time of all processes that this one has started and that still run, and of what they have started and waited
/// for.
pub(super) fn children_cpu_time() -> Duration {
    let us = std::process::id().cast_signed();
    // Others come and go.
    let stats = usage::pids().filter_map(|pid| Stat::read(pid).ok());
    stats.filter(|stat| stat.parent == us).map(|stat| stat.used + stat.waited).sum()
}
