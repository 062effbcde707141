//! A problem with a hint, which is the result type of every check.

use proto::NodeId;
use proto::status::Condition;

use crate::message::{about, advises_waiting};
use crate::suggestion::Remedy;

/// A problem of the cluster, and a hint for solving it.
pub(crate) struct Finding {
    pub(crate) words: String,
    pub(crate) remedy: Option<Remedy>,
}

impl Finding {
    pub(crate) fn new(words: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self { words: words.into(), remedy: Some(remedy.into()) }
    }

    /// Converts the finding to its form in the status.
    pub(crate) fn published(self) -> proto::finding::Finding {
        let (remedy, command) =
            self.remedy.map_or((None, None), |remedy| (Some(remedy.words), remedy.command));
        proto::finding::finding(self.words, remedy, command)
    }
}

/// Converts the condition that a member has reported into a finding that names the member.
pub(crate) fn of_member(node: &NodeId, condition: &Condition) -> Finding {
    Finding {
        words: about(node.as_str(), &condition.words),
        remedy: condition.remedy.as_ref().map(|remedy| on(node, remedy).into()),
    }
}

/// Prefixes a hint with "on NODE:", unless it only advises waiting.
pub(crate) fn on(node: &NodeId, remedy: &str) -> String {
    if advises_waiting(remedy) { remedy.to_owned() } else { format!("on {node}: {remedy}") }
}
