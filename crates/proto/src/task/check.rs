//! Validation of task specifications, before a task is accepted.

use super::{Rules, TaskSpec};
use crate::PAYLOAD_BYTES_MAX;
use crate::placement::Placing;

/// The error returned when a [`TaskSpec`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSpec {
    /// The payload is larger than [`PAYLOAD_BYTES_MAX`].
    #[error(
        "payload is too large ({bytes} bytes, maximum {PAYLOAD_BYTES_MAX}): put the data on shared \
         storage and pass its path or, for a worker task, upload it with POST /v1/values or an SDK of release \
         0.7 or later"
    )]
    PayloadTooLarge {
        /// The size of the payload, in bytes.
        bytes: usize,
    },
    /// The priority is out of range.
    #[error("priority {0} is out of range: expected -100 to 100")]
    Priority(i32),
    /// A string exceeds its maximum length.
    #[error("{what} is too long ({chars} bytes, maximum {limit})")]
    TooLong {
        /// The field that is too long.
        what: &'static str,
        /// The length of the string, in bytes.
        chars: usize,
        /// The maximum length, in bytes.
        limit: usize,
    },
    /// The task requires too many labels. Contains the number of labels.
    #[error("too many labels ({0}, maximum 32)")]
    TooManyLabels(usize),
    /// The run timeout is zero.
    #[error("the run timeout must be greater than zero: omit it to disable the timeout")]
    ZeroTimeout,
    /// The task allows too many retries. Contains the number of retries.
    #[error("too many retries ({0}, maximum 1000)")]
    TooManyRetries(u32),
    /// A list has too many entries.
    #[error("too many {what} ({count}, maximum {limit})")]
    TooMany {
        /// A plural noun that describes the entries.
        what: &'static str,
        /// The number of entries.
        count: usize,
        /// The maximum number of entries.
        limit: usize,
    },
    /// The task has both a start time and a delay.
    #[error("cannot specify both a start time and a delay")]
    TwoStarts,
    /// The delay exceeds the maximum.
    #[error("the delay must not exceed 10 years")]
    TooLate,
    /// The start time exceeds the maximum. This usually means that it is not in milliseconds.
    #[error("the start time is after the year 9999: expected milliseconds since the Unix epoch")]
    NoYear,
    /// The queue timeout is zero.
    #[error("the queue timeout must be greater than zero: omit it to disable the timeout")]
    ZeroQueueTimeout,
    /// The progress timeout is zero.
    #[error("the progress timeout must be greater than zero: omit it to disable the timeout")]
    ZeroProgressTimeout,
    /// A lock or limit has an empty key or a maximum of zero.
    #[error("invalid lock or limit: the key must not be empty, and a limit must be at least 1")]
    EmptyLimit,
    /// Two locks or limits of the task have the same key.
    #[error("duplicate lock or limit key {key:?}: specify each key only once")]
    LimitTwice {
        /// The duplicate key.
        key: String,
    },
    /// The spread key is empty.
    #[error("the spread key is empty: specify a key or omit the option")]
    EmptySpread,
    /// The task requests zero slots or too many slots. Contains the number of slots.
    #[error("slot count {0} is out of range: expected 1 to 100000")]
    Slots(u32),
    /// The task kind is empty.
    #[error("the task has no kind: use exec, sleep, noop or a kind registered on the nodes")]
    NoKind,
}

impl TaskSpec {
    /// The error message for an empty idempotency key. An empty key is rejected because all submissions that used it would
    /// return the same task.
    pub const EMPTY_KEY: &str = "the idempotency key is empty: check for an unset variable, or omit the key";

    /// Validates the specification against all limits.
    ///
    /// # Errors
    /// Returns an error for the first limit that is exceeded.
    pub fn check(&self) -> Result<(), InvalidSpec> {
        let length = |what, text: &str, limit| {
            if text.len() > limit {
                Err(InvalidSpec::TooLong { what, chars: text.len(), limit })
            } else {
                Ok(())
            }
        };
        if self.kind.is_empty() {
            return Err(InvalidSpec::NoKind);
        }
        if self.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(InvalidSpec::PayloadTooLarge { bytes: self.payload.len() });
        }
        if !(-100..=100).contains(&self.priority) {
            return Err(InvalidSpec::Priority(self.priority));
        }
        if self.run_timeout_ms == Some(0) {
            return Err(InvalidSpec::ZeroTimeout);
        }
        if self.retries.max > 1000 {
            return Err(InvalidSpec::TooManyRetries(self.retries.max));
        }
        if self.labels.len() > 32 {
            return Err(InvalidSpec::TooManyLabels(self.labels.len()));
        }
        length("the kind", &self.kind, 64)?;
        length("the name", self.name.as_deref().unwrap_or(""), 256)?;
        length("the idempotency key", self.idempotency_key.as_deref().unwrap_or(""), 256)?;
        for (key, value) in &self.labels {
            length("a label key", key, 64)?;
            length("a label value", value, 256)?;
        }
        self.rules().check()
    }
}

