//! The cost of a step in a large run, relative to a run with a tenth of the steps.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::Cluster;
use harness::{Interrupt, process, stats, usage};
use serde_json::Value;
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};

use super::tasks::SLOTS;

const RUN_WITHIN: Duration = Duration::from_secs(600);
const FACTOR: u32 = 10;
/// The maximum ratio between the costs of a step in the large and in the small run.
const RATIO_MAX: f64 = 1.5;
/// The name of each shape, the number of steps of its small run, and the function that defines the steps.
const SHAPES: [(&str, u32, Steps); 3] =
    [("fan-out", 1_000, fan_out), ("chain", 100, chain), ("layers", 100, layers)];
const MEASURES: [&str; 2] = ["wall time", "leader CPU"];

type Steps = fn(u32) -> String;
/// Microseconds per step for each of [`MEASURES`].
type Cost = [f64; 2];

pub(crate) fn run(
    workspace: &Workspace,
    args: &ClusterArgs,
    rounds: u32,
    taskd: Option<PathBuf>,
) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let plan = Plan { slots: SLOTS, program: taskd, ..args.plan(Profile::Release) };
    let mut costs = SHAPES.map(|_| Vec::new());
    for round in 1..=rounds {
        println!("round {round} of {rounds}");
        let mut cluster = plan.start(workspace, &interrupt)?;
        let measured = measure(&cluster, &mut costs);
        let stopped = cluster.stop();
        measured?;
        stopped?;
    }
    let head = ["shape", "steps", "µs per step", "small", "large", "ratio"];
    let (mut rows, mut worst) = (vec![head.map(str::to_owned).to_vec()], 0.0_f64);
    for ((shape, size, _), costs) in SHAPES.iter().zip(&costs) {
        for (index, measure) in MEASURES.iter().enumerate() {
            let (small, large): (Vec<f64>, Vec<f64>) =
                costs.iter().map(|(small, large)| (small[index], large[index])).unzip();
            let ratios: Vec<f64> = large.iter().zip(&small).map(|(large, small)| large / small).collect();
            worst = worst.max(stats::median(&ratios).unwrap_or_default());
            rows.push(vec![
                (*shape).to_owned(),
                format!("{size} – {}", size * FACTOR),
                (*measure).to_owned(),
                stats::spread(&small, |us| format!("{us:.0}")),
                stats::spread(&large, |us| format!("{us:.0}")),
                stats::spread(&ratios, |ratio| format!("{ratio:.2}")),
            ]);
        }
    }
    let summary = format!("with ten times the steps, a step costs at most {worst:.2} times as much");
    println!("\n{}", stats::table(&rows));
    ensure!(worst <= RATIO_MAX, "{summary}; the limit is {RATIO_MAX}");
    println!("{summary}");
    Ok(())
}

/// Adds the costs of the small and the large run of each shape.
fn measure(cluster: &Cluster, costs: &mut [Vec<(Cost, Cost)>]) -> Result<()> {
    let mut config = String::new();
    for (shape, size, steps) in SHAPES {
        for size in [size, size * FACTOR] {
            writeln!(config, "[job.{shape}-{size}.step]\n{}", steps(size))?;
        }
    }
    let file = cluster.dir().join("cluster.toml");
    fs::write(&file, config)?;
    taskd(cluster, &["config", "apply", &file.to_string_lossy()])?;
    for ((shape, size, _), costs) in SHAPES.into_iter().zip(costs) {
        // The first run warms up the nodes. The small job then runs repeatedly, so that both sides have the same number of steps.
        cost(cluster, shape, size, 1)?;
        costs.push((cost(cluster, shape, size, FACTOR)?, cost(cluster, shape, size * FACTOR, 1)?));
    }
    Ok(())
}

/// Runs a job `runs` times in sequence. The wall time is the leader's, so it excludes the startup of the clients.
fn cost(cluster: &Cluster, shape: &str, size: u32, runs: u32) -> Result<Cost> {
    let leader = cluster.wait_leader(RUN_WITHIN)?;
    let pid = cluster.nodes[cluster.index_of(&leader.node)?].process.pid()?;
    let (before, mut wall_ms) = (usage::cpu_time(pid)?, 0.0);
    for _ in 0..runs {
        let id = taskd(cluster, &["job", "run", &format!("{shape}-{size}")])?;
        let finished: Value =
            serde_json::from_str(&taskd(cluster, &["task", "wait", id.trim(), "-o", "json"])?)?;
        let time =
            |field: &str| finished[0][field].as_f64().with_context(|| format!("no {field} in {finished}"));
        wall_ms += time("finished_ms")? - time("submitted_ms")?;
    }
    let cpu = usage::cpu_time(pid)?.saturating_sub(before);
    ensure!(cluster.wait_leader(RUN_WITHIN)? == leader, "the leader changed during the measurement");
    let steps = f64::from(size * runs);
    Ok([wall_ms * 1e3 / steps, cpu.as_secs_f64() * 1e6 / steps])
}

fn taskd(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let client = cluster.client();
    let output = process::output(&mut client.command(&client.addresses, args), RUN_WITHIN)?;
    cluster.interrupt.check()?;
    ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
    Ok(output.stdout)
}

fn fan_out(size: u32) -> String {
    format!("each = {{ kind = \"noop\", for_each = {:?} }}\n", Vec::from_iter(0..size))
}

fn chain(size: u32) -> String {
    graph(size, |step| step.checked_sub(1).into_iter().collect())
}

/// Defines layers of ten steps, each of which depends on two steps of the previous layer.
fn layers(size: u32) -> String {
    graph(size, |step| step.checked_sub(10).map_or(Vec::new(), |above| vec![above, above ^ 1]))
}

fn graph(size: u32, dependencies: fn(u32) -> Vec<u32>) -> String {
    let line = |step| {
        let after: Vec<String> = dependencies(step).iter().map(|other| format!("s{other}")).collect();
        format!("s{step} = {{ kind = \"noop\", after = {after:?} }}\n")
    };
    (0..size).map(line).collect()
}
