//! Dashboards and alerts written for a release find their metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::release::Release;
use super::stored::Stored;
use crate::http::ask_with;
use crate::support::free_addresses;
use crate::support::node::TASKD;

/// The type and the label names of each metric.
pub(crate) type Metrics = BTreeMap<String, (String, BTreeSet<String>)>;

/// Returns the metrics of a node that runs `program` on the release's data, after it has run a scheduled task.
pub(crate) async fn exported(release: &Release, program: &Path) -> Metrics {
    let mut stored = Stored::unpack(release, program);
    let address = free_addresses(1).remove(0);
    stored.cluster.nodes[0].environment.insert("TASKD_HTTP__LISTEN".to_owned(), address.clone());
    stored.start(release, true).await;
    let task = stored.cluster.cli(&["schedule", "trigger", "nightly"]).await.stdout;
    stored.cluster.reaches(task.trim(), &["succeeded"]).await;
    let text = ask_with(&address, "GET /metrics", &[], "").await.body;

    let (mut metrics, mut current) = (Metrics::new(), "");
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            metrics.insert(name.to_owned(), (kind.to_owned(), BTreeSet::new()));
            current = name;
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let names = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0.to_owned()));
            metrics.get_mut(current).unwrap().1.extend(names);
        }
    }
    assert!(metrics.contains_key("taskd_leader"), "{text}");
    metrics
}

/// Writes one line for each metric: its name, its type and its labels.
pub(crate) fn render(metrics: &Metrics) -> String {
    let line = |(name, (kind, labels)): (&String, &(String, BTreeSet<String>))| {
        labels.iter().fold(format!("{name} {kind}"), |line, label| format!("{line} {label}")) + "\n"
    };
    metrics.iter().map(line).collect()
}

#[tokio::test]
async fn no_metric_or_label_is_gone() {
    for release in Release::since_second() {
        let now = exported(&release, Path::new(TASKD)).await;
        let mut broken = Vec::new();
        for line in release.read("metrics.txt").lines() {
            let words: Vec<_> = line.split(' ').collect();
            match now.get(words[0]) {
                Some((kind, labels))
                    if kind == words[1] && words[2..].iter().all(|it| labels.contains(*it)) => {}
                found => broken.push(format!("the metric `{line}` is now {found:?}")),
            }
        }
        release.keeps_working(&broken);
    }
}
