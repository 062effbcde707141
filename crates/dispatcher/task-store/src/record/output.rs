//! The parts of a task's record that concern the live output of handlers.

use proto::output::OutputSizes;
use proto::task::{Attempt, AttemptEnd};

use super::{EndCause, Task};

/// Returns the final sizes of a worker attempt's output. Returns `None` while the attempt runs, and if it was
/// lost without a report of its worker.
pub fn output_sizes(attempt: &Attempt) -> Option<OutputSizes> {
    let end = attempt.end.as_ref()?;
    let is_reported = !matches!(end, AttemptEnd::Lost { .. }) || EndCause::of(end).is_some();
    attempt.output.as_deref().copied().or_else(|| is_reported.then(OutputSizes::default))
}

impl Task {
    /// Returns true if the task's attempts run a handler on a worker, which can write live output.
    pub fn runs_handler(&self) -> bool {
        self.is_for_worker() && self.run.is_none() && !self.is_decision()
    }

    /// Returns true if the record may have dropped an attempt that has started.
    pub fn has_dropped_attempts(&self) -> bool {
        if self.attempt_count as usize <= self.attempts.len() {
            return false;
        }
        let recorded = self.attempts.iter().filter(|it| !self.never_started(it.number)).count();
        self.may_be_restored() || self.starts().count() > recorded
    }

    /// Returns the highest [`outcome_order`](Self::outcome_order) among the purged descendants of a run that
    /// may have written to their streams.
    pub fn purged_stream_position(&self) -> Option<u64> {
        Some(self.purged_stream).filter(|position| *position > 0)
    }

    /// Returns the last position at which readers would miss text if this finished step were purged, or zero.
    pub(crate) fn stream_position(&self) -> u64 {
        let may_have_text = |attempt| output_sizes(attempt).is_none_or(|sizes| sizes.stream_bytes > 0);
        if self.runs_handler() && self.attempts.iter().any(may_have_text) {
            self.outcome_order
        } else {
            self.purged_stream
        }
    }

    /// Stores the sizes that a worker has reported with the end of an attempt.
    pub(crate) fn note_output(&mut self, number: u32, sizes: OutputSizes) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.number == number) {
            attempt.output = proto::output::sizes(sizes.log_bytes, sizes.stream_bytes).map(Box::new);
        }
    }
}
