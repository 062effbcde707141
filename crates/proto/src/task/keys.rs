//! Queue keys: rate limits, fairness, and unique or debounced tasks.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Rules;

/// The maximum length of a rate, fairness or unique key, in bytes.
const KEY_BYTES_MAX: usize = 256;

/// The units of a rate's period, with their lengths in milliseconds, longest first.
const UNITS: [(&str, u64); 5] = [("d", DAY_MS), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The longest period of a rate. A new leader counts earlier starts in the retained tasks, and the default retention is one day.
const DAY_MS: u64 = 86_400_000;

/// Keys that relate a task to other tasks in the queue. They are separate from the other [`Rules`] because most tasks have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct QueueKeys {
    /// The cluster-wide limit on attempt starts under the rate key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The key under which starts are counted for `rate`. The default is the task's kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_key: Option<String>,
    /// The fairness key. Keys take turns among the queued tasks of one kind and priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fair: Option<String>,
    /// The unique key, scoped by owner and kind. A submission returns the waiting task with this key if there is one, and tasks
    /// with this key never run concurrently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique: Option<String>,
    /// The delay after the latest submission with the unique key, in milliseconds. Each submission replaces the payload of the
    /// waiting task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debounce_ms: Option<u64>,
    /// The maximum total delay that debouncing may cause after the first submission, in milliseconds. Unlimited if not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debounce_max_ms: Option<u64>,
}

/// A limit on the number of attempts that start within any period of a given length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Rate {
    /// The maximum number of starts, at least 1.
    pub count: u32,
    /// The length of the period, in milliseconds, from 1 millisecond to 1 day.
    pub period_ms: u64,
}

impl Rate {
    /// Creates a limit of `count` starts per `period`. The values are validated when the task is submitted.
    pub fn new(count: u32, period: Duration) -> Self {
        Self { count, period_ms: crate::millis(period) }
    }
}

impl fmt::Display for Rate {
    /// Formats the rate as the `rate` option accepts it, for example `100/m` or `10/30s`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { count, period_ms } = *self;
        match UNITS.into_iter().find(|(_, ms)| period_ms.is_multiple_of(*ms)).unwrap_or(("ms", 1)) {
            (unit, ms) if ms == period_ms => write!(f, "{count}/{unit}"),
            (unit, ms) => write!(f, "{count}/{}{unit}", period_ms / ms),
        }
    }
}

/// The reason why the [`QueueKeys`] of a task are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeys {
    /// A key is an empty string.
    #[error("the {name} key is empty: check for an unset variable, or omit the key")]
    Empty {
        /// The purpose of the key: `rate`, `fairness` or `unique`.
        name: &'static str,
    },
    /// A key exceeds the maximum length.
    #[error("the {name} key is too long ({bytes} bytes, maximum {KEY_BYTES_MAX})")]
    TooLong {
        /// The purpose of the key: `rate`, `fairness` or `unique`.
        name: &'static str,
        /// The length of the key.
        bytes: usize,
    },
    /// The rate allows no starts.
    #[error("the rate must allow at least 1 start")]
    ZeroRate,
    /// The rate's period is zero or longer than a day.
    #[error("the period of the rate is out of range: expected 1ms to 1d")]
    RatePeriod,
    /// The task has a rate key but no rate.
    #[error("a rate key requires a rate, such as 100/m")]
    NoRate,
    /// The task has a maximum debounce delay but no debounce delay.
    #[error("a maximum debounce delay requires a debounce delay")]
    NoDebounce,
    /// The task has a debounce delay but no unique key.
    #[error("a debounce delay requires a unique key")]
    NoUniqueKey,
    /// The task has a debounce delay, and also a start time or a delay.
    #[error("cannot combine a debounce delay with a start time or a delay")]
    DebounceWithStart,
    /// The debounce delay is zero.
    #[error("the debounce delay must be greater than zero: omit it to disable debouncing")]
    ZeroDebounce,
    /// The debounce delay or its maximum exceeds [`Rules::DELAY_MS_MAX`].
    #[error("the debounce delay must not exceed 10 years")]
    DebounceTooLong,
    /// The maximum debounce delay is below the debounce delay.
    #[error("the maximum debounce delay must not be shorter than the debounce delay")]
    DebounceMaxTooShort,
}

/// Validates the queue keys of a task. This is separate from [`TaskSpec::check`](super::TaskSpec::check), whose error type cannot
/// gain variants.
///
/// # Errors
/// Returns the first invalid value or combination.
pub fn check_keys(rules: &Rules) -> Result<(), InvalidKeys> {
    let Some(keys) = rules.keys.as_deref() else { return Ok(()) };
    for (name, key) in [("rate", &keys.rate_key), ("fairness", &keys.fair), ("unique", &keys.unique)] {
        match key.as_deref().map(str::len) {
            Some(0) => return Err(InvalidKeys::Empty { name }),
            Some(bytes) if bytes > KEY_BYTES_MAX => {
                return Err(InvalidKeys::TooLong { name, bytes });
            }
            _ => {}
        }
    }
    let rate = match keys.rate {
        Some(Rate { count: 0, .. }) => Some(InvalidKeys::ZeroRate),
        Some(rate) if !(1..=DAY_MS).contains(&rate.period_ms) => Some(InvalidKeys::RatePeriod),
        None if keys.rate_key.is_some() => Some(InvalidKeys::NoRate),
        _ => None,
    };
    let debounce = match (keys.debounce_ms, keys.debounce_max_ms) {
        (None, None) => None,
        (None, Some(_)) => Some(InvalidKeys::NoDebounce),
        (Some(_), _) if keys.unique.is_none() => Some(InvalidKeys::NoUniqueKey),
        (Some(_), _) if rules.delay_ms.is_some() || rules.start_at_ms.is_some() => {
            Some(InvalidKeys::DebounceWithStart)
        }
        (Some(0), _) => Some(InvalidKeys::ZeroDebounce),
        (Some(ms), max) if ms.max(max.unwrap_or(0)) > Rules::DELAY_MS_MAX => {
            Some(InvalidKeys::DebounceTooLong)
        }
        (Some(ms), Some(max)) if max < ms => Some(InvalidKeys::DebounceMaxTooShort),
        (Some(_), _) => None,
    };
    rate.or(debounce).map_or(Ok(()), Err)
}
