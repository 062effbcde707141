//! Rate limits: the recent starts under each key, and the times at which waiting tasks may start.
//!
//! A task is checked against its own rate, and every start under its key counts. Nothing here is stored in the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::task::{Limit, Rate};
use task_store::{Account, Shares};

/// [Shared](Shares) limit on the keys with a start within their period. Tasks with further keys wait until a key expires.
pub const KEYS_MAX: usize = 100_000;

/// Starts that are closer together than their age divided by this number are merged into one entry, at the later time. That
/// delays a start by at most 1/64 of the period, and bounds a key's entries by the logarithm of its period instead of its rate.
const RESOLUTION: u64 = 64;

/// Number of entries below which a key's starts are never merged.
const EXACT_ENTRIES: usize = 128;

/// Upper bound on the keys that expire, and on the timers that fire, in one call.
const STEPS_MAX: usize = 4_096;

/// Offset of the times in this module from the monotonic clock, in nanoseconds. It is the longest period, so that starts from
/// before the machine booted can be represented.
const OFFSET_NS: u64 = 86_400_000_000_000;

/// Prefix of the queue's keys for tasks that wait because their kind has too many rate keys.
const TABLE_KEY: &str = "\u{1}rate keys";

/// The starts under one key within the longest period of the tasks that made them.
#[derive(Debug, Default)]
struct Window {
    /// The account of the task that used the key first.
    account: Account,
    /// Times of starts, oldest first, each with the number of starts up to and including it.
    starts: VecDeque<(u64, u64)>,
    /// The number of starts before the first entry.
    expired: u64,
    period_ns: u64,
    /// The time at which the newest start leaves the period.
    expires_ns: u64,
    /// The number of entries after the last merge.
    merged_len: usize,
}

impl Window {
    fn total(&self) -> u64 {
        self.starts.back().map_or(self.expired, |(_, total)| *total)
    }

    /// Returns the time of the `nth` newest start, counted from 1.
    fn newest(&self, nth: u32) -> Option<u64> {
        let before = self.total().checked_sub(nth.into()).filter(|before| *before >= self.expired)?;
        self.starts.get(self.starts.partition_point(|(_, total)| *total <= before)).map(|(at, _)| *at)
    }

    /// Returns the number of starts after a time.
    fn count_after(&self, at_ns: u64) -> u64 {
        let last_before = self.starts.partition_point(|(at, _)| *at <= at_ns).checked_sub(1);
        let before = last_before.and_then(|index| self.starts.get(index));
        self.total().saturating_sub(before.map_or(self.expired, |(_, total)| *total))
    }

    fn add(&mut self, at_ns: u64, count: u64, period_ns: u64) {
        self.period_ns = self.period_ns.max(period_ns);
        let total = self.total() + count;
        match self.starts.back_mut() {
            Some(last) if last.0 >= at_ns => last.1 = total,
            _ => self.starts.push_back((at_ns, total)),
        }
        self.expires_ns = self.expires_ns.max(at_ns + self.period_ns);
        while let Some(&(_, total)) = self.starts.front().filter(|(at, _)| at + self.period_ns <= at_ns) {
            self.expired = total;
            self.starts.pop_front();
        }
        if self.starts.len() >= EXACT_ENTRIES.max(2 * self.merged_len) {
            self.merge(at_ns);
        }
    }

    /// Drops entries, whose starts then count at the time of the next entry.
    fn merge(&mut self, now_ns: u64) {
        let mut kept: Vec<(u64, u64)> = Vec::new();
        for entry in self.starts.drain(..) {
            // The starts of the last entry all follow the entry before it.
            if let [.., (before, _), last] = kept.as_mut_slice()
                && entry.0 - *before <= now_ns.saturating_sub(entry.0) / RESOLUTION
            {
                *last = entry;
            } else {
                kept.push(entry);
            }
        }
        (self.merged_len, self.starts) = (kept.len(), kept.into());
    }
}

