//! Metrics: the rules, the dashboard and the docs name what a node exports, and Prometheus understands all of it.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::process;

use super::Outcome;
use crate::workspace::Workspace;
use crate::{install, shell};

const RULES: &str = "etc/prometheus/taskd.rules.yml";
const TESTS: &str = "etc/prometheus/taskd.rules.test.yml";
const DASHBOARD: &str = "etc/grafana/taskd.json";
const DOCS: &str = "docs/operations.md";

/// Start of every metric's name.
const PREFIX: &str = "taskd_";

/// Upper bound on a node's start, work and stop.
const NODE_WITHIN: Duration = Duration::from_secs(120);

pub(super) fn check(workspace: &Workspace) -> Result<Outcome> {
    let read = |path: &str| {
        fs::read_to_string(workspace.root.join(path)).with_context(|| format!("failed to read {path}"))
    };
    let text = of_a_node(workspace)?;
    let (rules, dashboard, docs) = (read(RULES)?, read(DASHBOARD)?, read(DOCS)?);
    let files = [(RULES, &*rules), (TESTS, &read(TESTS)?), (DASHBOARD, &dashboard), (DOCS, &docs)];
    let mut problems = unknown(&text, &files);
    problems.extend(undocumented(&text, &docs));
    problems.extend(without_runbook(&rules, &docs));
    if !problems.is_empty() {
        bail!("the metrics differ from what is written of them:\n  {}", problems.join("\n  "));
    }
    let promtool = match install::promtool(workspace) {
        Ok(promtool) => promtool,
        Err(error) if shell::require_all() => return Err(error),
        Err(error) => return Ok(Outcome::Skipped(format!("promtool is missing: {error:#}"))),
    };
    process::run(Command::new(&promtool).args(["check", "metrics"]), &text)?;
    process::run(Command::new(&promtool).args(["test", "rules", TESTS]).current_dir(&workspace.root), "")?;
    Ok(Outcome::Passed)
}

/// Starts a node that leads itself, and returns its metrics.
fn of_a_node(workspace: &Workspace) -> Result<String> {
    let example = ["--quiet", "--package", "xtask", "--example", "metrics"];
    shell::run("cargo build --example metrics", workspace.cargo(&["build"]).args(example))?;
    let dir = workspace.target.join("metrics-of-a-node");
    // What an interrupted run has left would be another node's.
    let _ = removal::remove(&dir);
    let mut node = workspace.cargo(&["run"]);
    let output = process::output(node.args(example).arg("--").arg(&dir), NODE_WITHIN)?;
    let _ = removal::remove(&dir);
    if !output.status.success() {
        bail!("a node did not tell its metrics: {}", output.stderr.trim());
    }
    Ok(output.stdout)
}

/// Returns the exported metrics, each with its type.
fn exported(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
}

/// Returns all words of a text that look like the name of a metric.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(PREFIX)).collect()
}

/// Names what the files call a metric, and no node exports.
fn unknown(text: &str, files: &[(&str, &str)]) -> Vec<String> {
    let mut known = BTreeSet::new();
    for (name, kind) in exported(text) {
        let suffixes: &[&str] = if kind == "histogram" { &["", "_bucket", "_sum", "_count"] } else { &[""] };
        known.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
    }
    let of_file = |(file, content): &(&str, &str)| {
        let unknown = named(content).into_iter().filter(|name| !known.contains(*name));
        unknown.map(|name| format!("{file} names {name}, which no node exports")).collect::<Vec<_>>()
    };
    files.iter().flat_map(of_file).collect()
}

/// Names the exported metrics that the docs do not explain.
fn undocumented(text: &str, docs: &str) -> Vec<String> {
    let missing = exported(text).filter(|(name, _)| !docs.contains(&format!("`{name}`")));
    missing.map(|(name, _)| format!("{DOCS} does not explain {name}")).collect()
}

/// Names the alerts that have no section in the docs.
fn without_runbook(rules: &str, docs: &str) -> Vec<String> {
    let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let missing = alerts.filter(|alert| {
        let anchor = format!("runbook: {DOCS}#{}", alert.to_lowercase());
        !docs.lines().any(|line| line == format!("### {alert}")) || !rules.contains(&anchor)
    });
    missing
        .map(|alert| format!("{alert} has no section in {DOCS}, or does not name it as its runbook"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_is_named() {
        let text =
            "# HELP taskd_leader x\n# TYPE taskd_leader gauge\ntaskd_leader 1\n# TYPE taskd_wait histogram\n";
        let rules = "- alert: Lost\n  expr: rate(taskd_wait_bucket[5m]) > taskd_lead\n  runbook: docs/operations.md#lost\n";
        let docs = "`taskd_leader`\n### Found\n";
        assert_eq!(
            unknown(text, &[("r", rules), ("d", docs)]),
            ["r names taskd_lead, which no node exports"]
        );
        assert_eq!(undocumented(text, docs), ["docs/operations.md does not explain taskd_wait"]);
        assert_eq!(without_runbook(rules, docs).len(), 1);
        assert!(without_runbook(rules, "### Lost").is_empty());
    }
}
