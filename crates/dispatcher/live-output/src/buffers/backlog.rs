//! The logs that wait for the archive.

use std::time::Duration;

use clock::Instant;
use proto::AttemptId;
use proto::archive::{Gap, OutputBacklog, OutputPiece};
use proto::output::CHANNEL_BYTES_MAX;

use super::{Buffer, Buffers};
use crate::facts::WORKER_RETENTION;

/// Maximum number of pieces in one upload, which becomes one file.
const PIECES_MAX: usize = 16_384;

/// Number of waiting logs that makes an upload urgent.
const URGENT_LOGS: usize = 8_192;

/// Total size of the waiting logs that makes an upload urgent, in bytes.
const URGENT_BYTES: u64 = 4 << 20;

/// Size of one waiting log that makes an upload urgent, because its tail may soon overflow, in bytes.
pub(super) const URGENT_LOG_BYTES: u64 = CHANNEL_BYTES_MAX as u64 / 8;

/// Age below which a small, incomplete log is not uploaded. A log in one piece is cheaper to index.
const PARTIAL_UPLOAD_AGE: Duration = Duration::from_secs(2);

impl Buffers {
    fn waiting(&self) -> impl Iterator<Item = &Buffer> {
        self.unarchived.values().take(PIECES_MAX).filter_map(|id| self.buffers.get(id)).map(|it| &**it)
    }

    pub(crate) fn backlog(&self) -> OutputBacklog {
        let is_large = self.unarchived.len() >= URGENT_LOGS
            || self.unarchived_bytes >= URGENT_BYTES
            || self.large_logs > 0;
        // After a handover, no client can read these logs until they are archived.
        let is_stranded = !self.is_serving && !self.unarchived.is_empty();
        OutputBacklog { attempts: self.unarchived.len() as u64, is_urgent: is_large || is_stranded }
    }

    /// Returns about `bytes_max` of unarchived logs, in one piece for each attempt.
    pub(crate) fn offer(&mut self, now: Instant, bytes_max: usize) -> Vec<OutputPiece> {
        let is_crowded = self.unarchived.len() >= URGENT_LOGS || self.unarchived_bytes >= URGENT_BYTES;
        let is_ripe = |buffer: &&Buffer| {
            !self.is_serving
                || is_crowded
                || buffer.is_log_complete()
                || buffer.unarchived_bytes() >= URGENT_LOG_BYTES
                || now.since(buffer.created) >= PARTIAL_UPLOAD_AGE
        };
        let ids: Vec<_> = self.waiting().filter(is_ripe).map(|buffer| buffer.admission.attempt).collect();
        let mut left = bytes_max;
        let mut pieces = Vec::new();
        for id in ids {
            let Some(buffer) = self.buffers.get_mut(&id).filter(|_| left > 0) else { break };
            let offset = buffer.upload.archived.max(buffer.log.start());
            let end = buffer.log.boundary_from(buffer.log.end().min(offset.saturating_add(left as u64)));
            let is_last = end == buffer.log.end() && buffer.is_log_complete();
            let bytes = buffer.log.copy(offset..end);
            left = left.saturating_sub(bytes.len());
            buffer.upload.offered = buffer.upload.offered.max(end);
            buffer.upload.is_last_offered |= is_last;
            pieces.push(OutputPiece {
                attempt: id,
                worker: Some(buffer.admission.worker.clone()),
                started_ms: buffer.admission.assigned_ms,
                offset,
                bytes,
                is_last,
                is_bulk: buffer.is_bulk(),
            });
        }
        pieces
    }

    /// Records that a log is archived up to `offset`. Ignores a piece that was not offered.
    pub(crate) fn confirm(&mut self, id: AttemptId, offset: u64, is_last: bool) {
        let Some(mut buffer) = self.take(id) else { return };
        if offset <= buffer.upload.offered {
            buffer.upload.archived = buffer.upload.archived.max(offset);
            buffer.upload.is_last_archived |= is_last && buffer.upload.is_last_offered;
            // A log that keeps growing moves behind the others.
            buffer.sequence = self.next_sequence();
        }
        if self.is_serving || buffer.needs_upload() {
            self.put(buffer);
        }
    }

    /// Returns the logs that have become incomplete in the archive since the last call.
    pub(crate) fn take_gap(&mut self, now: Instant) -> Option<Gap> {
        while let Some(&(due, id)) = self.incomplete.first()
            && now >= due + WORKER_RETENTION
            && let Some(mut buffer) = self.take(id)
        {
            self.count_in_gap(&mut buffer);
            self.put(buffer);
        }
        self.gap.take()
    }

    /// Counts an attempt in the archive's gap, once. An inherited one is not counted, because the archive may
    /// have what this leader lacks.
    pub(super) fn count_in_gap(&mut self, buffer: &mut Buffer) {
        let is_new = !std::mem::replace(&mut buffer.upload.is_in_gap, true);
        if self.archives && is_new && !buffer.admission.is_inherited {
            let at_ms = buffer.admission.end.map_or(buffer.admission.assigned_ms, |end| end.at_ms);
            self.gap = Some(proto::archive::merge_gaps(proto::archive::gap(0, 1, at_ms..=at_ms), self.gap));
        }
    }
}
