//! Rate limits of tasks. A start is counted when the attempt is assigned, and a new leader recounts the
//! retained attempts.

use std::time::Duration;

use clock::Instant;
use placement::{KEYS_MAX, Now, queue_limit};
use proto::hint::Hint;
use proto::task::Limit;
use task_store::{Account, Task};
use text::span;

use super::StartConditions;
use crate::describe::Explanation;

impl StartConditions {
    /// Counts the starts of earlier leaders that are still within their periods.
    pub(crate) fn recover_rates<'a>(&mut self, now: Now, tasks: impl Iterator<Item = &'a Task>) {
        let mut starts = Vec::new();
        for task in tasks {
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

    /// Counts a start of the task against its rate, if it has one.
    pub(super) fn count_start(&mut self, now: Now, task: &Task) {
        if let Some((key, rate)) = task.rate() {
            self.rates.add(Account::of(task), key, rate, 1, now.at, Duration::ZERO);
        }
    }

    /// Stops counting an attempt that never started, so that its task can use the start again. Returns the
    /// key under which tasks wait for that rate.
    pub(crate) fn refund_start(&mut self, now: Now, task: &Task, number: u32) -> Option<String> {
        let (key, rate) = task.rate()?;
        self.rates.refund(key, now.at, age(now, task.attempt(number)?.assigned_ms));
        Some(queue_limit(key, rate).key)
    }

    /// Returns the limit under which a task has to wait for its rate, and sets a timer for the end of the
    /// wait.
    pub(crate) fn hold_for_rate(&mut self, now: Now, task: &Task) -> Option<Limit> {
        let (key, rate) = task.rate()?;
        self.rates.wait(Account::of(task), key, rate, now.at)
    }

    /// Returns the keys of the limits whose rates allow a start again.
    #[inline]
    pub(crate) fn take_due_rates(&mut self, now: Now) -> Vec<String> {
        self.rates.take_due(now.at)
    }

    /// Returns the earliest time at which a rate allows a waiting task to start.
    pub fn next_rate_timer(&self) -> Option<Instant> {
        self.rates.next_timer()
    }

    /// Returns the number of rate keys with a start within their period.
    pub(crate) const fn rate_keys_len(&self) -> usize {
        self.rates.keys_len()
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
