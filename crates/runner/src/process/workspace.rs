//! The check of a command's workspace before its start.

use std::io;

use clock::SharedClock;
use proto::AttemptId;
use proto::job::Workspace;
use proto::message::ResumeAdvice;
use proto::task::AttemptEnd;

use super::Shims;
use crate::attempt::{Ended, NodeProblem};
use crate::fault::Fault;
use crate::workspaces::OpenError;

/// The state of the workspace with which a command starts. Only a cleanup starts with a workspace that is not ready.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access {
    Ready,
    /// The directory could not be checked or prepared. The cleanup receives its path, but starts in another directory.
    Unchecked,
    /// The directory is missing or outdated.
    Lost,
}

/// Opens a workspace. Blocking.
pub(super) fn open(shims: &Shims, workspace: &Workspace, now_ms: u64) -> Result<Access, OpenError> {
    match shims.workspaces.open(workspace, shims.user.as_deref(), now_ms) {
        Ok(()) => Ok(Access::Ready),
        Err(OpenError::Gone | OpenError::Outdated) if workspace.is_for_cleanup => Ok(Access::Lost),
        Err(_) if workspace.is_for_cleanup => Ok(Access::Unchecked),
        Err(error) => Err(error),
    }
}

/// Returns the result of an attempt whose workspace could not be opened.
pub(super) fn rejected(shims: &Shims, attempt: AttemptId, error: OpenError, clock: &SharedClock) -> Ended {
    let node = &shims.node;
    let message = match error {
        OpenError::Gone => format!(
            "the run's workspace no longer exists on {node}, because it was deleted or removed to free space{}",
            ResumeAdvice::StartOver
        ),
        OpenError::Outdated => format!(
            "the run's workspace on {node} lacks the changes of an earlier step, because it was restored from an older \
             snapshot or backup{}",
            ResumeAdvice::StartOver
        ),
        OpenError::NoAccessLists => {
            format!(
                "the steps of a workspace have different users, but the file system on {node} does not support ACLs"
            )
        }
        OpenError::Io(error) => return failed(attempt, &error, clock),
    };
    Ended::never_started(attempt, AttemptEnd::Refused { message }, clock)
}

fn failed(attempt: AttemptId, error: &io::Error, clock: &SharedClock) -> Ended {
    let fault = Fault::own("open a workspace", error);
    let ended = Ended::never_started(attempt, fault.end(), clock);
    Ended { problem: Some(NodeProblem::Fault(fault)), ..ended }
}
