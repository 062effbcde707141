//! Tracks the attempts whose output clients are reading, so that retention does not remove it during the read.

use std::collections::BTreeMap;

use proto::AttemptId;

/// Time for which output is protected after a read, in milliseconds. Blocked clients send a zero-length read every five seconds.
const HOLD_MS: u64 = 60_000;

/// Upper bound on the protected attempts, which are stored in addition to the configured number.
const ATTEMPTS_MAX: usize = 1_024;

/// Kind of a read of output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// The client reads a part of the output, and will request more.
    Part,
    /// The client reads the end of the output.
    Last,
    /// The client is blocked and reads nothing. Another client's last read does not cancel this protection.
    Paused,
}

/// Times until which an attempt's output is protected, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Until {
    reading_ms: u64,
    paused_ms: u64,
}

/// The attempts whose output is being read.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    attempts: BTreeMap<AttemptId, Until>,
}

impl Readers {
    /// Records a read of an attempt's output.
    pub(crate) fn read(&mut self, attempt: AttemptId, read: Read, now_ms: u64) {
        if !self.contains(attempt) && (read == Read::Last || self.attempts.len() >= ATTEMPTS_MAX) {
            return;
        }
        let until = self.attempts.entry(attempt).or_default();
        match read {
            Read::Part => until.reading_ms = now_ms.saturating_add(HOLD_MS),
            Read::Last => until.reading_ms = 0,
            Read::Paused => until.paused_ms = now_ms.saturating_add(HOLD_MS),
        }
    }

    /// Removes the protection of output that is no longer being read.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.attempts.retain(|_, until| until.reading_ms.max(until.paused_ms) > now_ms);
    }

    pub(crate) fn contains(&self, attempt: AttemptId) -> bool {
        self.attempts.contains_key(&attempt)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = AttemptId> {
        self.attempts.keys().copied()
    }
}
