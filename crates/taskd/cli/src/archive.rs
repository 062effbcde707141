//! `taskd archive`, and the hints that point to the archive.

use std::time::Duration;

use client::{ArchiveCalls as _, Client};
use proto::archive::{ArchiveStatus, Gap, Predecessor};
use proto::level::Feature;
use proto::status::ClusterStatus;
use proto::value::ValuesStatus;
use serde_json::json;
use text::{counted, date_in_seconds};

use super::args::{AdoptArgs, ArchiveCommand};
use super::bulk;
use super::failure::Failure;
use super::output::{self, Output, ago, bytes, fields, json};
use super::value::missing;
use crate::exit::Exit;

/// The time limit for reading the cluster status, which a hint must not delay for long.
const HINT_WITHIN: Duration = Duration::from_secs(1);

const HOW_TO_ENABLE: &str = "set archive.url on every node; see docs/guides/history.md";

pub(super) async fn run(client: &Client, output: Output, command: &ArchiveCommand) -> Result<Exit, Failure> {
    let status = client.status().await?;
    let Some(archive) = status.archive.as_deref() else {
        return Err(Failure::new(Exit::Failure, format!("no archive is configured\nhint: {HOW_TO_ENABLE}")));
    };
    match command {
        ArchiveCommand::Status => {
            output.either(|| json(archive), || describe(archive) + &advice(&status, archive))?;
            let is_healthy =
                archive.error.is_none() && archive.corrupt_files.is_empty() && !lacks_values(archive);
            Ok(if is_healthy { Exit::Ok } else { Exit::Unhealthy })
        }
        ArchiveCommand::Check => missing::check(client, output).await,
        ArchiveCommand::Adopt(args) => adopt(client, output, &status, archive, args).await,
    }
}

async fn adopt(
    client: &Client,
    output: Output,
    status: &ClusterStatus,
    archive: &ArchiveStatus,
    args: &AdoptArgs,
) -> Result<Exit, Failure> {
    let cluster = args.cluster;
    if !args.yes && status.cluster == Some(cluster) {
        output::eprint_line(&format!(
            "taskd: the cluster will use whatever the leader finds in {}, and lose the history and the \
             large values that are not there. Make sure that the right volume is mounted on the leader.",
            output::clean(&archive.url)
        ));
        bulk::confirm("replace the cluster's archive")?;
    } else if !args.yes {
        output::eprint_line(&format!(
            "taskd: after adoption, this cluster permanently deletes the files of cluster {cluster} in {} when \
             they exceed archive.retention_age or archive.retention_bytes. Make sure that no other cluster \
             needs them.",
            output::clean(&archive.url)
        ));
        bulk::confirm(&format!("adopt the files of cluster {cluster}"))?;
    }
    client.adopt_archive(cluster).await.map_err(|error| Failure::from(error).look("taskd archive status"))?;
    let report = check_values(client, status).await;
    let incomplete = report.iter().filter(|report| !report.tasks.is_empty());
    let details: String = incomplete.map(|report| format!("\n{}", report.text())).collect();
    output.finish(
        || json!({ "adopted": cluster, "missing_values": report }),
        || format!("adopted the files of cluster {cluster}{details}"),
    )
}

/// Checks the large values if the cluster can have any. A failure is only a warning.
async fn check_values(client: &Client, status: &ClusterStatus) -> Option<missing::Report> {
    if status.level.is_some_and(|level| !Feature::LargeValues.is_available_at(level)) {
        return None;
    }
    let warn = |error: &client::CallError| {
        output::eprint_line(&format!(
            "taskd: warning: cannot check whether large values are missing: {error}\n\
             hint: run taskd archive check"
        ));
    };
    missing::Report::read(client).await.inspect_err(warn).ok()
}

fn lacks_values(archive: &ArchiveStatus) -> bool {
    archive.values.as_ref().is_some_and(|values| values.missing > 0)
}

/// Describes the space that large values occupy.
fn values(status: &ValuesStatus) -> String {
    let mut text = format!(
        "{} in {} of {}, {} needed by tasks",
        counted(status.count, "value"),
        bytes(status.bytes),
        bytes(status.bytes_max),
        bytes(status.needed_bytes)
    );
    if let Some(limit) = status.disk_bytes_max {
        text.push_str(&format!("; the disk limits them to {}", bytes(limit)));
    }
    if let Some(ms) = status.freed_in_ms {
        let first = text::span(std::time::Duration::from_millis(ms));
        text.push_str(&format!("; {} can be freed, beginning in {first}", bytes(status.recent_bytes)));
    }
    if status.missing > 0 {
        let needed = text::count(status.missing_needed);
        text.push_str(&format!(
            "; {} missing, {needed} of them for unfinished tasks",
            text::count(status.missing)
        ));
    }
    if status.rejected_uploads > 0 {
        text.push_str(&format!(
            "; {} rejected for lack of space",
            counted(status.rejected_uploads, "upload")
        ));
    }
    text
}

