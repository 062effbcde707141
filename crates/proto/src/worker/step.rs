//! The JSON form of the `step` of a start.

use serde::{Serialize, Serializer};

use crate::job::StepOf;

#[derive(Serialize)]
struct JsonStep<'a> {
    #[serde(flatten)]
    step: &'a StepOf,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    cleanup: bool,
}

/// Serializes a step, and in JSON marks the cleanup of a workflow. The node that responds to the worker derives
/// the mark, so it is not stored and does not depend on the leader's release.
pub(super) fn serialize<S: Serializer>(step: &Option<Box<StepOf>>, to: S) -> Result<S::Ok, S::Error> {
    match step.as_deref().filter(|_| to.is_human_readable()) {
        Some(step) => {
            let cleanup = step.workflow.is_some() && step.undoes.is_some();
            to.serialize_some(&JsonStep { step, cleanup })
        }
        None => step.serialize(to),
    }
}
