//! Messages that one component prints and another parses, because the released types have no field for their meaning.
//!
//! Nodes and clients of different releases exchange most of these texts, so they must not change. Compare them only here:
//! `cargo xtask check prose` rejects that elsewhere.

use std::fmt;

use crate::api::{ApiError, ApiErrorKind};
use crate::notify::VARIOUS;
use crate::task::TaskState;
use crate::worker::JOIN_PREFIX;

/// The text with which an overloaded runner rejects a read of output.
pub const TOO_MANY_READS: &str = "too many reads of output at a time: ask again";
/// The text that users see in place of [`TOO_MANY_READS`].
pub const TOO_MANY_READS_SHOWN: &str = "too many concurrent reads of task output: retry later";
/// The start of an error that reports a failure to open a session.
pub const NO_SESSION: &str = "no session with ZooKeeper";
/// The start of a node's problem while it cannot rejoin the cluster. The error follows.
pub const REJOINING: &str = "joining again: ";
/// The end of an error that reports data of a later release.
pub const UPGRADE_HINT: &str = ": upgrade this node";
/// The message of an attempt whose handler postponed its task. The released formats store such an attempt as failed.
pub const SNOOZED: &str = "snoozed; does not count toward the attempt limit";
/// The action that a runner names after "cannot" if a command's file of variables is missing or invalid.
pub const READ_ENV_FILE: &str = "read env_file";
/// The end of the stored progress message of a workflow whose decision keeps failing.
pub const SUSPENDED: &str = "; suspended";
/// The command that the status recommends until an operator has accepted a rollback.
pub const ACCEPT_ROLLBACK: &str = "taskd cluster accept-rollback";
pub(crate) const EXIT: &str = "exit ";
pub(crate) const SIGNAL: &str = "signal ";
pub(crate) const OUTPUT: &str = "; output: ";
const FOR_ITEM: &str = " for item ";

/// The maximum length of an item's value in the note of a run, in bytes.
const ITEM_BYTES_MAX: usize = 80;

/// The cause of an [`ApiError`], where its kind is too coarse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// The runner is overloaded with reads of output. The kind is `Internal`, because released clients retry only that kind.
    TooManyReads,
    /// The task does not exist or was purged.
    UnknownTask,
}

impl ErrorCause {
    /// Parses the message of an error.
    pub fn parse(message: &str) -> Option<Self> {
        let is_missing = message.contains(" not found") || message.contains(" was purged");
        if message.starts_with("task ") && is_missing {
            return Some(Self::UnknownTask);
        }
        message.contains(TOO_MANY_READS).then_some(Self::TooManyReads)
    }
}

/// Advice to resume a run with an option, because a plain retry would fail again. `Display` prints a trailing clause.
///
/// It is part of the message of an attempt or of a step's note, which the leader copies into the note of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResumeAdvice {
    /// Repeat all steps in a new workspace.
    StartOver,
    /// Continue with the job's current definition.
    CurrentDefinition,
    /// Treat the pending cleanups as done, because one of them can never run.
    SkipCleanup,
}

impl ResumeAdvice {
    /// Returns the advice that the text contains. A cleanup comes first, because it precedes any other step of a resumed run.
    pub fn find(text: &str) -> Option<Self> {
        [Self::SkipCleanup, Self::StartOver, Self::CurrentDefinition]
            .into_iter()
            .find(|advice| text.contains(&advice.to_string()))
    }
}

impl fmt::Display for ResumeAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StartOver => "; use taskd job resume --start-over",
            Self::CurrentDefinition => "; use taskd job resume --current-definition",
            Self::SkipCleanup => "; to continue without this cleanup, use taskd job resume --skip-cleanup",
        })
    }
}

/// The type of section that a line of [`Applied::changes`](crate::vip::Applied::changes) describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSection {
    /// A virtual IP service.
    Service,
    /// A job.
    Job,
    /// A schedule.
    Schedule,
    /// The quota of a kind.
    Quota,
    /// A notification target.
    Notify,
}

impl ConfigSection {
    /// Returns the start of the lines about such a section. The section's name follows.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Service => "service ",
            Self::Job => "job ",
            Self::Schedule => "schedule ",
            Self::Quota => "quota ",
            Self::Notify => "notify ",
        }
    }

    /// Parses the start of a line.
    pub fn of_change(line: &str) -> Option<Self> {
        let all = [Self::Service, Self::Job, Self::Schedule, Self::Quota, Self::Notify];
        all.into_iter().find(|section| line.starts_with(section.prefix()))
    }
}

/// Returns an error with the cause [`ErrorCause::UnknownTask`].
pub fn task_not_found(id: impl fmt::Display) -> ApiError {
    ApiError::new(ApiErrorKind::NotFound, format!("task {id} not found"))
}

/// Like [`task_not_found`], for a task that retention may have purged. `state` is its final state, if that is still known.
pub fn task_purged(id: impl fmt::Display, state: Option<TaskState>) -> ApiError {
    let message = match state {
        Some(state) => format!("task {id} was purged (see tasks.retention_*); its final state was {state}"),
        None => format!(
            "task {id} not found; it may have finished and been purged (see tasks.retention_* and \
             taskd task list)"
        ),
    };
    ApiError::new(ApiErrorKind::NotFound, message)
}

/// Replaces [`TOO_MANY_READS`] with the wording for users.
pub fn reworded(message: &str) -> String {
    message.replace(TOO_MANY_READS, TOO_MANY_READS_SHOWN)
}