/// Returns the limit under which tasks wait in the queue for this rate.
pub fn queue_limit(key: &str, rate: Rate) -> Limit {
    Limit { key: format!("\u{1}rate {} {key}", rate.period_ms), max: rate.count }
}

/// The reason why a rate does not allow a start now.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    /// The earliest time for the next start.
    pub until: Instant,
    /// True if the task's key is new and its kind has exhausted its share of [`KEYS_MAX`].
    pub has_too_many_keys: bool,
}

/// The state of all rate limits in one term of leadership.
#[derive(Debug, Default)]
pub struct Rates {
    windows: BTreeMap<Arc<str>, Window>,
    keys: Shares,
    expiries: BTreeSet<(u64, Arc<str>)>,
    /// The times at which tasks that wait under a key of the queue may start.
    timers: BTreeSet<(Instant, String)>,
}

impl Rates {
    /// Returns the number of keys with a start within their period.
    pub const fn keys_len(&self) -> usize {
        self.keys.total()
    }

    /// Returns how long a task with this key and rate has to wait, or `None` if it may start now.
    pub fn delay(&self, account: Account, key: &str, rate: Rate, now: Instant) -> Option<Delay> {
        let (until_ns, has_too_many_keys) = match self.windows.get(key) {
            Some(window) => (window.newest(rate.count)? + period_ns(rate), false),
            None if self.keys.admits(account, 1, KEYS_MAX) => return None,
            None => (self.expiries.first()?.0, true),
        };
        let until = Instant::from_nanos(until_ns.saturating_sub(OFFSET_NS));
        (until > now).then_some(Delay { until, has_too_many_keys })
    }

    /// Returns the number of tasks with this key and rate that may start now.
    pub fn room(&self, account: Account, key: &str, rate: Rate, now: Instant) -> u64 {
        if self.delay(account, key, rate, now).is_some() {
            return 0;
        }
        let since_ns = time_ns(now, Duration::ZERO).saturating_sub(period_ns(rate));
        u64::from(rate.count).saturating_sub(self.windows.get(key).map_or(0, |it| it.count_after(since_ns)))
    }

    /// Returns the limit under which a task has to wait in the queue, or `None` if it may start now. [`take_due`](Self::take_due)
    /// returns the limit's key when the wait is over.
    pub fn wait(&mut self, account: Account, key: &str, rate: Rate, now: Instant) -> Option<Limit> {
        let Delay { until, has_too_many_keys } = self.delay(account, key, rate, now)?;
        let limit = if has_too_many_keys {
            Limit { key: format!("{TABLE_KEY} {account:?}"), max: 1 }
        } else {
            queue_limit(key, rate)
        };
        self.timers.insert((until, limit.key.clone()));
        Some(limit)
    }

    /// Counts starts that took place `age` before `now`. The starts of one key must be added in chronological order.
    pub fn add(&mut self, account: Account, key: &str, rate: Rate, count: u64, now: Instant, age: Duration) {
        let key = self.windows.get_key_value(key).map_or_else(|| key.into(), |(key, _)| Arc::clone(key));
        let window = self.windows.entry(Arc::clone(&key)).or_insert_with(|| {
            self.keys.add(account, 1);
            Window { account, ..Window::default() }
        });
        self.expiries.remove(&(window.expires_ns, Arc::clone(&key)));
        window.add(time_ns(now, age), count, period_ns(rate));
        self.expiries.insert((window.expires_ns, key));
    }

    /// Stops counting one start, because the attempt that was assigned `age` before `now` never ran.
    pub fn refund(&mut self, key: &str, now: Instant, age: Duration) {
        let Some(window) = self.windows.get_mut(key) else { return };
        // The age is rounded to milliseconds. If several starts match, removing the oldest errs on the safe side.
        let at_ns = time_ns(now, age + Duration::from_millis(1));
        if at_ns + window.period_ns <= time_ns(now, Duration::ZERO) {
            return;
        }
        let index = window.starts.partition_point(|(at, _)| *at < at_ns);
        let before = index.checked_sub(1).and_then(|index| window.starts.get(index));
        let before = before.map_or(window.expired, |(_, total)| *total);
        for (_, total) in window.starts.range_mut(index..).filter(|(_, total)| *total > before) {
            *total -= 1;
        }
    }

