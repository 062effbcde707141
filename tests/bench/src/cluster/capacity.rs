//! The leader's memory and the log's size for each waiting worker task.
//!
//! Each measurement starts one node and a keeper in a separate process, whose copy of the log is therefore not counted.

use std::hash::{BuildHasher as _, RandomState};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use harness::cluster::{Choice, Cluster, Kind, Node};
use harness::{Interrupt, free_ports, http, usage};
use serde_json::Value;
use tooling::local::Plan;
use tooling::workspace::{Profile, Workspace};

use super::requests::status;
use crate::table::{self, Bound, Goal};

/// The name of each kind of task, and the length of its second argument. The first one is a number.
const SHAPES: [(&str, usize); 2] = [("Two small arguments", 8), ("1 KiB of arguments", 1_024)];
/// The size of the SDKs' batches.
pub(super) const BATCH_TASKS: usize = 1_000;
const FAIRNESS_KEYS: u32 = 100;
/// The default of `tasks.queue_tasks_max`.
const QUEUE_TASKS_MAX: f64 = 1e6;
/// Memory has settled when it changes by less than 1% in this time.
const SETTLED_FOR: Duration = Duration::from_secs(2);
const SETTLE_CHECKS_MAX: u32 = 30;

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Number of waiting tasks
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1_000..=150_000))]
    tasks: u32,
    /// Number of rounds, each on new servers
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measure this binary instead of building one
    #[arg(long, env = "TASKD_BIN", value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Also measure this binary, and compare the two; the goal is half the memory of release 0.3.0
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

/// The figures of one measurement, in bytes per task except for the capacity.
#[derive(Debug)]
struct Cost {
    memory: f64,
    peak: f64,
    log: f64,
    /// The number of tasks that fit at default settings.
    capacity: f64,
}

/// One shape on one binary, with a cost for each round.
#[derive(Debug)]
struct Series {
    name: String,
    program: PathBuf,
    text_bytes: usize,
    costs: Vec<Cost>,
}

impl Series {
    fn values(&self, figure: fn(&Cost) -> f64) -> Vec<f64> {
        self.costs.iter().map(figure).collect()
    }
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let ours = options.taskd.clone().map_or_else(|| workspace.build_taskd(Profile::Release), Ok)?;
    let baseline = options.baseline.clone().map(|program| (program, ", baseline"));
    let mut all = Vec::new();
    for (program, suffix) in [(ours, "")].into_iter().chain(baseline) {
        all.extend(SHAPES.map(|(shape, text_bytes)| Series {
            name: format!("{shape}{suffix}"),
            program: program.clone(),
            text_bytes,
            costs: Vec::new(),
        }));
    }
    for round in 1..=options.rounds {
        println!("round {round} of {}", options.rounds);
        for series in &mut all {
            let mut cluster = plan(series)?.start(workspace, &interrupt)?;
            let cost = measure(&cluster, series.text_bytes, options.tasks)?;
            cluster.stop()?;
            println!("  {}: {:.0} bytes of memory per task", series.name, cost.memory);
            series.costs.push(cost);
        }
    }
    println!(
        "\n{} waiting tasks with retries and one of {FAIRNESS_KEYS} fairness keys\n\n{}",
        options.tasks,
        render(&all)
    );
    Ok(())
}

fn plan(series: &Series) -> Result<Plan> {
    Ok(Plan {
        nodes: 1,
        // The range includes the HTTP port.
        base_port: free_ports(Ipv4Addr::LOCALHOST, 100)?,
        coordination: Choice::Own(Kind::Keeper),
        profile: Profile::Release,
        program: Some(series.program.clone()),
        slots: 1,
        log_bytes_budget: None,
        is_encrypted: false,
    })
}

fn measure(cluster: &Cluster, text_bytes: usize, tasks: u32) -> Result<Cost> {
    let node = &cluster.nodes[0];
    let pid = node.process.pid()?;
    let (before_mib, before) = (settled_mib(pid, &cluster.interrupt)?, status(node)?);
    for numbers in Vec::from_iter(0..tasks).chunks(BATCH_TASKS) {
        cluster.interrupt.check()?;
        submit(node, numbers, text_bytes)?;
    }
    let (after_mib, after) = (settled_mib(pid, &cluster.interrupt)?, status(node)?);
    ensure!(after["tasks"]["queued"] == tasks, "expected {tasks} queued tasks, but found {}", after["tasks"]);
    let growth = |mib: f64| (mib - before_mib) * 1_048_576.0 / f64::from(tasks);
    let bytes = |status: &Value, name: &str| status["log"][name].as_f64().context("the status has no log");
    let log = (bytes(&after, "live_bytes")? - bytes(&before, "live_bytes")?) / f64::from(tasks);
    Ok(Cost {
        memory: growth(after_mib),
        peak: growth(usage::memory_mib(pid, "VmHWM")?),
        log,
        capacity: QUEUE_TASKS_MAX.min(bytes(&after, "budget_bytes")? / log),
    })
}

/// Submits the documents that the SDKs send. Each task has a random ID and its own arguments.
pub(super) fn submit(node: &Node, numbers: &[u32], text_bytes: usize) -> Result<()> {
    let random = RandomState::new();
    let documents = numbers.iter().map(|number| {
        let id = format!("{:016x}{:016x}", random.hash_one((number, 0)), random.hash_one((number, 1)));
        let text = &id.repeat(text_bytes.div_ceil(id.len()))[..text_bytes];
        let (payload, key) = (format!(r#"{{\"args\":[{number},\"{text}\"]}}"#), number % FAIRNESS_KEYS);
        format!(
            r#"{{"id":"{id}","kind":"shop.charge","worker":true,"payload":"{payload}","retries":5,"fair":"tenant-{key}"}}"#
        )
    });
    let body = format!(r#"{{"tasks":[{}]}}"#, Vec::from_iter(documents).join(","));
    http::post(node.http(), "/v1/tasks", &body).map(drop)
}

/// Waits until the resident memory of a process has settled, and returns it.
fn settled_mib(pid: i32, interrupt: &Interrupt) -> Result<f64> {
    let mut mib = usage::memory_mib(pid, "VmRSS")?;
    for _ in 0..SETTLE_CHECKS_MAX {
        interrupt.sleep(SETTLED_FOR)?;
        let previous = std::mem::replace(&mut mib, usage::memory_mib(pid, "VmRSS")?);
        if (mib - previous).abs() < previous / 100.0 {
            return Ok(mib);
        }
    }
    bail!("the leader's memory did not settle within {:?}", SETTLED_FOR * SETTLE_CHECKS_MAX)
}

fn render(all: &[Series]) -> String {
    let head =
        ["Task", "Leader memory (bytes)", "At the peak", "Log (bytes)", "Capacity at default settings"];
    let figures: [fn(&Cost) -> f64; 4] = [|it| it.memory, |it| it.peak, |it| it.log, |it| it.capacity];
    let rows = all.iter().map(|series| {
        let cells = figures.map(|figure| table::spread(&series.values(figure), 0));
        [series.name.clone()].into_iter().chain(cells).collect()
    });
    let (ours, baseline) = all.split_at(SHAPES.len());
    let goals = Vec::from_iter(ours.iter().zip(baseline).map(|(ours, baseline)| {
        let [these, others] = [ours, baseline].map(|series| series.values(|it| it.memory));
        Goal::new(format!("{}: memory ÷ the baseline's", ours.name), &these, &others, Bound::AtMost(0.5))
    }));
    let figures = table::markdown(&head, rows);
    if goals.is_empty() { figures } else { format!("{figures}\n{}", table::goals(&goals)) }
}
