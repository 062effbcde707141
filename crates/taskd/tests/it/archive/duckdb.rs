//! The DuckDB query in the documentation, on the default archive of a real node.

use std::process::Command;

use harness::{process, until};
use serde_json::{Value, json};

use super::s3::python_packages;
use crate::support::{Cluster, SOON};

const PAGE: &str = include_str!("../../../../../docs/reference/archive-format.md");

/// Prints the rows of a query as JSON. Extensions are never downloaded.
const QUERY: &str = "import duckdb, json, sys
connection = duckdb.connect(config={'autoinstall_known_extensions': False, 'threads': 1})
print(json.dumps(connection.execute(sys.stdin.read()).fetchall()))";

/// Waits until a run has this state in the archive's files, and returns its duration.
async fn archived(cluster: &Cluster, id: &str, state: &str) -> u64 {
    let run = cluster.reaches(id, &[state]).await;
    until("the run is archived", SOON, async || {
        let mut gzip = Command::new("sh");
        gzip.args(["-c", "gzip -dc archive/*/tasks/*/*.gz"]).current_dir(&cluster.nodes[0].data_dir);
        let rows = process::run(&mut gzip, "").ok()?;
        let mut rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        rows.find(|row| row["id"] == id && row["state"] == state)
    })
    .await;
    run["finished_ms"].as_u64().unwrap() - run["run_started_ms"].as_u64().unwrap_or_default()
}

#[tokio::test]
async fn the_documented_query_counts_a_retried_run_once() {
    let Some(packages) = python_packages() else { return };
    let cluster = Cluster::embedded(|config| config.set_quoted("archive.flush_interval", "50ms"));
    let cluster = cluster.started().await;
    let (file, marker) = (cluster.dir.path().join("cluster.toml"), cluster.dir.path().join("fixed"));
    std::fs::write(&file, format!("job.report.step.check.command = ['test', '-e', {marker:?}]")).unwrap();
    let cli = async |args: &[&str]| {
        let ran = cluster.cli(args).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout.trim().to_owned()
    };
    cli(&["config", "apply", file.to_str().unwrap()]).await;
    let (failed, retried) = (cli(&["job", "run", "report"]).await, cli(&["job", "run", "report"]).await);
    archived(&cluster, &failed, "failed").await;
    archived(&cluster, &retried, "failed").await;
    std::fs::write(marker, "").unwrap();
    cli(&["task", "retry", &retried]).await;
    let succeeded = cli(&["job", "run", "report"]).await;
    let durations =
        [archived(&cluster, &retried, "succeeded").await, archived(&cluster, &succeeded, "succeeded").await];

    let sql = PAGE.split_once("```sql\n").unwrap().1.split_once("```").unwrap().0;
    let sql = sql.replace("/var/lib/taskd", cluster.nodes[0].data_dir.to_str().unwrap());
    let mut python = Command::new("python3");
    let rows = process::run(python.args(["-S", "-c", QUERY]).env("PYTHONPATH", packages), &sql).unwrap();
    let expected = json!([["report", 3, 2.0 / 3.0, durations.iter().max()]]);
    assert_eq!(serde_json::from_str::<Value>(&rows).unwrap(), expected);
}
