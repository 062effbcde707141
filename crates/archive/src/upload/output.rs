//! Uploads the output of this node's attempts or the logs of handlers, and the gaps in them.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use proto::archive::{Gap, OutputBacklog};
use proto::{AttemptId, ClusterId};
use tokio::time::{Instant, sleep};

use super::pace::Pace;
use super::parts::{Parts, Step};
use super::{Upload, decode, next_time, node_file, within};
use crate::context::Context;
use crate::format::{self, OutputRow, Rows};
use crate::health::Activity;
use crate::layout::Stream;
use crate::options::OutputSource;
use crate::store::Error;

/// The amount of output in one upload, in bytes. Even if JSON escapes all of it, the file stays below the size limit.
const UPLOAD_BYTES: usize = 4 << 20;
/// The number of pieces from which an upload counts as full. The runner also limits their number.
const FULL_PIECES: usize = 1_000;
/// The age from which a file that is not stored yet gets a new name, in milliseconds. Other nodes list only recent names between
/// their reconciliations, so they would report its output as missing.
const RENAME_AFTER_MS: u64 = 20_000;

/// The state of the output uploads. It outlives a canceled attempt, so that the next one stores no file twice.
#[derive(Debug, Default)]
pub(crate) struct OutputUploader {
    source: OutputSource,
    pending: VecDeque<Upload>,
    /// The remaining rows of a rejected file, and whether it was a bulk file.
    parts: Parts,
    are_parts_bulk: bool,
    /// The last attempt that was counted in a gap because the storage rejected its output.
    skipped: Option<AttemptId>,
    /// The output to confirm when `pending` is empty.
    ends: Vec<(AttemptId, u64, bool)>,
    /// The gap that the source has reported, until it is encoded.
    gap: Option<Gap>,
}

impl OutputUploader {
    pub(crate) fn new(source: OutputSource) -> Self {
        Self { source, ..Self::default() }
    }

    /// Uploads output whenever it is due. Never returns.
    pub(crate) async fn run(&mut self, context: &Context) {
        let (mut flushed, mut is_more) = (Instant::now(), false);
        let mut pace = Pace::default();
        let activity = match self.source {
            OutputSource::Runner => Activity::Output,
            OutputSource::Workers => Activity::Logs,
        };
        loop {
            let backlog = poll(context, self.source).await;
            let is_due = is_more || backlog.is_urgent || flushed.elapsed() >= context.options.flush_interval;
            let mut pause = pace.pause(&context.options, backlog.attempts == 0);
            if let Some(cluster) = context.cluster().filter(|_| is_due) {
                match self.flush(context, cluster).await {
                    Ok(is_full) => {
                        context.health.succeeded(activity);
                        (flushed, is_more) = (Instant::now(), is_full);
                        if is_full {
                            continue;
                        }
                        poll(context, self.source).await;
                    }
                    Err(error) => (pause, is_more) = (context.health.failed(activity, &error), true),
                }
            }
            sleep(pause).await;
        }
    }

    /// Uploads all output that is waiting.
    pub(crate) async fn drain(&mut self, context: &Context, cluster: ClusterId) -> Result<(), Error> {
        while self.flush(context, cluster).await? {}
        Ok(())
    }

    /// Completes an interrupted upload, or else performs a new one. Returns `true` if more output may be waiting.
    async fn flush(&mut self, context: &Context, cluster: ClusterId) -> Result<bool, Error> {
        let is_resumed = !self.pending.is_empty() || !self.ends.is_empty() || self.parts.stream().is_some();
        let is_more = is_resumed || self.collect(context, cluster).await?;
        self.store_parts(context, cluster).await?;
        while let Some(upload) = self.pending.front_mut() {
            if upload.name.stream == Stream::Output
                && context.now_ms().saturating_sub(upload.name.at_ms) >= RENAME_AFTER_MS
                && !context.store.exists(&upload.name).await?
            {
                upload.name.at_ms = next_output_time(context);
            }
            match upload.store(context).await {
                Ok(_) => {}
                Err(error) if error.is_rejected() => {
                    self.parts.add(decode(context, upload.name.stream, upload.bytes.clone()).await?);
                    self.are_parts_bulk = upload.name.is_bulk;
                }
                Err(error) => return Err(error),
            }
            self.pending.pop_front();
            self.store_parts(context, cluster).await?;
        }
        if !self.ends.is_empty() {
            let confirmation = context.options.sources.output_archived(self.source, self.ends.clone());
            within("confirming output", confirmation).await?;
            self.ends.clear();
        }
        Ok(is_more)
    }

