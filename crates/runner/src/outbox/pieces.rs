//! Reads a batch of unarchived output. Blocking.

use std::path::Path;

use ordered::OrderByKey as _;
use proto::AttemptId;
use proto::archive::OutputPiece;

use super::Outbox;
use super::queue::{Progress, Upload};
use crate::shim::capture;
use crate::shim::wire::ShimState;
use crate::store;

/// Upper bound on the size of a piece, in bytes. A reader fetches whole pieces.
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// Upper bound on the finished attempts in one batch.
const ENDED_MAX: usize = 4_096;
/// Number of failed reads after which a finished attempt's output counts as lost, so that it does not stay queued forever.
const FAILURES_MAX: u32 = 100;

/// Returns up to `bytes_max` of output. Running and finished attempts each get at least half of it if they need it. Running
/// attempts share their part equally, and finished attempts are served oldest first, so that their directories can be removed.
pub(super) fn collect(outbox: &Outbox, bytes_max: u64) -> Vec<OutputPiece> {
    let (mut running, ended) = outbox.queue().pending(ENDED_MAX);
    let ended_bytes = ended.iter().map(|(_, upload)| upload.pending_bytes()).fold(0, u64::saturating_add);
    let reserved = ended_bytes.min(bytes_max / 2);
    let (mut pieces, mut room) = (Vec::new(), bytes_max - reserved);
    // An attempt that needs less than its share leaves the rest to the larger ones.
    running.order_by_key(|(_, upload)| upload.pending_bytes());
    for (index, (attempt, upload)) in running.iter().enumerate() {
        let share = room.div_ceil((running.len() - index) as u64);
        room -= read(outbox, *attempt, upload, share, &mut pieces);
    }
    room += reserved;
    for (attempt, upload) in &ended {
        room -= read(outbox, *attempt, upload, room, &mut pieces);
    }
    pieces
}

/// Appends up to `bytes_max` of an attempt's output to `pieces`. Returns the number of bytes.
fn read(
    outbox: &Outbox,
    attempt: AttemptId,
    upload: &Upload,
    bytes_max: u64,
    pieces: &mut Vec<OutputPiece>,
) -> u64 {
    if bytes_max == 0 && upload.pending_bytes() > 0 {
        return 0;
    }
    let dir = outbox.dir(attempt);
    let ended_ms = upload.ended.map(|(at_ms, _)| at_ms);
    let Some(started_ms) = upload.offered.started_ms.or_else(|| started_ms(&dir)).or(ended_ms) else {
        return 0;
    };
    let (mut offset, mut room) = (upload.archived.offset, bytes_max);
    let (mut is_complete, mut has_failed) = (false, false);
    let (has_ended, is_bulk) = (ended_ms.is_some(), upload.is_bulk);
    while !is_complete && (room > 0 || offset >= upload.end) {
        let (mut from, mut bytes) = (offset, Vec::new());
        if offset < upload.end {
            match capture::read(&dir, offset, room.min(PIECE_BYTES_MAX) as usize) {
                Ok(read) => (from, bytes) = read,
                Err(error) => {
                    tracing::debug!(%attempt, %error, "cannot read the output for the archive");
                    has_failed = true;
                    if !store::is_tampering(&error) && upload.failures < FAILURES_MAX {
                        break;
                    }
                }
            }
        }
        if bytes.is_empty() && !has_ended {
            break;
        }
        if bytes.is_empty() && offset < upload.end {
            tracing::warn!(%attempt, "the end of the attempt's output is missing and cannot be archived");
            outbox.queue().lost(attempt);
            from = upload.end;
        }
        room -= bytes.len() as u64;
        offset = from.saturating_add(bytes.len() as u64);
        is_complete = has_ended && offset >= upload.end;
        pieces.push(OutputPiece {
            attempt,
            worker: None,
            started_ms,
            offset: from,
            bytes,
            is_last: is_complete,
            is_bulk,
        });
    }
    let offered = Progress { started_ms: Some(started_ms), offset, is_complete };
    outbox.queue().offered(attempt, offered, has_failed && has_ended);
    bytes_max - room
}

