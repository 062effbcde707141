//! Rate limits of tasks. A start is counted when the attempt is assigned, and a new leader recounts the retained attempts.

use std::time::Duration;

use clock::Instant;
use placement::{KEYS_MAX, Now, queue_limit};
use proto::hint::Hint;
use proto::{AttemptId, TaskId};
use task_store::{Account, Task};
use text::span;

use super::Engine;
use crate::describe::Explanation;

impl Engine {
    /// Counts a start of the task against its rate, if it has one.
    pub(super) fn count_rate(&mut self, now: Now, id: TaskId) {
        if let Some(task) = self.db.get(id)
            && let Some((key, rate)) = task.rate()
        {
            self.rates.add(Account::of(task), key, rate, 1, now.at, Duration::ZERO);
        }
    }

    /// Stops counting an attempt that never started, so that its task can use the start again.
    pub(super) fn refund_rate(&mut self, now: Now, attempt: AttemptId) {
        let Some(task) = self.db.get(attempt.task) else { return };
        if let (Some((key, rate)), Some(attempt)) = (task.rate(), task.attempt(attempt.number)) {
            self.rates.refund(key, now.at, age(now, attempt.assigned_ms));
            self.dispatch_due |= self.queue.release(&queue_limit(key, rate).key);
        }
    }

    /// Counts the starts of earlier leaders that are still within their periods.
    pub(super) fn recover_rates(&mut self, now: Now, tasks: &[TaskId]) {
        let mut starts = Vec::new();
        for task in tasks.iter().filter_map(|id| self.db.get(*id)) {
            let Some((key, rate)) = task.rate() else { continue };
            let recent =
                task.starts().filter(|(at_ms, _)| at_ms.saturating_add(rate.period_ms) > now.wall_ms);
            starts.extend(recent.map(|(at_ms, count)| (at_ms, Account::of(task), key, rate, count)));
        }
        starts.sort_unstable_by_key(|(at_ms, ..)| *at_ms);
        for (at_ms, account, key, rate, count) in starts {
            self.rates.add(account, key, rate, count.into(), now.at, age(now, at_ms));
        }
    }

    /// Makes dispatch examine the tasks whose rates allow a start again.
    pub(super) fn fire_rate_timers(&mut self, now: Now) {
        for key in self.rates.take_due(now.at) {
            self.dispatch_due |= self.queue.release(&key);
        }
    }

    /// Returns the time at which [`dispatch`](Self::dispatch) should be called because a rate allows another start.
    pub fn next_rate_timer(&self) -> Option<Instant> {
        self.rates.next_timer()
    }

    /// Explains that the task's rate does not allow a start. Returns `None` if it does.
    pub(super) fn why_rate_limited(&self, now: Now, task: &Task) -> Option<Explanation> {
        let (key, rate) = task.rate()?;
        let delay = self.rates.delay(Account::of(task), key, rate, now.at)?;
        let left = span(delay.until.since(now.at));
        let reason = if delay.has_too_many_keys {
            format!(
                "too many rate keys are in use (at most {KEYS_MAX} per kind); the next one expires in {left}"
            )
        } else {
            format!("rate limit {rate} of key {key:?} has been reached; it allows the next start in {left}")
        };
        Some(Explanation::new(reason, Hint::WaitForRate))
    }
}

/// Returns the time since `at_ms`. A time in the future, from a leader with a fast clock, counts as now.
fn age(now: Now, at_ms: u64) -> Duration {
    Duration::from_millis(now.wall_ms.saturating_sub(at_ms))
}
