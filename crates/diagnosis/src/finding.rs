//! A problem with its remedy: the result of every check.

use proto::NodeId;
use proto::status::Condition;

use crate::message::advises_waiting;
use crate::phrases::about;
use crate::remedy::Remedy;

/// A problem of the cluster, and the way to solve it.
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

/// Converts the description that a member has given of itself into a problem with its remedy.
pub(crate) fn of_member(node: &NodeId, condition: &Condition) -> Finding {
    Finding {
        words: about(node.as_str(), &condition.words),
        remedy: condition.remedy.as_ref().map(|remedy| on(node, remedy).into()),
    }
}

/// Adds "on NODE:" to advice that has to be followed on that machine. Advice to wait stays as it is.
pub(crate) fn on(node: &NodeId, remedy: &str) -> String {
    if advises_waiting(remedy) { remedy.to_owned() } else { format!("on {node}: {remedy}") }
}
