//! The rule that decides whose output a caller can read.

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::ApiError;
use crate::job::JobName;
use crate::task::TaskSpec;

/// The rights of a caller to read output, according to the node that received its request. That node
/// overwrites the value. The default permits nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutputAccess {
    /// Whether the caller can read all output.
    pub is_operator: bool,
    /// The owner whose tasks are the caller's own, if any.
    pub owner: Option<Box<str>>,
    /// Whether the caller has a role, and so may know which tasks exist.
    pub has_role: bool,
    /// Whether the caller has a `submit` grant.
    pub can_submit: bool,
    /// The patterns of the caller's `run` grant.
    pub run: Vec<String>,
    /// The patterns of the caller's `view` grant.
    pub view: Vec<String>,
}

impl OutputAccess {
    /// Returns the rights of an operator.
    pub fn all() -> Self {
        Self { is_operator: true, ..Self::default() }
    }

    /// Returns the job of a run or of one of its steps.
    pub fn job_of(spec: &TaskSpec) -> Option<&JobName> {
        let rules = spec.rules();
        rules.job.as_ref().or_else(|| rules.step.as_ref()?.job.as_ref())
    }

    /// Checks that the caller can read the output of a task.
    ///
    /// # Errors
    /// Access is denied. For a caller without a role, the error is that of a missing task.
    pub fn check(&self, id: TaskId, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_parts(id, spec.owner.as_deref(), Self::job_of(spec))
    }

    /// Like [`check`](Self::check), for the task's owner and [job](Self::job_of).
    ///
    /// # Errors
    /// Access is denied.
    pub fn check_parts(
        &self,
        id: TaskId,
        owner: Option<&str>,
        job: Option<&JobName>,
    ) -> Result<(), ApiError> {
        let covers = |patterns: &[String]| {
            job.is_some_and(|job| patterns.iter().any(|pattern| text::matches_pattern(pattern, job.as_str())))
        };
        let is_own = owner.is_some() && owner == self.owner.as_deref();
        let is_granted = self.has_role || covers(&self.run) || job.is_none() && self.can_submit;
        if self.is_operator || is_own && is_granted || covers(&self.view) {
            Ok(())
        } else if self.has_role {
            Err(ApiError::forbidden(format!(
                "permission denied: only its owner and operators can read the output of task {id}"
            )))
        } else {
            Err(crate::message::task_not_found(id))
        }
    }
}
