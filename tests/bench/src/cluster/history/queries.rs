//! The response times, memory and index of a node with a small archive and of one with a large archive.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::cluster::Cluster;
use harness::{http, stats, usage};
use serde_json::Value;

use super::generate::{self, History, JOBS, Mix, WORD_RECORDS, WORDS};
use super::{Comparison, Target, WITHIN, use_archive};
use crate::cluster::requests::{has_archived, status};

const TIME_RATIO_MAX: f64 = 2.0;
/// The allowance for caches of a fixed size, which the smaller archive may not fill.
const MEMORY_RATIO_MAX: f64 = 1.25;
/// The number of requests of each kind in a round.
const REQUESTS: u64 = 40;
const PAGE_TASKS: usize = 50;

#[derive(Clone, Copy, Debug)]
enum Query {
    Lookup,
    Job,
    Name,
    State,
    Time,
}

const QUERIES: [(Query, &str); 5] = [
    (Query::Lookup, "lookup by ID (ms)"),
    (Query::Job, "first page by job (ms)"),
    (Query::Name, "first page by a rare part of a name (ms)"),
    (Query::State, "first page by state (ms)"),
    (Query::Time, "first page by time (ms)"),
];

pub(super) fn measure(mut clusters: [Cluster; 2], sizes: [u64; 2], rounds: u32) -> Result<Vec<Comparison>> {
    let (mut histories, mut rate, mut file_bytes) = (Vec::new(), [0.0; 2], [0.0; 2]);
    for (side, (cluster, records)) in clusters.iter_mut().zip(sizes).enumerate() {
        let (archive, begun) = (use_archive(cluster, "1s")?, Instant::now());
        histories.push(generate::fill(cluster, &archive, records, Mix::Named)?);
        println!("generated {records} records in {}", stats::human(begun.elapsed()));
        file_bytes[side] = size(&archive)? as f64 / records as f64;
        let took = rebuild(cluster, records)?;
        println!("indexed them in {}", stats::human(took));
        rate[side] = records as f64 / took.as_secs_f64();
    }
    let mut comparisons = Vec::new();
    let mut random = (1 << 40..).map(generate::scramble);
    for (query, what) in QUERIES {
        let mut values = Vec::new();
        for _ in 0..rounds {
            let mut times = [Vec::new(), Vec::new()];
            for (side, random) in (0..2).cycle().take(2 * REQUESTS as usize).zip(&mut random) {
                clusters[side].interrupt.check()?;
                let took = request(clusters[side].nodes[0].http(), histories[side], query, random)?;
                times[side].push(took.as_secs_f64() * 1e3);
            }
            values.push(times.map(|times| stats::median(&times).unwrap_or_default()));
        }
        comparisons.push(Comparison { what, values, target: Target::AtMost(TIME_RATIO_MAX) });
    }
    let (mut resident, mut peak, mut index_bytes) = ([0.0; 2], [0.0; 2], [0.0; 2]);
    for (side, cluster) in clusters.iter_mut().enumerate() {
        let pid = cluster.nodes[0].process.pid()?;
        (resident[side], peak[side]) = (usage::memory_mib(pid, "VmRSS")?, usage::memory_mib(pid, "VmHWM")?);
        cluster.stop()?;
        index_bytes[side] =
            size(&cluster.nodes[0].data_dir.join("archive-index"))? as f64 / sizes[side] as f64;
    }
    let once = [
        ("resident memory (MiB)", resident, Target::AtMost(MEMORY_RATIO_MAX)),
        ("peak resident memory (MiB)", peak, Target::None),
        ("records indexed per second", rate, Target::None),
        ("index bytes per record", index_bytes, Target::None),
        ("file bytes per record", file_bytes, Target::None),
    ];
    comparisons.extend(once.map(|(what, value, target)| Comparison { what, values: vec![value], target }));
    Ok(comparisons)
}

/// Starts the node, and returns the time until it has indexed the archive.
pub(super) fn rebuild(cluster: &mut Cluster, records: u64) -> Result<Duration> {
    let (begun, interrupt) = (Instant::now(), cluster.interrupt.clone());
    cluster.nodes[0].start()?;
    cluster.nodes[0].wait_leader(Duration::from_secs(60), &interrupt)?;
    interrupt.poll("the index to be rebuilt", WITHIN, || {
        interrupt.sleep(Duration::from_millis(100))?;
        Ok(has_archived(&status(&cluster.nodes[0])?, records)?.then(|| begun.elapsed()))
    })
}

/// Returns the time of one query with random parameters, and checks its result.
fn request(node: &str, history: History, query: Query, random: u64) -> Result<Duration> {
    let mut took = Duration::ZERO;
    let mut get = |path: &str| -> Result<Value> {
        let begun = Instant::now();
        let body = http::get(node, path)?;
        took += begun.elapsed();
        Ok(serde_json::from_str(&body)?)
    };
    // A time in the later part of the history, so that a full page precedes it.
    let until_ms = history.finished_ms(history.records - random % (history.records * 4 / 10));
    let (filter, expected) = match query {
        Query::Lookup => {
            let id = generate::id(random % history.records);
            let task = get(&format!("/v1/tasks/{id}"))?;
            ensure!(task["id"] == *id && task["archived"] == true, "the lookup of {id} returned {task}");
            return Ok(took);
        }
        Query::Job => (format!("job=job-{}", random % JOBS), (history.records / 100 / JOBS / 2) as usize),
        Query::Name => (format!("name={}", generate::word(random % WORDS)), WORD_RECORDS as usize),
        Query::State => (format!("state=failed&ended_until_ms={until_ms}"), PAGE_TASKS),
        Query::Time => (format!("ended_until_ms={until_ms}"), PAGE_TASKS),
    };
    // A response can stop early. A page counts as complete only when it is full or the history has ended.
    let (mut found, mut cursor) = (0, String::new());
    while found < PAGE_TASKS {
        let page = get(&format!("/v1/tasks?history=true&{filter}&limit={}{cursor}", PAGE_TASKS - found))?;
        found += page["tasks"].as_array().context("a page has no tasks")?.len();
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    ensure!(found >= expected.min(PAGE_TASKS), "the list with {filter} has only {found} tasks");
    Ok(took)
}

/// Returns the total size of the files below a directory.
fn size(dir: &Path) -> Result<u64> {
    let entry_size = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry?;
        if entry.file_type()?.is_dir() { size(&entry.path()) } else { Ok(entry.metadata()?.len()) }
    };
    fs::read_dir(dir)?.map(entry_size).sum()
}
