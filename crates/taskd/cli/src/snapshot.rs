//! `taskd snapshot`: saves a cluster's state to a file, and restores it.

mod embedded;
mod file;
mod missed;
mod report;
mod restore;

use std::collections::BTreeSet;
use std::io::BufReader;
use std::path::Path;

use atomic_file::AtomicFile;
use bytes::Bytes;
use coord::log::reading::{self, RawSegment, Stored};
use coord::{Layout, Link};
use ordered::{CollectMap as _, OrderByKey as _};
use proto::ClusterId;
use serde_json::{Value, json};

use self::embedded::{Purpose, on_store};
use self::file::{Copy, FORMAT, Header, Snapshot};
use self::report::Report;
use self::restore::Over;
use super::args::{SnapshotArgs, SnapshotCommand};
use super::db::survey::{Found, Survey};
use super::db::{self, unread};
use super::failure::Failure;
use super::output::{self, Output, ago, bytes, date, fields};
use super::store::{Effect, settings};
use crate::exit::Exit;

/// Upper bound on the attempts to read the task log with its large payloads. An attempt fails if a task is removed together with
/// its payload while the log is read.
const TRIES: usize = 20;

pub(super) fn main(args: &SnapshotArgs) -> Result<Exit, Failure> {
    let output: Output = args.store.output.into();
    match &args.command {
        SnapshotCommand::Save(args_file) => {
            let path = &args_file.file;
            // Checked before anything is read.
            if path.exists() {
                return Err(Failure::new(
                    Exit::Usage,
                    format!("{} already exists: specify a new file", path.display()),
                ));
            }
            let snapshot = on_store(settings(&args.store, Effect::Ordinary)?, Purpose::Save, collect)?;
            let bytes = snapshot.encode().map_err(|error| cannot(path, "write", &error))?;
            let size = bytes.len() as u64;
            file::check_size(size, snapshot.nodes.len()).map_err(|error| cannot(path, "write", &error))?;
            store(path, &bytes).map_err(|error| cannot(path, "write", &error))?;
            describe(output, path, size, &snapshot)
        }
        SnapshotCommand::Inspect(args) => {
            let (snapshot, bytes) = load(&args.file)?;
            describe(output, &args.file, bytes, &snapshot)
        }
        SnapshotCommand::Restore(restore) => {
            let (snapshot, _) = load(&restore.file.file)?;
            let survey = survey(&snapshot);
            if let Some(problem) = survey.problems.first() {
                let message = format!("cannot restore {}: {problem}", restore.file.file.display());
                return Err(Failure::new(Exit::Failure, message));
            }
            let over = Over { replaces: restore.force, waits: !restore.stopped, fence: survey.fence() };
            let effect = if restore.force { Effect::Destructive } else { Effect::Ordinary };
            let config = settings(&args.store, effect)?;
            // An embedded node's data directory now contains the cluster, and must not be emptied.
            let next = match config.coordination.embedded {
                true => "start the node",
                false => "move each node's old data directory aside, and start the nodes",
            };
            let default_archive =
                config.coordination.embedded.then(|| config.node.data_dir.join(embedded::ARCHIVE));
            let has_archive =
                config.archive.url.as_ref().map_or(config.coordination.embedded, |url| !url.is_empty());
            let mut missed = Vec::new();
            let appended = || {
                missed = missed::find(&survey, output::now_ms());
                if restore.skip_missed { missed::skip(&survey, &missed) } else { Vec::new() }
            };
            let restored = on_store(config, Purpose::Restore, async |link, layout| {
                restore::restore(link, layout, &snapshot, over, appended).await
            })?;
            let mut report = Report::new(&snapshot, &survey, &missed, restore.skip_missed);
            report.notes.extend(survey.has_large_values().then(|| unchecked_values(has_archive)));
            let old = snapshot.header.cluster;
            output.either(
                || {
                    json!({
                        "cluster": restored.cluster, "restored_from": old,
                        "epoch": restored.epoch, "nodes": restored.nodes,
                        "skipped": restore.skip_missed, "schedules": report.json(), "notes": report.notes,
                    })
                },
                || {
                    format!(
                        "restored cluster {old} with the new ID {}; {next}{}",
                        restored.cluster,
                        report.text()
                    )
                },
            )?;
            if !output.is_json() {
                explain_archive(old, default_archive.as_deref());
            }
            Ok(Exit::Ok)
        }
    }
}

