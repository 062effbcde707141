//! A problem with a hint, which is the result type of every check.

use proto::NodeId;
use proto::status::Condition;

use crate::message::{about, advises_waiting};
use crate::suggestion::Suggestion;

/// A problem of the cluster, and a hint for solving it.
pub(crate) struct Finding {
    pub(crate) message: String,
    pub(crate) hint: Option<Suggestion>,
}

impl Finding {
    pub(crate) fn new(message: impl Into<String>, hint: impl Into<Suggestion>) -> Self {
        Self { message: message.into(), hint: Some(hint.into()) }
    }

    /// Converts the finding to its form in the status.
    pub(crate) fn published(self) -> proto::finding::Finding {
        let (hint, command) = self.hint.map_or((None, None), |hint| (Some(hint.message), hint.command));
        proto::finding::finding(self.message, hint, command)
    }
}

/// Converts the condition that a member has reported into a finding that names the member.
pub(crate) fn of_member(node: &NodeId, condition: &Condition) -> Finding {
    Finding {
        message: about(node.as_str(), &condition.words),
        hint: condition.remedy.as_ref().map(|hint| on(node, hint).into()),
    }
}

/// Prefixes a hint with "on NODE:", unless it only advises waiting.
pub(crate) fn on(node: &NodeId, hint: &str) -> String {
    if advises_waiting(hint) { hint.to_owned() } else { format!("on {node}: {hint}") }
}
