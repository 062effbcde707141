//! Requests to a running cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::cluster::{Cluster, Node};
use harness::{http, process};
use serde_json::Value;

/// The time limit of one command.
const COMMAND_WITHIN: Duration = Duration::from_secs(600);

/// Runs the command line, and returns its output.
pub(super) fn taskd(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let client = cluster.client();
    // The addresses must precede a `--` among the arguments.
    let (subcommand, rest) = args.split_at(2);
    let output = process::output(client.command(&client.addresses, subcommand).args(rest), COMMAND_WITHIN)?;
    ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
    Ok(output.stdout)
}

pub(crate) fn status(node: &Node) -> Result<Value> {
    Ok(serde_json::from_str(&http::get(node.http(), "/v1/status")?)?)
}

/// Returns whether the node that reported `status` has indexed this number of records, and no task waits for the archive.
pub(crate) fn has_archived(status: &Value, records: u64) -> Result<bool> {
    let archive = &status["archive"];
    for problem in ["gaps", "corrupt_files"] {
        ensure!(archive[problem][0].is_null(), "the archive is incomplete: {archive}");
    }
    Ok(archive["records"].as_u64() >= Some(records)
        && archive["backlog_tasks"] == 0
        && archive["unindexed_files"] == 0)
}
