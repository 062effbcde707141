//! Exceeds each retention limit, and checks that the oldest data is deleted and the newest survives.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::http;
use harness::worker::End;
use serde_json::{Value, json};

use super::batches::Series;
use super::clock::{DAY_S, HOUR_S, MINUTE_S};
use super::site::Stored::{Archive, Log, Nowhere};
use super::site::{Site, UPLOADS_WITHIN};
use crate::files::{MIB, children, size_mib};

const PAYLOAD_BYTES: u64 = 16 * 1024;
/// Final states are evicted in pages.
const STATES_PER_PAGE: u64 = 32;

/// Exceeds every limit of count and size. Returns the newest tasks, which only their age can delete.
pub(super) fn fill(site: &mut Site, scheduled: &str) -> Result<Vec<String>> {
    let failure = failures(site)?;
    let task = worker_tasks(site)?;
    let run = workspaces(site)?;
    small_outputs(site)?;
    let command = large_outputs(site)?;
    site.expect("the data that bulk tasks must not evict", || {
        site.ensure_stored("the newest failure", &failure, &[Log])?;
        // The command follows the cursor past the pages that have only newer tasks.
        let runs = site.taskd(&["task", "list", "--schedule=poll", "--limit=10", "--output=json"])?;
        let runs: Value = serde_json::from_str(&runs)?;
        ensure!(runs["tasks"][9].is_object(), "fewer than 10 runs of a schedule are retained");
        site.ensure_stored("the last scheduled run", scheduled, &[Log, Archive])?;
        let trends = site.get("/v1/trends?by=schedule")?.to_string();
        ensure!(trends.contains("report"), "the archive has lost the scheduled runs: {trends}");
        Ok(())
    })?;
    Ok(vec![failure, task, run, command])
}

/// Checks that the age limits have deleted the `newest` tasks of a peak, with their output and workspaces.
pub(super) fn check_expired(site: &mut Site, newest: &[String]) -> Result<()> {
    let check = |site: &Site| {
        newest.iter().try_for_each(|id| {
            site.ensure_stored("a task of the last peak", id, &[Nowhere])?;
            ensure!(!has_output(site, id) && !has_workspace(site, id), "n1 still has files of {id}");
            ensure!(!has_state(site, id)?, "the final state of {id} is still retained");
            Ok(())
        })?;
        let mib = size_mib(&runner_dir(site));
        ensure!(
            mib < 1.0 + site.limits.output_bytes as f64 / MIB / 16.0,
            "n1's runner still uses {mib:.0} MiB"
        );
        ensure_archive_is_recent(site)
    };
    // A node that maintains the archive for the first time suspends its age limit for an hour after a jump.
    let cleanup = Duration::from_secs(if site.is_sample { 3 } else { 35 });
    for _ in 0..site.cluster.nodes.len() {
        if site.retry(cleanup, || check(site)).is_ok() {
            break;
        }
        site.advance(2 * HOUR_S)?;
    }
    site.expect("the age limits", || check(site))
}

/// Fails if the archive has a file beyond the default age limit.
fn ensure_archive_is_recent(site: &Site) -> Result<()> {
    let oldest_ms = (site.clock.now_s() - 30 * DAY_S) * 1_000;
    let below = |dir: PathBuf| children(&dir);
    // The layout is CLUSTER/STREAM/DAY/TIME-WRITER.jsonl.gz.
    for file in below(site.archive_dir()).into_iter().flat_map(below).flat_map(below).flat_map(below) {
        let time_ms = file.file_name().and_then(|name| name.to_str()?.split_once('-')?.0.parse::<i64>().ok());
        ensure!(time_ms.is_none_or(|time_ms| time_ms >= oldest_ms), "{} has not expired", file.display());
    }
    Ok(())
}

/// Waits until the archive has all finished tasks and their output.
pub(super) fn flush_archive(site: &Site) -> Result<()> {
    site.wait_for_uploads(0)?;
    site.retry(UPLOADS_WITHIN, || {
        let archive = &site.get("/v1/status")?["archive"];
        for name in ["backlog_tasks", "backlog_outputs", "unindexed_files"] {
            ensure!(archive[name] == 0, "the archive has {name} = {}", archive[name]);
        }
        Ok(())
    })
}

/// Ends the holds on tasks that have just finished or that the suite has waited for.
fn end_holds(site: &mut Site) -> Result<()> {
    site.clock.step(MINUTE_S)
}

fn failures(site: &Site) -> Result<String> {
    let series = Series::exceeding(site.limits.failures, "failures", site);
    let series = series.run_on_worker(site, small_payload, || End::Failure("card declined".to_owned()))?;
    Ok(series.newest())
}

