//! Checkpoints of open attempts, and when each is written to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::AttemptId;
use proto::progress::Checkpoint;

/// Minimum time between two writes of the same attempt's checkpoints, so that they do not fill the log. The last checkpoint is
/// written immediately when the attempt finishes.
pub(crate) const SAVE_PAUSE: Duration = Duration::from_secs(5);

/// Checkpoints that attempts have reported and that have yet to be written to the log.
#[derive(Debug, Default)]
pub struct Checkpoints {
    kept: BTreeMap<AttemptId, Kept>,
    due: BTreeSet<(Instant, AttemptId)>,
}

#[derive(Debug, Default)]
struct Kept {
    saved: Option<Instant>,
    /// The newest checkpoint, if it is not in the log yet, and the time at which to write it.
    unsaved: Option<(Checkpoint, Instant)>,
}

impl Checkpoints {
    /// Stores the newest checkpoint of an attempt, to be written to the log later.
    pub fn note(&mut self, now: Instant, attempt: AttemptId, checkpoint: Checkpoint) {
        let kept = self.kept.entry(attempt).or_default();
        let due = match &kept.unsaved {
            Some((_, due)) => *due,
            None => kept.saved.map_or(now, |saved| now.max(saved + SAVE_PAUSE)),
        };
        kept.unsaved = Some((checkpoint, due));
        self.due.insert((due, attempt));
    }

    /// Returns the next checkpoint that is due to be written, and treats it as written.
    pub fn take_due(&mut self, now: Instant) -> Option<(AttemptId, Checkpoint)> {
        let &(due, attempt) = self.due.first().filter(|(due, _)| *due <= now)?;
        self.due.remove(&(due, attempt));
        let kept = self.kept.get_mut(&attempt)?;
        kept.saved = Some(now);
        kept.unsaved.take().map(|(checkpoint, _)| (attempt, checkpoint))
    }

    /// Removes the checkpoint of a finished attempt. Returns it if it has not been written to the log yet.
    pub fn close(&mut self, attempt: AttemptId) -> Option<Checkpoint> {
        let (checkpoint, due) = self.kept.remove(&attempt)?.unsaved?;
        self.due.remove(&(due, attempt));
        Some(checkpoint)
    }
}
