//! The reasons of lost attempts that the runner parses. Shims of earlier releases record them, so the texts must not change.

use proto::task::AttemptEnd;

const FENCE_EXPIRED: &str = "no leader renewed the node's permission to run attempts in time";
const NODE_PREFIX: &str = "its node ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Loss<'a> {
    /// The shim terminated the attempt at its deadline.
    #[error("{FENCE_EXPIRED}")]
    FenceExpired,
    /// The node failed. The text is a clause without its subject.
    #[error("{NODE_PREFIX}{0}")]
    NodeFault(&'a str),
}

impl<'a> Loss<'a> {
    pub(crate) fn of(end: &'a AttemptEnd) -> Option<Self> {
        match end {
            AttemptEnd::Lost { reason } if reason == FENCE_EXPIRED => Some(Self::FenceExpired),
            AttemptEnd::Lost { reason } => reason.strip_prefix(NODE_PREFIX).map(Self::NodeFault),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_round_trip_through_the_released_text() {
        for (loss, text) in [
            (Loss::FenceExpired, "no leader renewed the node's permission to run attempts in time"),
            (Loss::NodeFault("has no space"), "its node has no space"),
        ] {
            assert_eq!(loss.to_string(), text);
            let end = AttemptEnd::Lost { reason: text.to_owned() };
            assert_eq!(Loss::of(&end), Some(loss));
        }
    }
}
