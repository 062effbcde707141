//! Uploads the output of this node's attempts, and the gaps in it.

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
    pending: VecDeque<Upload>,
    /// The remaining rows of a rejected file, and whether it was a bulk file.
    parts: Parts,
    are_parts_bulk: bool,
    /// The last attempt that was counted in a gap because the storage rejected its output.
    skipped: Option<AttemptId>,
    /// The output to confirm when `pending` is empty.
    ends: Vec<(AttemptId, u64, bool)>,
    /// The gap that the runner has reported, until it is encoded.
    gap: Option<Gap>,
    last_ms: u64,
}

impl OutputUploader {
    /// Uploads output whenever it is due. Never returns.
    pub(crate) async fn run(&mut self, context: &Context) {
        let (mut flushed, mut is_more) = (Instant::now(), false);
        let mut pace = Pace::default();
        loop {
            let backlog = poll(context).await;
            let is_due = is_more || backlog.is_urgent || flushed.elapsed() >= context.options.flush_interval;
            let mut pause = pace.pause(&context.options, backlog.attempts == 0);
            if let Some(cluster) = context.cluster().filter(|_| is_due) {
                match self.flush(context, cluster).await {
                    Ok(is_full) => {
                        context.health.succeeded(Activity::Output);
                        (flushed, is_more) = (Instant::now(), is_full);
                        if is_full {
                            continue;
                        }
                        poll(context).await;
                    }
                    Err(error) => (pause, is_more) = (context.health.failed(Activity::Output, &error), true),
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
                self.last_ms = next_time(context, self.last_ms);
                upload.name.at_ms = self.last_ms;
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
            within("confirming output", context.options.sources.output_archived(self.ends.clone())).await?;
            self.ends.clear();
        }
        Ok(is_more)
    }

    /// Stores the rows of a rejected file, and a gap for those that are skipped.
    async fn store_parts(&mut self, context: &Context, cluster: ClusterId) -> Result<(), Error> {
        while let Some(stream) = self.parts.stream() {
            self.last_ms = next_time(context, self.last_ms);
            let (at_ms, is_bulk) = (self.last_ms, self.are_parts_bulk && stream == Stream::Output);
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
        if let Some(gap) = within("reading output", sources.take_output_gap()).await? {
            self.gap = Some(proto::archive::merge_gaps(gap, self.gap));
        }
        let pieces = within("reading output", sources.unarchived_output(UPLOAD_BYTES)).await??;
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
            rows.push(OutputRow::new(node.clone(), piece));
        }
        let files = [
            (Stream::Output, false, others.is_empty(), Rows::Output(others)),
            (Stream::Output, true, bulk.is_empty(), Rows::Output(bulk)),
            (Stream::Gaps, false, self.gap.is_none(), Rows::Gaps(self.gap.into_iter().collect())),
        ];
        self.last_ms = next_time(context, self.last_ms);
        let mut pending = VecDeque::new();
        for (stream, is_bulk, is_empty, rows) in files {
            if !is_empty {
                let name = node_file(context, cluster, stream, self.last_ms, is_bulk);
                pending.push_back(Upload::encode(context, name, rows).await?);
            }
        }
        (self.pending, self.ends, self.gap) = (pending, ends, None);
        Ok(is_full)
    }
}

/// Returns the runner's backlog, and records it for the status.
async fn poll(context: &Context) -> OutputBacklog {
    let backlog =
        within("polling", context.options.sources.output_backlog()).await.ok().flatten().unwrap_or_default();
    context.backlog_outputs.store(backlog.attempts, Ordering::Relaxed);
    backlog
}
