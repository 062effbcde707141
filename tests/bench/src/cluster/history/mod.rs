//! The cost of the archive: task throughput with and without it, and queries and memory at two sizes.

mod generate;
mod queries;
pub(crate) mod search;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use harness::cluster::Cluster;
use harness::{Interrupt, stats};
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};

use super::tasks::SLOTS;

/// The deadline of every wait, of which rebuilding the larger index is the longest.
const WITHIN: Duration = Duration::from_secs(1_800);

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Number of tasks in each round that measures throughput
    #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    tasks: u32,
    /// Number of records in the larger archive; the smaller one has a tenth of them
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(100_000..=8_000_000))]
    records: u64,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Run only this part
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Throughput,
    Queries,
}

/// One figure of two clusters, with a value for each round.
#[derive(Debug)]
struct Comparison {
    what: &'static str,
    values: Vec<[f64; 2]>,
    target: Target,
}

/// The target for the ratio of the second cluster's figure to the first one's.
#[derive(Clone, Copy, Debug)]
enum Target {
    None,
    AtLeast(f64),
    AtMost(f64),
}

impl Comparison {
    fn ratios(&self) -> Vec<f64> {
        self.values.iter().map(|[first, second]| second / first).collect()
    }

    fn is_met(&self) -> bool {
        let ratio = stats::median(&self.ratios()).unwrap_or(f64::NAN);
        match self.target {
            Target::None => true,
            Target::AtLeast(bound) => ratio >= bound,
            Target::AtMost(bound) => ratio <= bound,
        }
    }

    fn row(&self) -> Vec<String> {
        let show = |value: f64| format!("{value:.*}", if value < 100.0 { 2 } else { 0 });
        let side = |side: usize| stats::spread(&Vec::from_iter(self.values.iter().map(|it| it[side])), show);
        let verdict = if self.is_met() { "met" } else { "MISSED" };
        let target = match self.target {
            Target::None => String::new(),
            Target::AtLeast(bound) => format!("at least {bound}: {verdict}"),
            Target::AtMost(bound) => format!("at most {bound}: {verdict}"),
        };
        vec![self.what.to_owned(), side(0), side(1), stats::spread(&self.ratios(), show), target]
    }
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let plan =
        Plan { slots: SLOTS, program: options.taskd.clone(), ..options.cluster.plan(Profile::Release) };
    // The two clusters of a part run side by side and take turns, so that other load on the machine affects both.
    let prepare = |nodes: u16| -> Result<[Cluster; 2]> {
        let first = Plan { nodes, ..plan.clone() };
        let second = Plan { base_port: plan.base_port.saturating_add(nodes), ..first.clone() };
        Ok([first.prepare(workspace, &interrupt)?, second.prepare(workspace, &interrupt)?])
    };
    ensure!(
        matches!(plan.coordination, harness::cluster::Choice::Own(_)),
        "this benchmark needs a coordination service for each cluster: omit --zookeeper, or use --zookeeper debian"
    );
    let mut missed = Vec::new();
    let mut report = |sides: [String; 2], comparisons: Vec<Comparison>| {
        let [first, second] = sides;
        let mut rows = vec![vec![String::new(), first, second, "ratio".to_owned(), "target".to_owned()]];
        rows.extend(comparisons.iter().map(Comparison::row));
        println!("\n{}", stats::table(&rows));
        missed.extend(comparisons.iter().filter(|it| !it.is_met()).map(|it| it.what));
    };
    if options.only != Some(Part::Queries) {
        let comparisons = throughput::measure(prepare(plan.nodes)?, options.tasks, options.rounds)?;
        report(["without an archive", "with an archive"].map(str::to_owned), comparisons);
    }
    if options.only != Some(Part::Throughput) {
        let sizes = [options.records / 10, options.records];
        let comparisons = queries::measure(prepare(1)?, sizes, options.rounds)?;
        report(sizes.map(|size| format!("{size} records")), comparisons);
    }
    ensure!(missed.is_empty(), "missed targets: {}", missed.join("; "));
    println!("all targets are met");
    Ok(())
}

/// Makes all nodes archive to one directory, and returns it.
fn use_archive(cluster: &mut Cluster, flush_interval: &str) -> Result<PathBuf> {
    let dir = cluster.dir().join("archive");
    std::fs::create_dir(&dir)?;
    for node in &mut cluster.nodes {
        node.configure(|config| {
            config.set_quoted("archive.url", &dir);
            config.set_quoted("archive.flush_interval", flush_interval);
        })?;
    }
    Ok(dir)
}