impl Rules {
    fn check(&self) -> Result<(), InvalidSpec> {
        let many = |what, count: usize, limit| {
            if count > limit { Err(InvalidSpec::TooMany { what, count, limit }) } else { Ok(()) }
        };
        many("dependencies", self.after.len(), Self::AFTER_MAX)?;
        many("locks and limits", self.limits.len(), Self::LIMITS_MAX)?;
        many("exit codes", self.permanent_exit_codes.len(), Self::CODES_MAX)?;
        if self.start_at_ms.is_some() && self.delay_ms.is_some() {
            return Err(InvalidSpec::TwoStarts);
        }
        if self.start_at_ms.is_some_and(|ms| ms > Self::START_MS_MAX) {
            return Err(InvalidSpec::NoYear);
        }
        if self.delay_ms.is_some_and(|ms| ms > Self::DELAY_MS_MAX) {
            return Err(InvalidSpec::TooLate);
        }
        if self.progress_timeout_ms == Some(0) {
            return Err(InvalidSpec::ZeroProgressTimeout);
        }
        if self.queue_timeout_ms == Some(0) {
            return Err(InvalidSpec::ZeroQueueTimeout);
        }
        let on_failure = self.on_failure.as_deref().map_or(0, str::len);
        if on_failure > Self::ON_FAILURE_BYTES_MAX {
            let (what, limit) = ("the on-failure command", Self::ON_FAILURE_BYTES_MAX);
            return Err(InvalidSpec::TooLong { what, chars: on_failure, limit });
        }
        let mut keys: Vec<&str> = self.limits.iter().map(|limit| limit.key.as_str()).collect();
        keys.sort_unstable();
        for limit in &self.limits {
            if limit.key.is_empty() || limit.max == 0 {
                return Err(InvalidSpec::EmptyLimit);
            }
            if limit.key.len() > 128 {
                return Err(InvalidSpec::TooLong {
                    what: "a lock or limit key",
                    chars: limit.key.len(),
                    limit: 128,
                });
            }
        }
        if let Some(twice) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(InvalidSpec::LimitTwice { key: twice[0].to_owned() });
        }
        self.placing.as_deref().map_or(Ok(()), Placing::check)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Condition, Dependency, Limit};
    use super::*;
    use crate::TaskId;

    #[test]
    fn limits_are_checked() {
        let with = |change: fn(&mut TaskSpec)| {
            let mut spec = TaskSpec::new("noop", vec![]);
            change(&mut spec);
            spec.check().map_err(|error| error.to_string())
        };
        assert_eq!(with(|_| ()), Ok(()));
        type Change = fn(&mut TaskSpec);
        let refused: [(Change, &str); 9] = [
            (|s| s.payload = vec![0; PAYLOAD_BYTES_MAX + 1], "262145 bytes"),
            (|s| s.priority = 101, "-100 to 100"),
            (|s| s.kind.clear(), "no kind"),
            (|s| s.run_timeout_ms = Some(0), "greater than zero"),
            (|s| s.name = Some("x".repeat(257)), "257 bytes, maximum 256"),
            (
                |s| {
                    s.rules =
                        Some(Box::new(Rules { start_at_ms: Some(1), delay_ms: Some(1), ..Rules::default() }))
                },
                "both a start time and a delay",
            ),
            (
                |s| {
                    let lock = Limit { key: "disk".into(), max: 1 };
                    s.rules = Some(Box::new(Rules { limits: vec![lock.clone(), lock], ..Rules::default() }));
                },
                "duplicate lock or limit key",
            ),
            (
                |s| {
                    let never = Limit { key: "disk".into(), max: 0 };
                    s.rules = Some(Box::new(Rules { limits: vec![never], ..Rules::default() }));
                },
                "at least 1",
            ),
            (
                |s| {
                    let on = Dependency { task: TaskId::from_u128(1), on: Condition::Always };
                    s.rules = Some(Box::new(Rules { after: vec![on; 65], ..Rules::default() }));
                },
                "too many dependencies (65, maximum 64)",
            ),
        ];
        for (change, message) in refused {
            let error = with(change).unwrap_err();
            assert!(error.contains(message), "{error:?} should say {message:?}");
        }
    }
}
