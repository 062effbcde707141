//! The alert rules, the dashboard and the docs name the metrics that a node exports, and Prometheus accepts all of them.

use std::collections::BTreeSet;
use std::process::Command;

use harness::process;
use taskd::client::{Client, Schedule, Task};
use taskd::config::VipBackend;
use taskd::{Config, Node};

use crate::support::SOON;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const RULES: &str = "etc/prometheus/taskd.rules.yml";
const TESTS: &str = "etc/prometheus/taskd.rules.test.yml";
const DAYS_TESTS: &str = "etc/prometheus/taskd.rules.days.test.yml";
const DASHBOARD: &str = "etc/grafana/taskd.json";
const DOCS: &str = "docs/reference/metrics.md";
const LIMITS: &str = "docs/reference/limits.md";
const RUNBOOKS: &str = "docs/guides/monitoring.md";

/// The prefix of every metric's name.
const PREFIX: &str = "taskd_";

/// A service with an address that is reserved for documentation. The node uses the dry-run backend.
const VIPS: &str = "[service.iscsi]\nvips = [{ address = \"192.0.2.241/24\", interface = \"lo\" }]\n";

#[tokio::test]
async fn rules_dashboard_and_docs_match_the_exported_metrics() {
    let read = |path: &str| std::fs::read_to_string(format!("{ROOT}/{path}")).unwrap();
    let text = of_a_node().await;
    let [rules, dashboard, docs, runbooks] = [RULES, DASHBOARD, DOCS, RUNBOOKS].map(read);
    let files = [
        (RULES, &*rules),
        (TESTS, &read(TESTS)),
        (DAYS_TESTS, &read(DAYS_TESTS)),
        (DASHBOARD, &dashboard),
        (DOCS, &docs),
        (RUNBOOKS, &runbooks),
    ];
    let mut problems = unknown(&text, &files);
    problems.extend(undocumented(&text, &docs));
    problems.extend(without_runbook(&rules, &runbooks));
    assert!(problems.is_empty(), "{problems:#?}");

    let limits = read(LIMITS);
    let section = limits.split("\n#").find(|it| it.starts_with("## Monitored tables")).unwrap();
    let names = |text: &str, prefix: &str| -> BTreeSet<String> {
        let rows = text.lines().filter_map(|line| line.strip_prefix(prefix)?.split(['"', '`']).next());
        rows.map(str::to_owned).collect()
    };
    assert_eq!(names(&text, "taskd_table_limit{table=\""), names(section, "| `"));
    for (table, expected) in [("schedules", 1.0), ("retained_tasks", 1.0), ("unfinished_tasks", 0.0)] {
        let series = format!("taskd_table_entries{{table=\"{table}\"}} ");
        let entries = text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
        assert_eq!(entries, Some(expected), "{table}");
    }

    promtool(&["check", "metrics"], &text);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn the_alert_rules_pass_their_tests() {
    promtool(&["test", "rules", TESTS, DAYS_TESTS], "");
}

fn promtool(args: &[&str], input: &str) {
    let command = || Command::new(std::env::var_os("TASKD_PROMTOOL").unwrap_or("promtool".into()));
    if !process::succeeds(command().arg("--version")) {
        return harness::skip("promtool is not installed");
    }
    process::run(command().args(args).current_dir(ROOT), input).unwrap();
}

/// Returns the metrics of a leader that has a task, a schedule and a virtual IP.
async fn of_a_node() -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::embedded("n1".parse().unwrap());
    config.node.data_dir = dir.path().join("n1");
    config.node.listen = "127.0.0.1:0".parse().unwrap();
    config.node.socket = Some(std::path::PathBuf::new());
    config.coordination.embedded_listen = "127.0.0.1:0".parse().unwrap();
    config.vip.backend = VipBackend::DryRun;
    let mut node = Node::builder(config).start().await.unwrap();
    tokio::time::timeout(SOON, node.ready()).await.unwrap();
    let client = Client::connect(node.address().parse().unwrap()).await.unwrap();
    let noop = || Task::new("noop", &()).unwrap();
    client.submit(noop()).await.unwrap().wait().await.unwrap();
    client.put_schedule(Schedule::new("nightly".parse().unwrap(), "30 3 * * *", noop())).await.unwrap();
    client.config_apply(VIPS, None).await.unwrap();
    let text = node.metrics().await;
    client.close().await;
    node.stop().await;
    text
}

/// Returns the exported metrics, each with its type.
fn exported(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
}

/// Returns all tokens of a text that look like the name of a metric.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(PREFIX)).collect()
}

/// Lists the metrics that the files name but no node exports.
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
        let anchor = format!("runbook: {RUNBOOKS}#{}", alert.to_lowercase());
        !docs.lines().any(|line| line == format!("### {alert}")) || !rules.contains(&anchor)
    });
    missing
        .map(|alert| format!("{alert} has no section in {RUNBOOKS}, or does not name it as its runbook"))
        .collect()
}

#[test]
fn what_is_wrong_is_named() {
    let text =
        "# HELP taskd_leader x\n# TYPE taskd_leader gauge\ntaskd_leader 1\n# TYPE taskd_wait histogram\n";
    let rules = "- alert: Lost\n  expr: rate(taskd_wait_bucket[5m]) > taskd_lead\n  runbook: docs/guides/monitoring.md#lost\n";
    let docs = "`taskd_leader`\n### Found\n";
    assert_eq!(unknown(text, &[("r", rules), ("d", docs)]), ["r names taskd_lead, which no node exports"]);
    assert_eq!(undocumented(text, docs), ["docs/reference/metrics.md does not explain taskd_wait"]);
    assert_eq!(without_runbook(rules, docs).len(), 1);
    assert!(without_runbook(rules, "### Lost").is_empty());
}
