//! Checks that memory and disk use level off, and that no bounded table stays full.

use anyhow::{Context, Result, ensure};
use harness::{http, usage};

use super::site::{Site, WITHIN};
use crate::files::{MIB, children, size_mib};

/// The permitted growth between two equal phases, in addition to each resource's slack.
const GROWTH_MAX: f64 = 1.25;
/// The memory of a node without work, however much it has processed.
const RESTING_MIB_MAX: f64 = 250.0;

const ENTRIES: &str = "taskd_table_entries{";
const LIMIT: &str = "taskd_table_limit{";

#[derive(Debug)]
struct Figure {
    name: &'static str,
    value: f64,
    /// The variation that does not depend on the load, for example through compaction and log rotation.
    slack: f64,
}

/// The resource use at one time. Leadership moves, so each figure is the maximum of all nodes.
#[derive(Debug)]
pub(super) struct Usage(Vec<Figure>);

impl Figure {
    fn limit(&self) -> f64 {
        self.value * GROWTH_MAX + self.slack
    }
}

impl Usage {
    pub(super) fn measure(site: &Site) -> Result<Self> {
        let dir = site.cluster.dir();
        let disk = |part: &str| {
            let sizes = site.cluster.nodes.iter().map(|node| size_mib(&node.data_dir.join(part)));
            sizes.fold(size_mib(&dir.join(part)), f64::max)
        };
        let descriptors = maximum(site, |pid| Ok(children(format!("/proc/{pid}/fd").as_ref()).len() as f64))?;
        let status = site.call("GET", "/v1/status", "")?;
        let log = status["log"]["live_bytes"].as_f64().context("the status has no log")? / MIB;
        let unit = site.limits.task_bytes as f64 / MIB;
        let figures = [
            ("memory (MiB)", memory_mib(site)?, 32.0 + unit),
            ("descriptors", descriptors, 20.0),
            ("task log (MiB)", log, 0.25),
            ("keeper's files (MiB)", disk("keeper"), 16.0 + 6.0 * unit),
            ("output and workspaces (MiB)", disk("runner"), 2.0),
            ("archive (MiB)", disk("archive"), 2.0),
            ("archive index (MiB)", disk("archive-index"), 8.0 + unit),
        ];
        Ok(Self(figures.map(|(name, value, slack)| Figure { name, value, slack }).into()))
    }

    /// Checks that the use in a second such `phase` settles near this one, and returns the rows of a table.
    pub(super) fn check_level(&self, phase: &str, site: &Site) -> Result<Vec<Vec<String>>> {
        let mut second = Vec::new();
        site.expect(&format!("the growth {phase}"), || {
            second = Self::measure(site)?.0;
            for (first, Figure { name, value, .. }) in self.0.iter().zip(&second) {
                ensure!(*value <= first.limit(), "{name} rose from {:.1} to {value:.1}", first.value);
            }
            Ok(())
        })?;
        let row = |(first, second): (&Figure, Figure)| {
            let mut row = vec![format!("{:?}: {} {phase}", site.layout, first.name)];
            row.extend([first.value, second.value, first.limit()].map(|value| format!("{value:.1}")));
            row
        };
        Ok(self.0.iter().zip(second).map(row).collect())
    }
}

fn maximum(site: &Site, figure: impl Fn(i32) -> Result<f64>) -> Result<f64> {
    site.cluster.nodes.iter().try_fold(0.0, |max, node| Ok(figure(node.process.pid()?)?.max(max)))
}

fn memory_mib(site: &Site) -> Result<f64> {
    maximum(site, |pid| usage::memory_mib(pid, "RssAnon"))
}

/// Checks the health, the memory and the bounded tables of a site whose last peak has expired.
pub(super) fn check_at_rest(site: &Site) -> Result<()> {
    site.expect("the health and the memory at rest", || {
        let status = site.get("/v1/status")?;
        ensure!(status["health"] == "healthy", "{}", status["summary"]);
        let mib = memory_mib(site)?;
        ensure!(mib <= RESTING_MIB_MAX, "a node uses {mib:.0} MiB");
        Ok(())
    })?;
    let scrape = |node: &str| site.retry(WITHIN, || http::get(node, "/metrics"));
    if !scrape(site.http())?.contains(ENTRIES) {
        site.report("the metrics list no bounded tables");
        return Ok(());
    }
    site.expect("the bounded tables", || {
        site.cluster
            .nodes
            .iter()
            .try_for_each(|node| check_tables(&scrape(node.http())?).context(node.id.clone()))
    })
}

/// Fails if a bounded table in the metrics is full. The tables of retention evict, so they may be.
fn check_tables(metrics: &str) -> Result<()> {
    let series = |prefix| metrics.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once("} "));
    for (table, entries) in series(ENTRIES).filter(|(table, _)| !table.contains("retained_")) {
        let limit = series(LIMIT).find(|(other, _)| *other == table);
        let (_, limit) = limit.with_context(|| format!("{table} has no limit"))?;
        ensure!(entries.parse::<f64>()? < limit.parse()?, "{table} is full, with {entries} entries");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_compared_with_its_own_limit() {
        let check =
            |entries| check_tables(&format!("{ENTRIES}b}} {entries}\n{LIMIT}a}} 99\n{LIMIT}b}} 10\n"));
        check(9).unwrap();
        assert_eq!(check(10).unwrap_err().to_string(), "b is full, with 10 entries");
    }
}