/// Formats the archive's line in `taskd cluster status`.
pub(super) fn summary(archive: &ArchiveStatus) -> String {
    let mut text = format!("{}, {}", archive.url, size(archive));
    if let Some(total) = disk_total(archive) {
        text.push_str(&format!(" ({} on disk)", bytes(total)));
    }
    if let Some(values) = archive.values.as_ref().filter(|values| values.count > 0) {
        let limit = bytes(values.disk_bytes_max.unwrap_or(values.bytes_max));
        text.push_str(&format!(", large values in {} of {limit}", bytes(values.bytes)));
    }
    if archive.backlog_tasks > 0 {
        text.push_str(&format!(", {} in the backlog", output::tasks(archive.backlog_tasks)));
    }
    if archive.error.is_some() {
        text.push_str("; failing (see taskd archive status)");
    }
    text
}

fn size(archive: &ArchiveStatus) -> String {
    format!("{} in {}", counted(archive.records, "record"), bytes(archive.bytes))
}

/// Returns the disk space of a directory and of the index together, in bytes.
fn disk_total(archive: &ArchiveStatus) -> Option<u64> {
    Some(archive.disk_bytes?.saturating_add(archive.index_bytes.unwrap_or(0)))
}

fn disk_use(archive: &ArchiveStatus) -> Option<String> {
    let files = archive.disk_bytes.map(|size| format!("{} for the files", bytes(size)));
    let index = archive.index_bytes.map(|size| format!("{} for the index on each node", bytes(size)));
    files.into_iter().chain(index).reduce(|files, index| format!("{files}, {index}"))
}

fn describe(archive: &ArchiveStatus) -> String {
    let state = match (&archive.error, archive.failing_since_ms) {
        (Some(error), Some(ms)) => format!("failing for {}: {error}", ago(ms)),
        (Some(error), None) => format!("failing: {error}"),
        (None, _) if archive.unindexed_files > 0 => {
            format!("indexing, {} left", counted(archive.unindexed_files, "file"))
        }
        (None, _) if !archive.corrupt_files.is_empty() => "damaged: corrupt files are skipped".to_owned(),
        (None, _) if archive.values.as_ref().is_some_and(|values| values.is_full) => {
            "no space for large values".to_owned()
        }
        (None, _) => "ok".to_owned(),
    };
    let mut rows = vec![("url", archive.url.clone()), ("state", state), ("size", size(archive))];
    rows.extend(archive.retention_bytes.map(|limit| ("size limit", bytes(limit))));
    rows.extend(disk_use(archive).map(|text| ("disk use", text)));
    rows.extend(archive.values.as_ref().map(|status| ("large values", values(status))));
    rows.extend(archive.oldest_ms.map(|ms| ("oldest task", date_in_seconds(ms))));
    let backlog = format!(
        "{} ({} of {}), {}",
        output::tasks(archive.backlog_tasks),
        bytes(archive.backlog_bytes),
        bytes(archive.backlog_bytes_max),
        counted(archive.backlog_outputs, "output"),
    );
    rows.push(("backlog", backlog));
    rows.extend(archive.gaps.iter().map(|missing| ("gap", gap(missing))));
    rows.extend(archive.corrupt_files.iter().map(|name| ("corrupt file", name.clone())));
    for Predecessor { cluster, is_adopted, .. } in &archive.predecessors {
        rows.push((
            "predecessor",
            format!("{cluster} ({})", if *is_adopted { "adopted" } else { "read-only" }),
        ));
    }
    fields(&rows)
}

fn gap(gap: &Gap) -> String {
    let missing = [(gap.tasks, "task"), (gap.outputs, "output"), (gap.audit_entries, "audit record")];
    let missing = missing.into_iter().filter(|(number, _)| *number > 0);
    let missing: Vec<_> = missing.map(|(number, noun)| counted(number, noun)).collect();
    format!(
        "{} from {} to {}",
        missing.join(" and "),
        date_in_seconds(gap.from_ms),
        date_in_seconds(gap.until_ms)
    )
}