    /// Stores the rows of a rejected file, and a gap for those that are skipped.
    async fn store_parts(&mut self, context: &Context, cluster: ClusterId) -> Result<(), Error> {
        while let Some(stream) = self.parts.stream() {
            let at_ms = next_output_time(context);
            let is_bulk = self.are_parts_bulk && stream == Stream::Output;
            let name = node_file(context, cluster, stream, at_ms, is_bulk);
            if let Some(Step::Skipped(Rows::Output(rows))) = Box::pin(self.parts.step(context, name)).await?
                && let Some(row) = rows.first()
                && self.skipped.replace(row.attempt) != Some(row.attempt)
            {
                self.parts.add(Rows::Gaps(vec![proto::archive::gap(0, 1, at_ms..=at_ms)]));
            }
        }
        Ok(())
    }

    /// Encodes the next files. Returns `true` if they are full.
    async fn collect(&mut self, context: &Context, cluster: ClusterId) -> Result<bool, Error> {
        let (node, sources) = (&context.options.node, &context.options.sources);
        if let Some(gap) = within("reading output", sources.take_output_gap(self.source)).await? {
            self.gap = Some(proto::archive::merge_gaps(gap, self.gap));
        }
        let pieces = within("reading output", sources.unarchived_output(self.source, UPLOAD_BYTES)).await??;
        let bytes: usize = pieces.iter().map(|piece| piece.bytes.len()).sum();
        let is_full = bytes >= UPLOAD_BYTES / 2 || pieces.len() >= FULL_PIECES;
        let (mut ends, mut others, mut bulk) = (Vec::new(), Vec::new(), Vec::new());
        let mut pieces = pieces.into_iter().peekable();
        while let Some(mut piece) = pieces.next() {
            match pieces.peek_mut().filter(|next| next.attempt == piece.attempt) {
                // Adjacent pieces are joined, because their boundary can be inside a character.
                Some(next) if next.offset == piece.offset + piece.bytes.len() as u64 => {
                    piece.bytes.append(&mut next.bytes);
                    (next.offset, next.bytes) = (piece.offset, piece.bytes);
                    continue;
                }
                Some(_) => {}
                None => format::trim_partial_character(&mut piece),
            }
            ends.push((piece.attempt, piece.offset + piece.bytes.len() as u64, piece.is_last));
            let rows = if piece.is_bulk { &mut bulk } else { &mut others };
            rows.push(OutputRow::new(node, piece));
        }
        let files = [
            (Stream::Output, false, others.is_empty(), Rows::Output(others)),
            (Stream::Output, true, bulk.is_empty(), Rows::Output(bulk)),
            (Stream::Gaps, false, self.gap.is_none(), Rows::Gaps(self.gap.into_iter().collect())),
        ];
        let at_ms = next_output_time(context);
        let mut pending = VecDeque::new();
        for (stream, is_bulk, is_empty, rows) in files {
            if !is_empty {
                let name = node_file(context, cluster, stream, at_ms, is_bulk);
                pending.push_back(Upload::encode(context, name, rows).await?);
            }
        }
        (self.pending, self.ends, self.gap) = (pending, ends, None);
        Ok(is_full)
    }
}

/// Returns the time for the name of the next output file. The uploaders of both sources share the sequence.
fn next_output_time(context: &Context) -> u64 {
    let mut last_ms = context.output_ms.lock();
    *last_ms = next_time(context, *last_ms);
    *last_ms
}

/// Returns the backlog of a source, and records it for the status.
async fn poll(context: &Context, source: OutputSource) -> OutputBacklog {
    let backlog = within("polling", context.options.sources.output_backlog(source))
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    context.backlog_outputs[source as usize].store(backlog.attempts, Ordering::Relaxed);
    backlog
}