/// Returns the note about the large values of a restored cluster, which only its leader can check.
fn unchecked_values(has_archive: bool) -> String {
    let setup = if has_archive { "" } else { "set archive.url on every node to the old cluster's archive; " };
    format!(
        "tasks refer to large values, which are not part of the snapshot and were not checked; {setup}once \
         the cluster is running, run taskd archive check to list the tasks whose values are missing"
    )
}

/// Explains what happens to the archive of the cluster `old`. `default_archive` is set for an embedded node.
fn explain_archive(old: ClusterId, default_archive: Option<&Path>) {
    if let Some(path) = default_archive.filter(|path| !path.exists()) {
        output::eprint_line(&format!(
            "hint: unless archive.url is set, the node archives only if {} exists; before you start the node, \
             move the old data directory's archive there, or create the directory",
            path.display()
        ));
    }
    output::eprint_line(&format!(
        "hint: if the old cluster had an archive, its files stay readable; to apply the archive's limits to \
         them, run taskd archive adopt {old}"
    ));
}

/// Reads the contents of a snapshot from the cluster. The task log is read consistently; the rest changes only through operator
/// actions.
async fn collect(link: &Link, layout: &Layout) -> Result<Snapshot, Failure> {
    let saved_ms = output::now_ms();
    let root = layout.root();
    let failed = |error: coord::CallError| unread(&error);
    let cluster = link.get(&layout.cluster()).await.map_err(failed)?;
    let Some(cluster) = cluster else {
        let message = format!("no cluster found under {root}: check --config or --coordination HOSTS/ROOT");
        return Err(Failure::new(Exit::NotFound, message));
    };
    let mut nodes = vec![Copy { path: "cluster".to_owned(), data: cluster.data }];
    let mut open = vec!["priority".to_owned(), "config".to_owned(), "drained".to_owned()];
    while let Some(path) = open.pop() {
        let full = format!("{root}/{path}");
        let Some(node) = link.get(&full).await.map_err(failed)? else { continue };
        if node.stat.num_children > 0 {
            open.extend(
                link.children(&full).await.map_err(failed)?.iter().map(|name| format!("{path}/{name}")),
            );
        }
        nodes.push(Copy { path, data: node.data });
    }
    let epoch = tasks(link, layout, &mut nodes).await?;
    // Read again: if the level was raised meanwhile, the log may contain entries that the earlier record does not permit.
    if let Some(cluster) = link.get(&layout.cluster()).await.map_err(failed)? {
        nodes[0].data = cluster.data;
    }
    let record: Value = serde_json::from_slice(&nodes[0].data).unwrap_or_default();
    let cluster: ClusterId = serde_json::from_value(record["uuid"].clone())
        .map_err(|_| Failure::new(Exit::Failure, format!("cannot parse {}", layout.cluster())))?;
    let by = env!("CARGO_PKG_VERSION").to_owned();
    let header = Header { saved_ms, by, root: root.to_owned(), cluster, epoch };
    Ok(Snapshot { header, nodes })
}

/// Reads a consistent copy of the task log and its large payloads, and adds them to `nodes`. Returns the cluster's epoch, which
/// is read after the log.
async fn tasks(link: &Link, layout: &Layout, nodes: &mut Vec<Copy>) -> Result<u64, Failure> {
    let mut missing = String::new();
    for _ in 0..TRIES {
        let found = db::read(link, layout).await?;
        let survey = Survey::of(&found);
        let mut parts = Vec::new();
        let mut whole = true;
        'bodies: for (key, body) in survey.references() {
            for part in body.parts() {
                let data = reading::body_part(link, layout, &part).await.map_err(|error| unread(&error))?;
                let Some(data) = data else {
                    if survey.has_succeeded(key) {
                        continue 'bodies;
                    }
                    // The task may have been purged in the meantime, so read the log again.
                    missing = format!("part {part} of the payload of task {key:032x} is missing");
                    whole = false;
                    break 'bodies;
                };
                parts.push(Copy { path: format!("tasks/bodies/{part}"), data: data.to_vec() });
            }
        }
        if !whole {
            continue;
        }
        if let Some(problem) = survey.problems.first() {
            let message = format!(
                "cannot save a snapshot because the task log is damaged: {problem}; run `taskd db verify`"
            );
            return Err(Failure::new(Exit::Failure, message));
        }
        // Any content marks the log as initialized.
        let mark = if found.log.begun { b"taskd log 1".to_vec() } else { Vec::new() };
        nodes.push(Copy { path: "tasks".to_owned(), data: mark });
        let segments = found.log.segments.into_iter();
        nodes.extend(segments.map(|segment| Copy::segment(segment.sequence, &segment.bytes)));
        nodes.push(Copy { path: "tasks/bodies".to_owned(), data: Vec::new() });
        nodes.extend(parts);
        return Ok(found.epoch.unwrap_or(0));
    }
    Err(Failure::new(Exit::Failure, format!("{missing}: run `taskd db verify`")))
}