/// Returns the start time that the shim will report in the outcome. For a shim of an earlier release, returns a time at which the
/// attempt was running.
fn started_ms(dir: &Path) -> Option<u64> {
    let state = store::read::<ShimState>(&dir.join(store::SHIM_STATE));
    state.ok().and_then(|state| state.started_ms).or_else(|| capture::written_ms(dir))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::TaskId;
    use proto::task::AttemptEnd;

    use super::super::Queue;
    use super::*;
    use crate::attempt::Ended;
    use crate::shim::capture::Capture;

    const OUTPUT_BYTES_MAX: u64 = 800;

    fn id(n: u128) -> AttemptId {
        AttemptId { task: TaskId::from_u128(n), number: 1 }
    }

    fn outbox(dir: &Path) -> Arc<Outbox> {
        Arc::new(Outbox::new(dir.to_owned(), Queue::new(OUTPUT_BYTES_MAX, 1 << 30)))
    }

    fn start(outbox: &Outbox, n: u128, bytes: usize) -> Capture {
        std::fs::create_dir(outbox.dir(id(n))).unwrap();
        outbox.queue().started(id(n), Upload::new(true));
        let mut capture = Capture::new(&outbox.dir(id(n)), OUTPUT_BYTES_MAX);
        capture.write(&vec![b'x'; bytes]);
        capture
    }

    fn end(outbox: &Outbox, n: u128, output_bytes: u64) -> bool {
        let clock = clock::BootClock::shared();
        let mut outcome = Ended::in_memory(id(n), AttemptEnd::Exited { code: 0 }, Some(7), &clock).outcome;
        outcome.output_bytes = output_bytes;
        outbox.queue().ended(&outcome, true)
    }

    /// Uploads one batch. Returns the task, offset, length and `is_last` of each piece.
    async fn upload(outbox: &Arc<Outbox>, bytes_max: usize) -> Vec<(u128, u64, usize, bool)> {
        let pieces = outbox.read(bytes_max).await.unwrap();
        assert_eq!(outbox.read(bytes_max).await.unwrap(), pieces, "the same pieces until they are confirmed");
        let ends = pieces.iter().map(|it| (it.attempt, it.offset + it.bytes.len() as u64, it.is_last));
        outbox.confirm(ends.collect()).await;
        pieces.iter().map(|it| (it.attempt.task.as_u128(), it.offset, it.bytes.len(), it.is_last)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn running_and_ended_attempts_share_a_batch() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = outbox(dir.path());
        for (n, bytes) in [(1, 300), (2, 10), (3, 300), (4, 30), (5, 30), (6, 0), (7, 0)] {
            start(&outbox, n, bytes);
        }
        assert!(end(&outbox, 4, 30) && end(&outbox, 5, 30) && !end(&outbox, 6, 0));
        assert_eq!(outbox.backlog().await.attempts, 5);
        let expected =
            [(2, 0, 10, false), (1, 0, 20, false), (3, 0, 20, false), (4, 0, 30, true), (5, 0, 20, false)];
        assert_eq!(upload(&outbox, 100).await, expected);
        assert_eq!(outbox.queue().take_archived(), [id(4)]);
        assert!(end(&outbox, 2, 10));
        let expected = [(1, 20, 45, false), (3, 20, 45, false), (5, 20, 10, true), (2, 10, 0, true)];
        assert_eq!(upload(&outbox, 100).await, expected);
        assert_eq!(outbox.queue().take_gap(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn rotated_output_is_skipped_and_missing_output_is_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = outbox(dir.path());
        let mut capture = start(&outbox, 1, 99);
        assert!(!outbox.backlog().await.is_urgent);
        capture.write(&[b'x'; 1_001]);
        assert!(outbox.backlog().await.is_urgent);
        let expected = [(1, 0, 400, false), (1, 800, 200, false), (1, 1_000, 100, false)];
        assert_eq!(upload(&outbox, 9_999).await, expected);
        assert_eq!(outbox.backlog().await, proto::archive::OutputBacklog::default());

        // The disk was full when the attempt wrote its last bytes.
        end(&outbox, 1, 1_200);
        assert_eq!(upload(&outbox, 9_999).await, [(1, 1_200, 0, true)]);
        start(&outbox, 2, 5);
        end(&outbox, 2, 5);
        [1, 2].into_iter().for_each(|n| outbox.queue().dropped(id(n)));
        assert_eq!(outbox.queue().take_gap().map(|gap| gap.outputs), Some(2));
        assert!(upload(&outbox, 9_999).await.is_empty());
    }
}
