//! Reports of running attempts. Progress stays in memory; checkpoints are written to the log, so that they survive the loss of
//! the leader or of the attempt's node.

use std::collections::BTreeSet;

use placement::Now;
use proto::progress::{AttemptReport, CHECKPOINT_BYTES_MAX, Checkpoint, Progress};
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

/// Maximum length of the description of processes that a node has no permission to terminate, in bytes.
const LEFT_BYTES_MAX: usize = 500;

impl Engine {
    /// Handles a heartbeat's reports about running attempts, such as their progress and checkpoints.
    pub(super) fn reports(
        &mut self,
        now: Now,
        node: &NodeId,
        incarnation: Incarnation,
        running: &[AttemptId],
        mut reports: Vec<AttemptReport>,
    ) {
        if !reports.is_empty() {
            // The empty report of a finished attempt must not replace its last progress.
            let running: BTreeSet<_> = running.iter().collect();
            reports.retain(|report| running.contains(&report.attempt));
        }
        for AttemptReport { attempt, progress, checkpoint, left } in reports {
            let open = self.attempts.get(attempt);
            if open.is_none_or(|open| open.node != *node || open.incarnation != incarnation) {
                continue;
            }
            let left: Option<Box<str>> = left.map(|left| text::shorten(&left, LEFT_BYTES_MAX).into());
            self.attempts.set_left(attempt, left.clone());
            let task = self.db.get(attempt.task).filter(|task| task.attempt_count == attempt.number);
            let Some(task) = task else { continue };
            // The record only has to show that such processes exist; the next leader gets the details from reports.
            if task.left.is_some() != left.is_some() {
                self.db.change(attempt.task, |task| task.left = left);
            }
            // Enforces the limits, which the runner may not have applied.
            let progress = Progress::new(progress.percent, progress.message.as_deref());
            self.db.note_progress(attempt.task, progress);
            if let Some(checkpoint) = checkpoint.filter(|kept| kept.as_bytes().len() <= CHECKPOINT_BYTES_MAX)
            {
                self.attempts.checkpoints.note(now.at, attempt, checkpoint);
            }
        }
        while let Some((attempt, checkpoint)) = self.attempts.checkpoints.take_due(now.at) {
            self.save_checkpoint(attempt, checkpoint);
        }
    }

    /// Stores the newest checkpoint of a finished attempt in its task, so that the next attempt can continue from it. `last` is
    /// the checkpoint that the runner reported with the outcome, if any.
    pub(super) fn close_checkpoint(&mut self, attempt: AttemptId, last: Option<Checkpoint>) {
        let unsaved = self.attempts.checkpoints.close(attempt);
        let last = last.filter(|kept| kept.as_bytes().len() <= CHECKPOINT_BYTES_MAX).or(unsaved);
        let Some(last) = last else { return };
        let present = self.db.get(attempt.task).is_some_and(|task| {
            task.attempt_count == attempt.number
                && task.attempt(attempt.number).is_some_and(|attempt| attempt.end.is_none())
        });
        if present {
            self.save_checkpoint(attempt, last);
        }
    }

    fn save_checkpoint(&mut self, attempt: AttemptId, checkpoint: Checkpoint) {
        let Some(task) = self.db.get(attempt.task) else { return };
        let bytes = checkpoint.as_bytes().len();
        let known = task.checkpoint.as_deref().map_or(bytes == 0, |kept| *kept == checkpoint);
        if !known && self.log_space.has_room_for_checkpoint(&self.db, task, bytes) {
            let checkpoint = (!checkpoint.as_bytes().is_empty()).then(|| Box::new(checkpoint));
            self.db.change(attempt.task, |task| task.checkpoint = checkpoint);
        }
    }
}