/// Analyzes the task log that a snapshot contains.
fn survey(snapshot: &Snapshot) -> Survey {
    let mut segments: Vec<_> = snapshot
        .children("tasks")
        .filter_map(|(name, data)| {
            let sequence = name.strip_prefix("log-")?.parse().ok()?;
            Some(RawSegment { sequence, bytes: Bytes::copy_from_slice(data), written_ms: 0 })
        })
        .collect();
    segments.order_by_key(|segment| segment.sequence);
    let begun = snapshot.get("tasks").is_some_and(|mark| !mark.is_empty());
    let parts = snapshot.children("tasks/bodies");
    let parts = parts.map(|(name, data)| (name.to_owned(), data.len() as u64)).collect_map();
    Survey::of(&Found { log: Stored { segments, begun }, parts, epoch: Some(snapshot.header.epoch) })
}

fn describe(output: Output, path: &Path, size: u64, snapshot: &Snapshot) -> Result<Exit, Failure> {
    let survey = survey(snapshot);
    let Header { saved_ms, by, root, cluster, epoch } = &snapshot.header;
    let bodies: BTreeSet<_> = snapshot.children("tasks/bodies").map(|(name, _)| name).collect();
    let (states, kinds) = (survey.states(), survey.kinds());
    let has_large_values = survey.has_large_values();
    let structured = || {
        json!({
            "file": path, "bytes": size, "format": FORMAT, "saved_ms": saved_ms, "by": by, "root": root,
            "cluster": cluster, "epoch": epoch, "nodes": snapshot.nodes.len(),
            "segments": survey.segments.len(), "bodies": bodies.len(), "tasks": states, "records": kinds,
            "has_large_values": has_large_values,
        })
    };
    let text = || {
        let counts: Vec<_> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
        let other: Vec<_> = kinds
            .iter()
            .filter(|(kind, _)| !matches!(**kind, "task" | "meta"))
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        let or_none = |list: Vec<String>| if list.is_empty() { "none".to_owned() } else { list.join(", ") };
        let mut rows = vec![
            ("file", format!("{} ({})", path.display(), bytes(size))),
            ("saved", format!("{} ({} ago), by taskd {by}", date(*saved_ms), ago(*saved_ms))),
            ("cluster", format!("{cluster}, at {root}, epoch {epoch}")),
            ("tasks", or_none(counts)),
            ("other records", or_none(other)),
            ("log", format!("{} segments, {} parts of large payloads", survey.segments.len(), bodies.len())),
        ];
        if has_large_values {
            let text = "not included: tasks refer to values in the archive, so back it up after the snapshot";
            rows.push(("large values", text.to_owned()));
        }
        fields(&rows)
    };
    output.finish(structured, text)
}

fn load(path: &Path) -> Result<(Snapshot, u64), Failure> {
    let file = std::fs::File::open(path).map_err(|error| cannot(path, "read", &error))?;
    // The size of a pipe is checked while it is read.
    let size = file::check_size(file.metadata().map_or(0, |metadata| metadata.len()), 0);
    size.and_then(|()| Snapshot::decode(BufReader::new(file))).map_err(|error| cannot(path, "load", &error))
}

/// Writes a file atomically: it exists completely or not at all, even after a crash.
fn store(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}", std::process::id()));
    AtomicFile::new(path, &path.with_file_name(name)).create(bytes)
}

fn cannot(path: &Path, what: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Failure, format!("cannot {what} {}: {error}", path.display()))
}