    /// Removes expired keys, and returns the queue's keys whose wait is over.
    #[inline]
    pub fn take_due(&mut self, now: Instant) -> Vec<String> {
        let now_ns = time_ns(now, Duration::ZERO);
        let mut due = Vec::new();
        for _ in 0..STEPS_MAX {
            let expired = self.expiries.first().is_some_and(|(at, _)| *at <= now_ns);
            let Some((_, key)) = expired.then(|| self.expiries.pop_first()).flatten() else { break };
            if let Some(window) = self.windows.remove(&key) {
                self.keys.remove(window.account, 1);
            }
        }
        while due.len() < STEPS_MAX && self.next_timer().is_some_and(|at| at <= now) {
            due.extend(self.timers.pop_first().map(|(_, key)| key));
        }
        due
    }

    /// Returns the earliest time at which a waiting task may start.
    #[inline]
    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }
}

fn time_ns(now: Instant, age: Duration) -> u64 {
    now.as_nanos().saturating_add(OFFSET_NS).saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX))
}

fn period_ns(rate: Rate) -> u64 {
    rate.period_ms.saturating_mul(1_000_000).min(OFFSET_NS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_high_rate_is_reached_and_never_exceeded_in_little_memory() {
        let (mut rates, rate) = (Rates::default(), Rate::new(20_000, 60 * SECOND));
        let (mut now, mut starts, mut entries) = (Instant::from_nanos(0), Vec::new(), 0);
        while starts.len() < 100_001 {
            now = rates.delay(Account::default(), "k", rate, now).map_or(now, |delay| delay.until);
            rates.add(Account::default(), "k", rate, 1, now, Duration::ZERO);
            starts.push(now);
            entries = entries.max(rates.windows["k"].starts.len());
            now = now + Duration::from_millis(1);
        }
        assert!(starts.iter().zip(&starts[20_000..]).all(|(first, next)| next.since(*first) >= 60 * SECOND));
        assert!(now.since(starts[0]) < 305 * SECOND && entries < 2_000, "{now:?}, {entries} entries");
        rates.take_due(now + 60 * SECOND);
        assert!(rates.windows.is_empty() && rates.expiries.is_empty());
    }

    #[test]
    fn each_task_is_checked_against_its_own_rate() {
        let (mut rates, start) = (Rates::default(), Instant::from_nanos(0));
        let (hourly, fast) = (Rate::new(3, 3_600 * SECOND), Rate::new(1, SECOND));
        for (second, rate) in [(0, hourly), (10, fast), (20, fast)] {
            rates.add(Account::default(), "k", rate, 1, start + second * SECOND, Duration::ZERO);
        }
        let until = |rate| {
            rates
                .delay(Account::default(), "k", rate, start + 20 * SECOND)
                .map(|delay| delay.until.since(start))
        };
        assert_eq!([until(fast), until(hourly)], [Some(21 * SECOND), Some(3_600 * SECOND)]);
    }

    #[test]
    fn a_new_key_waits_while_the_table_is_full() {
        let (mut rates, rate, now) = (Rates::default(), Rate::new(2, SECOND), Instant::from_nanos(0));
        (0..KEYS_MAX)
            .for_each(|key| rates.add(Account::default(), &key.to_string(), rate, 1, now, Duration::ZERO));
        assert_eq!(rates.wait(Account::default(), "7", rate, now), None);
        let limit = rates.wait(Account::default(), "new", rate, now).expect("no room for the key");
        assert_eq!(rates.take_due(now + SECOND), [limit.key]);
        assert_eq!(rates.wait(Account::default(), "new", rate, now + SECOND), None);
    }
}
