//! Causes of attempt outcomes that the released formats encode as text. Only this module parses and prints that text.

use proto::runner::{GIVEN_UP, NODE_STOPPED};
use proto::task::AttemptEnd;

/// A cause of an attempt's outcome on which decisions depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndCause {
    /// No runner or worker began the attempt.
    NeverStarted,
    /// The node was shut down gracefully.
    NodeStopped,
    /// The worker reported the loss. The detail is the worker's text, which not every reader may see.
    LostByWorker,
    /// The worker returned the attempt unfinished.
    ReleasedByWorker,
    /// The handler postponed its task.
    Snoozed,
    /// The separately stored payload no longer exists.
    PayloadMissing,
}

impl EndCause {
    /// Returns the released text, which must never change.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NeverStarted => "never started: ",
            Self::NodeStopped => NODE_STOPPED,
            Self::LostByWorker => "the worker lost the attempt",
            Self::ReleasedByWorker => "the worker released the attempt",
            Self::Snoozed => proto::message::SNOOZED,
            Self::PayloadMissing => "the payload is no longer in the task log",
        }
    }

    /// Parses the cause of a stored or reported outcome.
    pub fn of(end: &AttemptEnd) -> Option<Self> {
        let losses = [Self::NeverStarted, Self::NodeStopped, Self::LostByWorker, Self::ReleasedByWorker];
        match end {
            AttemptEnd::Lost { reason } => losses.into_iter().find(|it| reason.starts_with(it.as_str())),
            AttemptEnd::Failed { message } => Some(Self::Snoozed).filter(|it| message == it.as_str()),
            AttemptEnd::Refused { message } => Some(Self::PayloadMissing).filter(|it| message == it.as_str()),
            _ => None,
        }
    }

    /// Parses the reason with which a runner has rejected a start.
    pub fn of_rejection(reason: &str) -> Option<Self> {
        (reason == GIVEN_UP).then_some(Self::NeverStarted)
    }

    /// Returns the outcome to store. Only losses have a `detail`.
    pub fn to_end(self, detail: Option<&str>) -> AttemptEnd {
        let text = self.as_str().to_owned();
        match (self, detail) {
            (Self::Snoozed, _) => AttemptEnd::Failed { message: text },
            (Self::PayloadMissing, _) => AttemptEnd::Refused { message: text },
            (_, None) => AttemptEnd::Lost { reason: text },
            (Self::NeverStarted, Some(detail)) => AttemptEnd::Lost { reason: text + detail },
            (_, Some(detail)) => AttemptEnd::Lost { reason: text + ": " + detail },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EndCause::{self, *};

    #[test]
    fn causes_round_trip_through_the_released_text() {
        for (cause, text) in [
            (NeverStarted, "lost: never started: x"),
            (NodeStopped, "lost: the node was stopped: x"),
            (LostByWorker, "lost: the worker lost the attempt: x"),
            (ReleasedByWorker, "lost: the worker released the attempt: x"),
            (Snoozed, "snoozed; does not count toward the attempt limit"),
            (PayloadMissing, "failed permanently: the payload is no longer in the task log"),
        ] {
            let end = cause.to_end(Some("x"));
            assert_eq!((&*end.to_string(), EndCause::of(&end)), (text, Some(cause)));
        }
    }
}
