//! Reduces the record of a task that waits for another attempt to the parts on which decisions depend.

use proto::task::{Attempt, AttemptEnd};

use super::failure::pattern;
use super::history::decisive_steps;
use super::{EndCause, Returned, Task};

/// Maximum length of an error message in a trimmed record, in bytes, which suffices to distinguish errors.
const MESSAGE_BYTES_MAX: usize = 64;

impl Task {
    /// Drops the log records, the traceback, the end of the error message, and earlier attempts and state changes.
    ///
    /// Retains the newest attempt, the newest started one, and every attempt that has succeeded or may still report a success.
    pub(crate) fn trim(&mut self) {
        let started = self.attempts.iter().map(|it| it.number).rfind(|number| !self.never_started(*number));
        let newest = self.attempt_count;
        self.attempts.retain(|it| it.number == newest || Some(it.number) == started || may_succeed(it));
        self.attempts.shrink_to_fit();
        for end in self.attempts.iter_mut().filter_map(|attempt| attempt.end.as_mut()) {
            if let AttemptEnd::Lost { reason: text }
            | AttemptEnd::Failed { message: text }
            | AttemptEnd::Refused { message: text } = end
            {
                shorten(text);
            }
        }
        if let Some(Returned::Error(error)) = self.returned.as_deref_mut() {
            (error.traceback, error.log) = (None, None);
            shorten(&mut error.message);
        }
        // `forgotten` is not increased, because it means that a final state may have been dropped.
        if let Some(history) = self.history.as_deref_mut() {
            let last = history.steps.pop();
            let decisive = decisive_steps(&history.steps);
            let steps =
                history.steps.drain(..).enumerate().filter(|(index, _)| decisive.contains(&Some(*index)));
            history.steps = steps.map(|(_, step)| step).chain(last).collect();
        }
    }
}

fn may_succeed(attempt: &Attempt) -> bool {
    match &attempt.end {
        None => true,
        Some(end @ AttemptEnd::Lost { .. }) => {
            matches!(EndCause::of(end), None | Some(EndCause::NodeStopped))
        }
        Some(end) => end.is_success(),
    }
}

/// Truncates a message, or replaces it with its pattern if truncation would move the task to another failure group.
fn shorten(text: &mut String) {
    if text.len() > MESSAGE_BYTES_MAX {
        let complete = pattern(text);
        text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
        if pattern(text) != complete {
            *text = complete;
        }
    }
    text.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_message_stays_in_its_failure_group() {
        let id = "7c9e6679-abcd-40de-944b-e07fc1f90ae7";
        for padding in 0..64 {
            let message = format!("order {id} of {id}: {} deadbeefs not found", "x".repeat(padding));
            let mut short = message.clone();
            shorten(&mut short);
            assert!(short.len() <= MESSAGE_BYTES_MAX);
            assert_eq!(pattern(&short), pattern(&message));
        }
    }
}