fn worker_tasks(site: &mut Site) -> Result<String> {
    let limits = site.limits;
    let succeed = || End::Result("null".to_owned());
    let keyed = |id: &str| format!(r#""idempotency_key":"{id}",{}"#, small_payload(id));
    let large = |id: &str| format!(r#""payload":"{}""#, id.repeat(PAYLOAD_BYTES as usize / id.len()));
    let small = Series::exceeding(limits.states - limits.keys + STATES_PER_PAGE, "small", site)
        .run_on_worker(site, small_payload, succeed)?;
    let keys = Series::exceeding(limits.keys, "keys", site).run_on_worker(site, keyed, succeed)?;
    // These displace all earlier tasks, which leave their states and keys.
    let large = Series::exceeding(limits.task_bytes / PAYLOAD_BYTES, "large", site)
        .run_on_worker(site, large, succeed)?;
    end_holds(site)?;
    site.expect("tasks.retention_bytes", || {
        site.ensure_stored("the oldest large task", &large.oldest(), &[Archive])?;
        site.ensure_stored("the newest large task", &large.newest(), &[Log])
    })?;
    site.expect("tasks.failed_retention_count", || {
        let failed = &site.get("/v1/status")?["tasks"]["failed"];
        ensure!(*failed == limits.failures, "{failed} failures are retained");
        Ok(())
    })?;
    site.expect("tasks.state_retention_count", || {
        ensure!(!has_state(site, &small.oldest())?, "the oldest state is retained");
        ensure!(has_state(site, &small.recent())?, "a recent state is lost");
        site.ensure_stored("the oldest small task", &small.oldest(), &[Archive])
    })?;
    site.expect("tasks.idempotency_count", || {
        ensure!(!has_key(site, &keys.oldest())?, "the oldest key is retained");
        ensure!(has_key(site, &keys.recent())? && has_key(site, &keys.newest())?, "a recent key is lost");
        Ok(())
    })?;
    Ok(large.newest())
}

fn workspaces(site: &Site) -> Result<String> {
    let bytes = site.limits.workspace_bytes / site.limits.pieces;
    let run = |id: &str| format!(r#""job":"build","param":{{"bytes":"{bytes}","file":"{id}"}}"#);
    let series =
        Series::exceeding(site.limits.pieces, "builds", site).run_on_nodes(site, 2, run, "failed")?;
    site.expect("tasks.workspace_retention_bytes", || {
        ensure!(!has_workspace(site, &series.oldest()), "the oldest workspace is retained");
        ensure!(has_workspace(site, &series.newest()), "the newest workspace is lost");
        Ok(())
    })?;
    Ok(series.newest())
}

fn small_outputs(site: &mut Site) -> Result<()> {
    let limits = site.limits;
    let series = Series::exceeding(limits.tasks.max(limits.outputs), "commands", site);
    let series = series.run_on_nodes(
        site,
        (limits.outputs / 4).min(250),
        |id| command(&format!("echo {id}")),
        "succeeded",
    )?;
    end_holds(site)?;
    site.expect("tasks.retention_count and tasks.output_retention_count", || {
        site.ensure_stored("the oldest command", &series.oldest(), &[Archive])?;
        site.ensure_stored("the newest command", &series.newest(), &[Log])?;
        let outputs = children(&runner_dir(site).join("attempts")).len() as u64;
        ensure!(outputs <= limits.outputs, "n1 retains {outputs} outputs");
        ensure!(has_output(site, &series.newest()), "the newest output is lost");
        let output = site.taskd(&["task", "logs", &series.oldest()])?;
        ensure!(output.trim() == series.oldest(), "the archived output is {output:?}");
        Ok(())
    })
}

fn large_outputs(site: &Site) -> Result<String> {
    let limits = site.limits;
    let bytes = limits.output_bytes.max(limits.archive_bytes) / limits.pieces;
    let dump = |id: &str| command(&format!("head -c {bytes} /dev/urandom; echo; echo {id}"));
    // Output that exceeds the node's limit before it is archived would be lost, so each half is flushed.
    let half = |name| {
        let series =
            Series::new(limits.pieces / 2 + 1, name, site).run_on_nodes(site, 2, dump, "succeeded")?;
        flush_archive(site).map(|()| series)
    };
    let oldest = half("dumps")?.oldest();
    let newest = half("more-dumps")?.newest();
    site.expect("tasks.output_retention_bytes", || {
        ensure!(!has_output(site, &oldest), "the oldest output is retained");
        ensure!(has_output(site, &newest), "the newest output is lost");
        Ok(())
    })?;
    site.expect("archive.retention_bytes", || {
        let archive = &site.get("/v1/status")?["archive"];
        let size = archive["bytes"].as_u64().unwrap_or_default();
        ensure!(
            (limits.archive_bytes / 4..=limits.archive_bytes).contains(&size),
            "the archive has {size} bytes"
        );
        ensure!(archive["gaps"][0].is_null(), "the archive has gaps: {}", archive["gaps"]);
        Ok(())
    })?;
    Ok(newest)
}

fn small_payload(id: &str) -> String {
    format!(r#""payload":{{"args":["acme","{id:.8}"]}}"#)
}

/// Returns the fields of a command on n1. Output limits apply to each node separately.
fn command(script: &str) -> String {
    format!(r#""command":["sh","-c","{script}"],"label":{{"node":"n1"}}"#)
}

fn runner_dir(site: &Site) -> PathBuf {
    site.cluster.data_dir("n1").join("runner")
}

fn has_output(site: &Site, id: &str) -> bool {
    runner_dir(site).join(format!("attempts/{id}.1")).exists()
}

fn has_workspace(site: &Site, id: &str) -> bool {
    children(&runner_dir(site).join("workspaces")).iter().any(|workspace| workspace.join(id).exists())
}

fn has_state(site: &Site, id: &str) -> Result<bool> {
    let request = json!({"ids": [id], "wait_ms": 0, "retained_ids_only": true});
    Ok(site.call("POST", "/v1/tasks/wait", &request.to_string())?["unknown"][0].is_null())
}

/// Returns whether the key of a task, which equals its ID, still returns that task.
fn has_key(site: &Site, id: &str) -> Result<bool> {
    let task = json!({"kind": "noop", "idempotency_key": id});
    Ok(http::post(site.http(), "/v1/tasks", &task.to_string())?.contains(id))
}
