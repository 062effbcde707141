//! The figures of the contenders, their ratios, and taskd's goals.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use harness::stats;

use super::contender::{Contender, Group, Store};
use super::tools::Tools;
use crate::table::{self, Bound, Goal};

/// The number of writes from which the disk's latency is determined.
const PROBES: usize = 200;

/// The figures of one contender in one group, with a value for each round.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) group: Group,
    pub(super) contender: Contender,
    pub(super) per_s: Vec<f64>,
    pub(super) cpu_us: Vec<f64>,
    pub(super) p50_ms: Vec<f64>,
    pub(super) p99_ms: Vec<f64>,
    /// The number of cores in use while latency is measured.
    pub(super) cores: Vec<f64>,
}

impl Row {
    pub(super) fn new(group: Group, contender: Contender) -> Self {
        let [per_s, cpu_us, p50_ms, p99_ms, cores] = Default::default();
        Self { group, contender, per_s, cpu_us, p50_ms, p99_ms, cores }
    }

    fn is_peer(&self) -> bool {
        !matches!(self.contender.store(), Store::Taskd(_))
    }
}

#[derive(Clone, Copy, Debug)]
enum Figure {
    Rate,
    P99,
}

impl Figure {
    fn name(self) -> &'static str {
        match self {
            Self::Rate => "Tasks/s",
            Self::P99 => "p99",
        }
    }

    fn of(self, row: &Row) -> &[f64] {
        match self {
            Self::Rate => &row.per_s,
            Self::P99 => &row.p99_ms,
        }
    }

    /// Returns the best of the rows that have this figure.
    fn best<'a>(self, rows: impl Iterator<Item = &'a Row>) -> Option<&'a Row> {
        let score = |row: &Row| self.score(self.of(row));
        rows.filter(|row| !self.of(row).is_empty()).max_by(|a, b| score(a).total_cmp(&score(b)))
    }

    /// Converts values or ratios to a score, of which more is better.
    fn score(self, values: &[f64]) -> f64 {
        let median = stats::median(values).unwrap_or(f64::NAN);
        match self {
            Self::Rate => median,
            Self::P99 => median.recip(),
        }
    }
}

pub(super) fn render(rows: &[Row], nodes: u16, concurrency_default: Option<&str>) -> String {
    let mut sections = Vec::new();
    for rows in rows.chunk_by(|a, b| a.group == b.group) {
        sections.push(format!("{}:\n\n{}", rows[0].group.title(nodes), figures(rows)));
        sections.extend(concurrency_default.filter(|_| rows[0].group == Group::Defaults).map(defaults));
    }
    sections.extend([comparisons(rows), table::goals(&goals(rows))]);
    sections.join("\n")
}

fn figures(rows: &[Row]) -> String {
    let head = [
        "System",
        "Durability",
        "Tasks/s",
        "CPU time per task (µs)",
        "Submit to start, p50 (ms)",
        "p99 (ms)",
        "Cores in use during arrivals",
    ];
    let cells = rows.iter().map(|row| {
        vec![
            row.contender.name().to_owned(),
            row.contender.store().durability().to_owned(),
            table::spread(&row.per_s, 0),
            table::spread(&row.cpu_us, 0),
            table::spread(&row.p50_ms, 2),
            table::spread(&row.p99_ms, 2),
            table::spread(&row.cores, 2),
        ]
    });
    table::markdown(&head, cells)
}

/// Describes the default settings. Those of the peers belong to the versions in `package.json`.
fn defaults(concurrency: &str) -> String {
    format!(
        "- taskd: concurrency {concurrency}; `taskd serve --embedded --open`, which syncs every commit and archives every \
         finished task. No system authenticates its clients.\n\
         - BullMQ: concurrency 1; retains every finished job. Redis has no append-only file, so a crash loses the jobs since the \
         last snapshot.\n\
         - graphile-worker: concurrency 1, 10 connections, no batching; retains no finished job. PostgreSQL syncs every commit. \
         Only the log line for each job is turned off.\n"
    )
}

/// Compares every configuration of taskd with the best peers.
fn comparisons(rows: &[Row]) -> String {
    let head = ["taskd", "Tasks/s ÷ the best peer", "p99 ÷ the best peer with fsync", "p99 ÷ the best peer"];
    let cells = rows.iter().filter(|row| !row.is_peer()).map(|ours| {
        let peers = || {
            let class = |row: &Row| (row.contender.language(), row.contender.has_defaults());
            rows.iter().filter(move |row| row.is_peer() && class(row) == class(ours))
        };
        vec![
            ours.contender.name().to_owned(),
            compare(Figure::Rate, ours, peers().filter(|row| row.group == ours.group)),
            compare(Figure::P99, ours, peers().filter(|row| row.contender.store().is_durable())),
            compare(Figure::P99, ours, peers()),
        ]
    });
    table::markdown(&head, cells)
}

/// Formats the ratio to the best of these peers, or `-` if none has the figure.
fn compare<'a>(figure: Figure, ours: &Row, peers: impl Iterator<Item = &'a Row>) -> String {
    let Some(best) = figure.best(peers) else { return "-".to_owned() };
    let ratios = table::ratios(figure.of(ours), figure.of(best));
    let outcome = if figure.score(&ratios) > 1.0 { "ahead of" } else { "**behind**" };
    format!("{}, {outcome} {}", table::spread(&ratios, 2), best.contender.name())
}