/// Returns the lines that follow the fields of `taskd archive status`.
fn advice(status: &ClusterStatus, archive: &ArchiveStatus) -> String {
    let mut text = String::new();
    if status.leader.is_none() {
        text.push_str(&format!("\nnote: there is no leader; this is the state on {}", status.answered_by));
    }
    if status.level.is_some_and(|level| !Feature::Archive.is_available_at(level)) {
        text.push_str("\nhint: tasks are archived only after taskd cluster finish-upgrade");
    }
    if !archive.corrupt_files.is_empty() {
        text.push_str(
            "\nhint: restore the corrupt files from a backup and restart the nodes, or move the files out \
             of the archive",
        );
    }
    if lacks_values(archive) {
        text.push_str("\nhint: to list the tasks whose large values are missing: taskd archive check");
    }
    for Predecessor { cluster, .. } in archive.predecessors.iter().filter(|earlier| !earlier.is_adopted) {
        text.push_str(&format!(
            "\nhint: to let this cluster's limits delete the predecessor's files: taskd archive adopt {cluster}"
        ));
    }
    text
}

/// Returns whether the cluster has an archive. Returns `None` if that is unknown, or if stderr is not a terminal.
async fn exists_for_hint(client: &Client) -> Option<bool> {
    if !output::progress_is_seen() {
        return None;
    }
    Some(status_for_hint(client).await?.archive.is_some())
}

async fn status_for_hint(client: &Client) -> Option<ClusterStatus> {
    tokio::time::timeout(HINT_WITHIN, client.status()).await.ok()?.ok()
}

/// Prints `hint` on a terminal if the cluster has an archive.
pub(super) async fn hint(client: &Client, hint: &str) {
    if exists_for_hint(client).await == Some(true) {
        output::eprint_line(&format!("hint: {hint}"));
    }
}

/// Explains why a `--history` listing may be incomplete.
pub(super) async fn explain_history(client: &Client) {
    let Some(status) = status_for_hint(client).await else { return };
    let leader_warns = status.level.is_some_and(|level| Feature::CorruptionWarnings.is_available_at(level));
    match status.archive {
        None => output::eprint_line(&format!("hint: to keep purged tasks, {HOW_TO_ENABLE}")),
        Some(archive) if !archive.corrupt_files.is_empty() && !leader_warns => {
            output::eprint_line("note: corrupt files in the archive were skipped (see taskd archive status)");
        }
        Some(_) => {}
    }
}

/// Adds a hint on a terminal if `failure` reports an unknown task, which retention may have purged.
pub(super) async fn explain_missing(client: &Client, failure: Failure) -> Failure {
    if !failure.is_unknown_task() {
        return failure;
    }
    match exists_for_hint(client).await {
        Some(true) => failure.with_hint("to search by time or name, run taskd task list --history"),
        Some(false) => failure.with_hint(&format!("to keep purged tasks, {HOW_TO_ENABLE}")),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use proto::ClusterId;

    use super::*;

    #[test]
    fn the_status_shows_the_disk_use_beside_the_limit() {
        let mut archive = ArchiveStatus::default();
        archive.retention_bytes = Some(1 << 30);
        archive.index_bytes = Some(2 << 20);
        let text = describe(&archive);
        assert!(text.contains("size limit  1.0 GiB\ndisk use    2.0 MiB for the index"), "{text}");
        assert!(!summary(&archive).contains("on disk"));
        archive.disk_bytes = Some(9 << 20);
        assert!(describe(&archive).contains("9.0 MiB for the files, 2.0 MiB for the index"));
        assert!(summary(&archive).ends_with("(11.0 MiB on disk)"));
    }

    #[test]
    fn the_status_shows_every_problem() {
        let mut archive = ArchiveStatus::default();
        archive.url = "s3://b/p".to_owned();
        archive.error = Some("connection\nrefused".to_owned());
        archive.records = 12_000;
        archive.bytes = 1 << 20;
        archive.oldest_ms = Some(1_000);
        archive.corrupt_files = vec!["tasks/a.jsonl.gz".to_owned()];
        archive.backlog_tasks = 1;
        archive.backlog_bytes = 300;
        archive.backlog_bytes_max = 64 << 20;
        archive.gaps = vec![proto::archive::gap(0, 2, 2_000..=3_000)];
        archive.predecessors = vec![proto::archive::predecessor(ClusterId::from_u128(7), false)];
        let expected = "\
url           s3://b/p
state         failing: connection refused
size          12,000 records in 1.0 MiB
oldest task   1970-01-01T00:00:01Z
backlog       1 task (300 B of 64.0 MiB), 0 outputs
gap           2 outputs from 1970-01-01T00:00:02Z to 1970-01-01T00:00:03Z
corrupt file  tasks/a.jsonl.gz
predecessor   00000000000000000000000000000007 (read-only)";
        assert_eq!(describe(&archive), expected);
        let mut reachable = archive.clone();
        reachable.error = None;
        assert!(describe(&reachable).contains(" damaged: "));
        assert_eq!(
            summary(&archive),
            "s3://b/p, 12,000 records in 1.0 MiB, 1 task in the backlog; failing (see taskd archive status)"
        );
    }
}
