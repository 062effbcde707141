//! The ends of attempts, until the leader has acknowledged them.

use std::time::Duration;

use client::values::Value;
use proto::AttemptId;
use proto::value::REFERENCE_BYTES_MAX;
use proto::worker::{WorkerEnd, WorkerOutcome};

use super::running::Running;
use crate::failure::{Raised, Retry};
use crate::upload::Content;

/// An unacknowledged end.
pub(super) struct Ended {
    pub(super) end: WorkerEnd,
    /// Set if the leader can request the upload of the result.
    retained: Option<Box<Retained>>,
}

struct Retained {
    running: Running,
    /// The result, if the end has its reference.
    value: Option<Value>,
}

impl Ended {
    /// Returns the end of an attempt that has run. `value` is the result, if it has been uploaded.
    pub(super) fn new(end: WorkerEnd, running: Running, value: Option<Value>) -> Self {
        let is_long = end.result.as_ref().is_some_and(|result| result.len() > REFERENCE_BYTES_MAX);
        Self { end, retained: (is_long || value.is_some()).then(|| Box::new(Retained { running, value })) }
    }

    /// Returns the end of an attempt that has not begun.
    pub(super) fn unstarted(end: WorkerEnd) -> Self {
        Self { end, retained: None }
    }

    /// Like [`unstarted`](Self::unstarted), without a cause or a delay.
    pub(super) fn declined(attempt: AttemptId) -> Self {
        Self::unstarted(plain_end(attempt, WorkerOutcome::Declined))
    }

    /// Returns the size of the uploaded result, in bytes.
    pub(super) fn retained_bytes(&self) -> u64 {
        self.retained.as_ref().and_then(|retained| retained.value.as_ref()).map_or(0, Value::bytes)
    }

    pub(super) fn can_upload(&self) -> bool {
        self.retained.is_some()
    }

    /// Returns the attempt and its result, if it [can be uploaded](Self::can_upload).
    pub(super) fn into_upload(self) -> Option<(Running, Content)> {
        let Retained { running, value } = *self.retained?;
        Some((running, value.map(Content::Value).or(self.end.result.map(Content::Text))?))
    }
}

pub(super) fn declined_end(attempt: AttemptId, delay: Duration, message: &str) -> WorkerEnd {
    WorkerEnd {
        outcome: WorkerOutcome::Declined,
        ..failed_end(attempt, Raised::new(Retry::After(delay), message))
    }
}

/// Declines an attempt whose download has failed. The leader then prefers tasks without large values.
pub(super) fn unavailable_end(attempt: AttemptId, delay: Duration, message: &str) -> WorkerEnd {
    let mut end = declined_end(attempt, delay, message);
    end.error.get_or_insert_default().type_name = proto::value::DOWNLOAD_FAILED.to_owned();
    end
}

pub(super) fn failed_end(attempt: AttemptId, Raised { error, retry }: Raised) -> WorkerEnd {
    WorkerEnd {
        error: Some(error),
        permanent: retry == Retry::Never,
        snoozed: matches!(retry, Retry::Snooze(_)),
        retry_after_ms: match retry {
            Retry::After(delay) | Retry::Snooze(delay) => Some(proto::millis(delay)),
            Retry::WithBackoff | Retry::Never => None,
        },
        ..plain_end(attempt, WorkerOutcome::Failed)
    }
}

pub(super) fn plain_end(attempt: AttemptId, outcome: WorkerOutcome) -> WorkerEnd {
    WorkerEnd {
        attempt,
        outcome,
        result: None,
        error: None,
        permanent: false,
        retry_after_ms: None,
        checkpoint: None,
        started_ms: None,
        snoozed: false,
        isolate: false,
        log: None,
        decision: None,
        output: None,
        decided: None,
    }
}