/// Returns the goals for which both contenders took turns.
fn goals(rows: &[Row]) -> Vec<Goal> {
    let mut goals = vec![
        (Figure::Rate, Contender::WorkerEmbedded, Contender::Graphile, Bound::AtLeast(1.5)),
        (Figure::Rate, Contender::WorkerZookeeper, Contender::Graphile, Bound::AtLeast(1.0)),
        (Figure::P99, Contender::WorkerEmbedded, Contender::BullmqFsync, Bound::AtMost(1.0)),
    ];
    let replicated = rows.iter().filter(|row| row.contender.store() == Store::PostgresQuorum);
    if let Some(best) = Figure::Rate.best(replicated) {
        goals.push((Figure::Rate, Contender::WorkerEnsemble, best.contender, Bound::AtLeast(1.25)));
    }
    for (figure, bound) in [(Figure::Rate, Bound::AtLeast(1.3)), (Figure::P99, Bound::Below(1.0))] {
        let peers = rows.iter().filter(|row| row.is_peer() && row.group == Group::RustOneNode);
        goals.extend(figure.best(peers).map(|best| (figure, Contender::RustEmbedded, best.contender, bound)));
    }
    let measured = goals.into_iter().filter_map(|(figure, ours, theirs, bound)| {
        let find =
            |contender| rows.iter().find(|row| row.contender == contender && row.group == ours.group());
        let what = format!("{}: {} ÷ {}", figure.name(), ours.name(), theirs.name());
        Some(Goal::new(what, figure.of(find(ours)?), figure.of(find(theirs)?), bound))
    });
    measured.collect()
}

/// Describes the machine and the versions of the peers.
pub(super) fn machine(tools: &Tools) -> Result<String> {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("an unknown CPU", |(_, model)| model);
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().unwrap_or_default();
    let sync_ms = sync_ms(&tools.run.join("probe")).context("failed to measure the disk")?;
    let versions = tools.versions.join(", ");
    Ok(format!("{cores} cores of {model}, initial load {load}, fdatasync p50 {sync_ms:.2} ms\n{versions}"))
}

/// Returns the median time of a small durable write.
fn sync_ms(path: &Path) -> std::io::Result<f64> {
    let mut file = File::create(path)?;
    let mut took = Vec::with_capacity(PROBES);
    for _ in 0..PROBES {
        let start = Instant::now();
        file.write_all(&[b'.'; 100])?;
        file.sync_data()?;
        took.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(stats::median(&took).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Row> {
        let row = |contender: Contender, per_s, p99_ms| Row {
            per_s: vec![per_s],
            p99_ms: vec![p99_ms],
            ..Row::new(contender.group(), contender)
        };
        vec![
            row(Contender::WorkerEmbedded, 16_000.0, 6.0),
            row(Contender::BullmqMemory, 5_000.0, 2.0),
            row(Contender::BullmqFsync, 4_000.0, 8.0),
            row(Contender::Graphile, 10_000.0, 12.0),
            row(Contender::WorkerDefaults, 2_000.0, 5.0),
            row(Contender::BullmqDefaults, 4_000.0, 1.0),
            row(Contender::WorkerZookeeper, 7_200.0, 16.0),
            Row { per_s: vec![8_000.0], ..Row::new(Group::Cluster, Contender::Graphile) },
            row(Contender::RustEmbedded, 30_000.0, 5.0),
            row(Contender::ApalisRedis, 12_000.0, 4.0),
            row(Contender::GraphileRust, 15_000.0, 10.0),
        ]
    }

    fn assert_rows_end_with(table: &str, endings: &[&str]) {
        assert_eq!(table.lines().count(), 2 + endings.len(), "{table}");
        assert!(table.lines().skip(2).zip(endings).all(|(line, ending)| line.ends_with(ending)), "{table}");
    }

    #[test]
    fn a_goal_uses_the_peer_of_the_same_group() {
        let endings = [
            "one node ÷ graphile-worker | 1.60 | At least 1.5, met |",
            "ZooKeeper ÷ graphile-worker | 0.90 | At least 1, **missed** |",
            "one node ÷ BullMQ with fsync | 0.75 | At most 1, met |",
            "one node ÷ graphile_worker (Rust) | 2.00 | At least 1.3, met |",
            "one node ÷ apalis on Redis | 1.25 | Below 1, **missed** |",
        ];
        assert_rows_end_with(&table::goals(&goals(&rows())), &endings);
        assert!(goals(&rows()[..2]).is_empty());
    }

    #[test]
    fn the_ensemble_is_compared_with_the_faster_replicated_peer() {
        let row = |contender, per_s| Row { per_s: vec![per_s], ..Row::new(Group::Ensemble, contender) };
        let rows = [
            row(Contender::WorkerEnsemble, 6_000.0),
            row(Contender::GraphileQuorum, 3_000.0),
            row(Contender::GraphileQuorum24, 5_000.0),
            row(Contender::Graphile, 8_000.0),
        ];
        let ending = "concurrency 24 | 1.20 | At least 1.25, **missed** |";
        assert_rows_end_with(&table::goals(&goals(&rows)), &[ending]);
    }

    #[test]
    fn wins_and_losses_name_the_best_peer_with_comparable_settings() {
        let endings = [
            "| 1.60, ahead of graphile-worker | 0.75, ahead of BullMQ with fsync | 3.00, **behind** BullMQ in memory |",
            "| 0.50, **behind** BullMQ with defaults | - | 5.00, **behind** BullMQ with defaults |",
            "| 0.90, **behind** graphile-worker | 2.00, **behind** BullMQ with fsync | 8.00, **behind** BullMQ in memory |",
            "| 2.00, ahead of graphile_worker (Rust) | 1.25, **behind** apalis on Redis \
             | 1.25, **behind** apalis on Redis |",
        ];
        assert_rows_end_with(&comparisons(&rows()), &endings);
    }
}