/// Returns true if the attempt's handler postponed its task, which is not a failure.
pub fn is_snoozed(end: &crate::task::AttemptEnd) -> bool {
    matches!(end, crate::task::AttemptEnd::Failed { message } if message == SNOOZED)
}

/// Returns true if a command did not start because of its file of variables.
pub fn is_env_file_fault(end: &crate::task::AttemptEnd) -> bool {
    matches!(end, crate::task::AttemptEnd::Failed { message } if message.contains(READ_ENV_FILE))
}

/// Returns true if a printed [`AttemptEnd`](crate::task::AttemptEnd) is an exit code or a signal, and thus has no free text.
pub fn is_exit_status(outcome: &str) -> bool {
    outcome.starts_with(EXIT) || outcome.starts_with(SIGNAL)
}

/// Returns the clause with which the note of a run names a failed item.
pub fn item_clause(index: u32, value: Option<&str>) -> String {
    let Some(value) = value else { return format!("{FOR_ITEM}{index}") };
    let value = text::excerpt(value, ITEM_BYTES_MAX).replace('"', "'").replace(text::is_hidden, " ");
    format!("{FOR_ITEM}{index} \"{value}\"")
}

/// Removes the value from each [`item_clause`] in a note.
pub fn without_item(mut note: &str) -> String {
    let mut result = String::new();
    while let Some((_, after)) = note.split_once(FOR_ITEM) {
        let rest = after.trim_start_matches(|c: char| c.is_ascii_digit());
        result.push_str(&note[..note.len() - rest.len()]);
        note = rest.strip_prefix(" \"").and_then(|value| value.split_once('"')).map_or(rest, |(_, end)| end);
    }
    result + note
}

/// Reverses [`with_output`](crate::cause::with_output).
pub fn without_output(cause: &str) -> &str {
    cause.split_once(OUTPUT).map_or(cause, |(cause, _)| cause)
}

/// Returns the error in the problem of a node that is rejoining, unless it only reports the missing session.
pub fn rejoin_error(problem: &str) -> Option<&str> {
    Some(problem.strip_prefix(REJOINING).unwrap_or(problem)).filter(|error| !error.starts_with(NO_SESSION))
}

/// Returns the error without its [`UPGRADE_HINT`], or `None` if it does not report data of a later release.
pub fn upgrade_error(problem: &str) -> Option<&str> {
    problem.strip_suffix(UPGRADE_HINT)
}

/// Returns true if a workflow's progress message ends with [`SUSPENDED`].
pub fn is_suspended(progress: &str) -> bool {
    progress.ends_with(SUSPENDED)
}

/// Returns true if a command line is [`ACCEPT_ROLLBACK`], with any name for the binary.
pub fn is_accept_rollback(line: &str) -> bool {
    line.ends_with(ACCEPT_ROLLBACK.trim_start_matches("taskd "))
}

/// Returns true if a task's name starts with [`JOIN_PREFIX`].
pub fn is_join_name(name: &str) -> bool {
    name.starts_with(JOIN_PREFIX)
}

/// Returns true if a notice's subject is [`VARIOUS`].
pub fn has_multiple_subjects(subject: &str) -> bool {
    subject == VARIOUS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_messages_are_recognized() {
        for (message, cause) in [
            ("node n1: too many reads of output at a time: ask again", Some(ErrorCause::TooManyReads)),
            ("task 1f was purged (see tasks.retention_*)", Some(ErrorCause::UnknownTask)),
            (&task_not_found("1f").message, Some(ErrorCause::UnknownTask)),
            (&task_purged("1f", None).message, Some(ErrorCause::UnknownTask)),
            (&task_purged("1f", Some(TaskState::Failed)).message, Some(ErrorCause::UnknownTask)),
            ("schedule nightly not found", None),
        ] {
            assert_eq!(ErrorCause::parse(message), cause, "{message}");
        }
        assert_eq!(["exit 3", "signal 9", "failed: exit 3"].map(is_exit_status), [true, true, false]);
        assert_eq!(upgrade_error("format 9 is too new: upgrade this node"), Some("format 9 is too new"));
        assert_eq!(["0 of 2 steps; suspended", "0 of 2 steps"].map(is_suspended), [true, false]);
        let lines = [ACCEPT_ROLLBACK, "my-app cluster accept-rollback", "taskd cluster status"];
        assert_eq!(lines.map(is_accept_rollback), [true, true, false]);
    }

    #[test]
    fn any_item_can_be_removed_from_a_note() {
        let long = "ü ".repeat(99);
        for value in [None, Some(""), Some(r#"{"a": " for item 2 "}"#), Some(long.as_str())] {
            let note = format!("step a failed{}: no \"b\"", item_clause(12, value));
            assert_eq!(without_item(&note), "step a failed for item 12: no \"b\"");
        }
    }

    #[test]
    fn advice_to_resume_has_the_released_text() {
        for (advice, text) in [
            (ResumeAdvice::StartOver, "; use taskd job resume --start-over"),
            (ResumeAdvice::CurrentDefinition, "; use taskd job resume --current-definition"),
        ] {
            assert_eq!(advice.to_string(), text);
            let note = format!("step a failed: no workspace{advice}; 1 of 2 nodes succeeded");
            assert_eq!(ResumeAdvice::find(&note), Some(advice));
        }
        assert_eq!(ResumeAdvice::find("resume the run later, or use taskd job resume --start-over"), None);
    }
}
