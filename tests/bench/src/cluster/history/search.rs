//! The time of a search for an argument in a large backlog and in a large archive, and its effect on dispatching.
//!
//! Each search has one match, which is the last task that it examines.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::cluster::{Choice, Cluster, Kind};
use harness::{Interrupt, free_ports, http, stats};
use serde_json::{Value, json};
use tooling::local::Plan;
use tooling::shell;
use tooling::workspace::{Profile, Workspace};

use super::generate::{self, History, Mix};
use super::{queries, use_archive};
use crate::cluster::capacity;
use crate::table::{self, Bound, Goal};

/// The goals for the first page of the live and of the archived tasks, in seconds.
const SECONDS_MAX: [f64; 2] = [1.0, 5.0];
const LATENCY_RATIO_MAX: f64 = 1.2;
/// The length of the second argument of each live task.
const ARGUMENT_BYTES: usize = 8;
/// The pause between two tasks that measure the latency.
const PROBE_PAUSE: Duration = Duration::from_millis(5);
/// The argument of the oldest live task.
const NEEDLE: &str = "ada@example.com";

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Number of waiting worker tasks
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(100..=500_000))]
    tasks: u32,
    /// Number of archived worker tasks
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(100..=8_000_000))]
    records: u64,
    /// Number of archived tasks in the period that is searched
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    period_records: u64,
    /// Number of tasks in each measurement of the latency
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    probes: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measure this binary instead of building one
    #[arg(long, env = "TASKD_BIN", value_name = "FILE")]
    taskd: Option<PathBuf>,
}

/// The figures of one kind of search, with a value for each round.
#[derive(Debug, Default)]
struct Series {
    seconds: Vec<f64>,
    latency_ms: Vec<f64>,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    ensure!(options.period_records <= options.records, "--period-records must not exceed --records");
    let interrupt = Interrupt::install()?;
    let plan = Plan {
        nodes: 1,
        // The range includes the HTTP port.
        base_port: free_ports(Ipv4Addr::LOCALHOST, 100)?,
        coordination: Choice::Own(Kind::Keeper),
        profile: Profile::Release,
        program: options.taskd.clone(),
        slots: 4,
        log_bytes_budget: None,
        is_encrypted: false,
    };
    let mut cluster = plan.prepare(workspace, &interrupt)?;
    let history = fill(&mut cluster, options)?;
    let node = cluster.nodes[0].http();
    let (mut idle_ms, mut series) = (Vec::new(), <[Series; 2]>::default());
    for round in 0..options.rounds {
        println!("round {} of {}", round + 1, options.rounds);
        idle_ms.push(latency_ms(node, options.probes, &interrupt)?);
        let first = generate::scramble(round.into()) % (options.records - options.period_records + 1);
        let archived = format!(
            "search={}&history=true&ended_since_ms={}&ended_until_ms={}",
            generate::customer(first),
            history.finished_ms(first),
            history.finished_ms(first + options.period_records)
        );
        for (query, series) in [format!("search={NEEDLE}"), archived].iter().zip(&mut series) {
            series.seconds.push(search(node, query)?.as_secs_f64());
            series
                .latency_ms
                .push(while_searching(node, query, || latency_ms(node, options.probes, &interrupt))?);
        }
    }
    cluster.stop()?;
    println!("\n{}", render(options, &idle_ms, &series));
    Ok(())
}

/// Generates the archive, starts the node, and submits the backlog.
fn fill(cluster: &mut Cluster, options: &Options) -> Result<History> {
    let (archive, begun) = (use_archive(cluster, "1s")?, Instant::now());
    let history = generate::fill(cluster, &archive, options.records, Mix::Workers)?;
    println!("generated {} records in {}", options.records, stats::human(begun.elapsed()));
    println!("indexed them in {}", stats::human(queries::rebuild(cluster, options.records)?));
    let (node, begun) = (&cluster.nodes[0], Instant::now());
    let oldest = json!({ "kind": "shop.charge", "worker": true, "payload": { "args": [0, NEEDLE] } });
    http::post(node.http(), "/v1/tasks", &oldest.to_string())?;
    for numbers in Vec::from_iter(1..options.tasks).chunks(capacity::BATCH_TASKS) {
        cluster.interrupt.check()?;
        capacity::submit(node, numbers, ARGUMENT_BYTES)?;
    }
    println!("submitted {} tasks in {}", options.tasks, stats::human(begun.elapsed()));
    Ok(history)
}

/// Returns the time until a search is complete, and checks its result.
fn search(node: &str, query: &str) -> Result<Duration> {
    let (begun, mut found, mut cursor) = (Instant::now(), 0, String::new());
    loop {
        let page: Value =
            serde_json::from_str(&http::get(node, &format!("/v1/tasks?{query}&limit=50{cursor}"))?)?;
        ensure!(page["warnings"].is_null(), "the search with {query} has warnings: {}", page["warnings"]);
        found += page["tasks"].as_array().context("a page has no tasks")?.len();
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    ensure!(found == 1, "the search with {query} found {found} tasks instead of one");
    Ok(begun.elapsed())
}

/// Repeats a search without pauses while `measure` runs.
fn while_searching(node: &str, query: &str, measure: impl FnOnce() -> Result<f64>) -> Result<f64> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let searching = scope.spawn(|| -> Result<()> {
            while !is_done.load(Ordering::Relaxed) {
                search(node, query)?;
            }
            Ok(())
        });
        let measured = measure();
        is_done.store(true, Ordering::Relaxed);
        shell::join(searching).and(measured)
    })
}

/// Returns the median time from the submission of a no-op task until its result is known.
fn latency_ms(node: &str, probes: u32, interrupt: &Interrupt) -> Result<f64> {
    let post = |path: &str, body: Value| -> Result<Value> {
        Ok(serde_json::from_str(&http::post(node, path, &body.to_string())?)?)
    };
    let mut times = Vec::new();
    for _ in 0..probes {
        interrupt.sleep(PROBE_PAUSE)?;
        let begun = Instant::now();
        let task = post("/v1/tasks", json!({ "kind": "noop" }))?;
        let waited = post("/v1/tasks/wait", json!({ "ids": [task["id"]], "wait_ms": 8_000 }))?;
        times.push(begun.elapsed().as_secs_f64() * 1e3);
        ensure!(waited["tasks"][0]["state"] == "succeeded", "a task did not succeed in time: {waited}");
    }
    stats::median(&times).context("no latency was measured")
}

fn render(options: &Options, idle_ms: &[f64], series: &[Series; 2]) -> String {
    let names = [
        format!("{} live tasks", options.tasks),
        format!("{} of {} archived tasks", options.period_records, options.records),
    ];
    let mut rows = vec![vec!["None".to_owned(), String::new(), String::new(), table::spread(idle_ms, 2)]];
    let mut goals = Vec::new();
    for ((name, series), seconds_max) in names.into_iter().zip(series).zip(SECONDS_MAX) {
        let what = format!("Latency during a search of {name} ÷ without a search");
        goals.push(Goal::new(what, &series.latency_ms, idle_ms, Bound::AtMost(LATENCY_RATIO_MAX)));
        let is_met = stats::median(&series.seconds).is_some_and(|seconds| seconds <= seconds_max);
        let verdict = table::verdict(&format!("At most {seconds_max}"), is_met);
        rows.push(vec![
            name,
            table::spread(&series.seconds, 2),
            verdict,
            table::spread(&series.latency_ms, 2),
        ]);
    }
    let head = ["Search", "First page (s)", "Goal", "Latency of a task (ms)"];
    format!("{}\n{}", table::markdown(&head, rows), table::goals(&goals))
}
