//! Uploads this node's audit log.
//!
//! The name and the range of each file are saved before it is uploaded. After a crash, the same entries are uploaded under the
//! same name, so they cannot appear twice. Only the parts of a rejected file can repeat entries, which queries then merge.

use std::{fs, io};

use atomic_file::AtomicFile;
use proto::ClusterId;
use proto::audit::{AuditAnswer, AuditEntry};
use proto::level::Feature;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::parts::{Parts, Step};
use super::{Upload, decode, next_time, node_file, within};
use crate::context::{Context, POLL_INTERVAL};
use crate::format::Rows;
use crate::health::Activity;
use crate::layout::{FileName, Stream};
use crate::store::Error;

/// The amount of the log in one file, in bytes.
const UPLOAD_BYTES: usize = 2 << 20;
/// The number of entries from which more may be waiting. That many of the largest entries fit in a file.
const FULL_ENTRIES: usize = 256;
/// The file in the data directory that holds the [`Position`].
const FILE: &str = "archive-cursor";

/// The progress through the audit log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Position {
    /// The end of the archived entries.
    cursor: String,
    /// The time in the name of the latest file, in Unix milliseconds.
    at_ms: u64,
    /// The file that may or may not have been stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<Pending>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pending {
    cluster: ClusterId,
    /// The cursor after the file's last entry.
    end: String,
    /// Whether successful submissions go to a separate bulk file. A repeated upload must divide the entries
    /// in the same way, even if the feature level has changed.
    #[serde(default)]
    has_bulk_file: bool,
}

impl Pending {
    fn is_bulk(&self, entry: &AuditEntry) -> bool {
        // A batch with some rejected tasks is also done, but has a message.
        let is_successful = entry.answer == AuditAnswer::Done && entry.message.is_none();
        self.has_bulk_file && matches!(entry.call.as_str(), "submit" | "send_or_start") && is_successful
    }
}

/// The state of the audit uploads.
#[derive(Debug, Default)]
pub(crate) struct AuditUploader {
    /// The saved position. It is not set before it has been loaded, or while it is being saved.
    position: Option<Position>,
    /// The remaining entries of the pending file, if it was rejected.
    parts: Parts,
    /// The time in the name of the latest part, in Unix milliseconds.
    part_ms: u64,
}

impl AuditUploader {
    /// Uploads new entries at the flush interval. Never returns.
    pub(crate) async fn run(&mut self, context: &Context) {
        loop {
            let Some(cluster) = context.cluster() else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let pause = match self.flush(context, cluster).await {
                Ok(is_more) => {
                    context.health.succeeded(Activity::Audit);
                    if is_more { POLL_INTERVAL } else { context.options.flush_interval.max(POLL_INTERVAL) }
                }
                Err(error) => context.health.failed(Activity::Audit, &error),
            };
            sleep(pause).await;
        }
    }

    /// Uploads all entries that are waiting.
    pub(crate) async fn drain(&mut self, context: &Context, cluster: ClusterId) -> Result<(), Error> {
        while self.flush(context, cluster).await? {}
        Ok(())
    }

    /// Completes an interrupted upload, or else performs a new one. Returns `true` if more entries may be waiting.
    async fn flush(&mut self, context: &Context, cluster: ClusterId) -> Result<bool, Error> {
        let sources = &context.options.sources;
        let Position { cursor, mut at_ms, pending } = match &self.position {
            Some(position) => position.clone(),
            None => self.position.insert(load(context).await?).clone(),
        };
        let is_resumed = pending.is_some();
        let (entries, pending) = if let Some(pending) = pending {
            context.store.probe(cluster).await?;
            (read(sources.audit_between(cursor, pending.end.clone())).await?, pending)
        } else {
            let (entries, end) = read(sources.audit_after(cursor.clone(), UPLOAD_BYTES)).await?;
            if entries.is_empty() {
                return Ok(false);
            }
            at_ms = next_time(context, at_ms);
            let has_bulk_file = sources.is_available(Feature::BulkAuditFiles);
            let pending = Pending { cluster, end, has_bulk_file };
            self.save(context, Position { cursor, at_ms, pending: Some(pending.clone()) }).await?;
            (entries, pending)
        };
        let is_more = is_resumed || entries.len() >= FULL_ENTRIES;
        if self.parts.stream().is_none() {
            self.part_ms = at_ms;
            for rejected in write(context, &pending, cluster, at_ms, entries).await? {
                self.parts.add(rejected);
            }
        }
        while let Some(rows) = self.parts.peek() {
            self.part_ms = next_time(context, self.part_ms);
            at_ms = self.part_ms;
            let is_bulk =
                matches!(rows, Rows::Audit(entries) if entries.iter().all(|it| pending.is_bulk(it)));
            let name = node_file(context, cluster, rows.stream(), at_ms, is_bulk);
            if let Some(Step::Skipped(Rows::Audit(entries))) =
                Box::pin(self.parts.step(context, name)).await?
                && let Some(entry) = entries.first()
            {
                let mut gap = proto::archive::gap(0, 0, entry.at_ms..=entry.at_ms);
                gap.audit_entries = 1;
                self.parts.add(Rows::Gaps(vec![gap]));
            }
        }
        self.save(context, Position { cursor: pending.end, at_ms, pending: None }).await?;
        Ok(is_more)
    }

    async fn save(&mut self, context: &Context, position: Position) -> Result<(), Error> {
        self.position = None;
        let (path, text) =
            (context.options.data_dir.join(FILE), serde_json::to_vec(&position).map_err(Error::other)?);
        let save = move || {
            let saved = AtomicFile::new(&path, &path.with_extension("tmp")).replace(&text);
            saved.map_err(|error| Error::other(format!("cannot write {}: {error}", path.display())))
        };
        within("saving the audit position", context.cursor_file.run(save)).await??;
        self.position = Some(position);
        Ok(())
    }
}

/// Stores the entries under the current cluster ID, unless they were stored under the ID at the time of the
/// first attempt. Returns the rows of the files that the storage rejects.
async fn write(
    context: &Context,
    pending: &Pending,
    current: ClusterId,
    at_ms: u64,
    entries: Vec<AuditEntry>,
) -> Result<Vec<Rows>, Error> {
    let (bulk, others): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| pending.is_bulk(entry));
    let mut rejected = Vec::new();
    for (is_bulk, entries) in [(true, bulk), (false, others)] {
        let name = node_file(context, pending.cluster, Stream::Audit, at_ms, is_bulk);
        if entries.is_empty() || (pending.cluster != current && context.store.exists(&name).await?) {
            continue;
        }
        let name = FileName { cluster: current, ..name };
        let mut upload = Upload::encode(context, name, Rows::Audit(entries)).await?;
        match upload.store(context).await {
            Ok(_) => {}
            Err(error) if error.is_rejected() => {
                rejected.push(decode(context, Stream::Audit, upload.bytes).await?);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(rejected)
}

async fn read<T>(reading: impl Future<Output = io::Result<T>>) -> Result<T, Error> {
    let read = within("reading the audit log", reading).await?;
    read.map_err(|error| Error::other(format!("cannot read the audit log: {error}")))
}

async fn load(context: &Context) -> Result<Position, Error> {
    let path = context.options.data_dir.join(FILE);
    let load = move || {
        match fs::read(&path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_else(|_| {
            tracing::warn!(path = %path.display(), "the audit position is corrupt; archiving the whole audit log again");
            Position::default()
        })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Position::default()),
        Err(error) => Err(Error::other(format!("cannot read {}: {error}", path.display()))),
    }
    };
    within("loading the audit position", context.cursor_file.run(load)).await?
}
