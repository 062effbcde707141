//! Reduces the record of a task that waits for another attempt to the parts on which decisions depend.

use proto::task::{Attempt, AttemptEnd};

use super::failure::{PATTERN_BYTES_MAX, pattern};
use super::history::decisive_steps;
use super::{EndCause, Returned, Task};

/// Maximum length of an error message in a trimmed record, in bytes, unless it determines the failure group.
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
        let grouped = self.last_ended_number();
        for attempt in &mut self.attempts {
            if let Some(
                AttemptEnd::Lost { reason: message }
                | AttemptEnd::Failed { message }
                | AttemptEnd::Refused { message },
            ) = &mut attempt.end
            {
                *message = if attempt.number == grouped {
                    shorten_within_group(message)
                } else {
                    text::shorten(message, MESSAGE_BYTES_MAX)
                };
            }
        }
        if let Some(Returned::Error(error)) = self.returned.as_deref_mut() {
            (error.traceback, error.log) = (None, None);
            error.message = text::shorten(&error.message, MESSAGE_BYTES_MAX);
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
fn shorten_within_group(message: &str) -> String {
    let short = text::shorten(message, PATTERN_BYTES_MAX);
    let complete = pattern(message);
    if pattern(&short) == complete { short } else { complete }
}

#[cfg(test)]
mod tests {
    use proto::task::TaskState;
    use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation};

    use super::*;

    #[test]
    fn a_task_that_started_early_keeps_its_age_and_its_position_in_the_queue() {
        let mut task = crate::database::tests::task(7, TaskState::Queued, None);
        task.spec.rules.get_or_insert_default().delay_ms = Some(3_600_000);
        for number in 1..=3 {
            let assigned_ms = task.submitted_ms + u64::from(number);
            task.push_attempt(Attempt {
                number,
                node: "n1".parse().unwrap(),
                incarnation: Incarnation::from_u128(1),
                token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
                grant: Grant(1),
                assigned_ms,
                started_ms: Some(assigned_ms),
                ended_ms: Some(assigned_ms),
                end: Some(AttemptEnd::Failed { message: "no".to_owned() }),
                usage: None,
                output: None,
                leftovers: None,
            });
        }
        let keys = (task.first_due_ms(), task.ranks_from_ms());
        task.trim();
        assert_eq!(task.attempts.len(), 1);
        assert_eq!((task.first_due_ms(), task.ranks_from_ms()), keys);
    }

    #[test]
    fn a_shortened_message_stays_in_its_failure_group() {
        let id = "7c9e6679-abcd-40de-944b-e07fc1f90ae7";
        for padding in 0..300 {
            let message = format!("order {id} of {id}: {} deadbeefs not found", "x".repeat(padding));
            let short = shorten_within_group(&message);
            assert!(short.len() <= PATTERN_BYTES_MAX);
            assert_eq!(pattern(&short), pattern(&message));
        }
    }
}
