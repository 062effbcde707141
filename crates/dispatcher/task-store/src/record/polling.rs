//! The state of a command that polls for a condition.
//!
//! Polling ends only with a check that was assigned at or after the deadline. A condition that was met in
//! time is therefore never missed, even if no leader or no slot was available at the deadline.

use proto::task::{AttemptEnd, TaskState, poll};
use serde::{Deserialize, Serialize};

use super::Task;

/// The time for which a check without a run timeout may run beyond the deadline, in milliseconds.
const OVERTIME_MS: u64 = 60_000;

/// The summary of a task's checks since its submission or its last manual retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Polling {
    /// The time at which the first check was assigned, in Unix milliseconds.
    pub since_ms: u64,
    /// The exit code of the latest check that was repeated. Its attempt is recorded as snoozed.
    pub exit_code: i32,
}

impl Task {
    /// Returns the summary of the checks, once one of them has reported that the condition is not met yet.
    pub fn polling(&self) -> Option<Polling> {
        self.polling.as_deref().copied()
    }

    /// Returns the time from which the next check is the last one, in Unix milliseconds.
    pub fn poll_deadline_ms(&self) -> Option<u64> {
        Some(self.polling()?.since_ms.saturating_add(self.spec.rules().poll.as_ref()?.timeout_ms?))
    }

    /// Returns true if the newest attempt is the last check before the task times out.
    pub fn is_last_check(&self) -> bool {
        let times = self.attempts.last().zip(self.poll_deadline_ms());
        times.is_some_and(|(attempt, deadline_ms)| attempt.assigned_ms >= deadline_ms)
    }

    /// Returns the time after which the newest attempt is terminated, in milliseconds. The deadline limits a
    /// check that has no run timeout, so that polling also ends if a check hangs.
    pub fn attempt_timeout_ms(&self) -> Option<u64> {
        self.spec.run_timeout_ms.or_else(|| {
            let timeout_ms = self.spec.rules().poll.as_ref()?.timeout_ms?;
            let since_ms = self.polling().map_or(u64::MAX, |it| it.since_ms);
            let elapsed_ms = self.attempts.last()?.assigned_ms.saturating_sub(since_ms);
            Some(timeout_ms.saturating_sub(elapsed_ms).saturating_add(OVERTIME_MS))
        })
    }

    /// Records the outcome of the running attempt if it calls for another check. Returns the time until that
    /// check, in milliseconds.
    pub fn repeat_check(&mut self, end: &AttemptEnd, now_ms: u64) -> Option<u64> {
        let interval_ms = poll::interval_ms(self.spec.rules().poll.as_deref()?);
        if self.state() != TaskState::Running || !poll::is_not_yet(&self.spec, end) || self.is_last_check() {
            return None;
        }
        let since_ms = self.polling().map_or(self.attempts.last()?.assigned_ms, |it| it.since_ms);
        self.polling = Some(Box::new(Polling { since_ms, exit_code: end.exit_code()? }));
        Some(interval_ms.min(self.poll_deadline_ms()?.saturating_sub(now_ms)))
    }
}
