//! Feed messages, which every reader may see: they name tasks and executables, but never arguments, variables or output.

use std::borrow::Cow;

use proto::NodeId;
use proto::change::{Change, Subject};
use proto::task::{AttemptEnd, TaskState};
use task_engine::label;
use task_store::{EndCause, Moved, Task};
use text::count;

use crate::changes::{Entry, FeedEvent};
use crate::core::Core;

impl Core {
    /// Formats an entry. `leader` is this node.
    pub(crate) fn change(&self, id: String, entry: &Entry, leader: &NodeId) -> Change {
        let new = |what, message| Change {
            id,
            at_ms: entry.at_ms,
            what,
            task: None,
            node: None,
            state: None,
            words: message,
        };
        match &entry.event {
            FeedEvent::Leads => Change {
                node: Some(leader.clone()),
                ..new(
                    Subject::Leader,
                    format!("{leader} leads (epoch {})", self.engine.settings().token.epoch),
                )
            },
            FeedEvent::Moved(moved) if moved.count > 1 => {
                Change { state: Some(moved.to.to_string()), ..new(subject(moved), self.many(moved)) }
            }
            FeedEvent::Moved(moved) => {
                let task = self.db().get(moved.task);
                let attempt = task.and_then(|task| task.attempt(moved.attempt));
                let node = attempt.map(|attempt| attempt.node.clone()).filter(|_| moved.from.is_some());
                let end = attempt.and_then(|attempt| attempt.end.as_ref());
                let message = one(moved, task, node.as_ref(), end);
                Change {
                    task: Some(moved.task),
                    node,
                    state: Some(moved.to.to_string()),
                    ..new(subject(moved), message)
                }
            }
            FeedEvent::ScheduleFailed(schedule, task) => Change {
                task: Some(*task),
                ..new(Subject::Schedule, format!("the last run of schedule {schedule} failed"))
            },
            FeedEvent::Node(node, state, message) => Change {
                node: Some(node.clone()),
                state: Some((*state).to_owned()),
                ..new(Subject::Node, format!("{node} {message}"))
            },
            FeedEvent::Cluster(message) => new(Subject::Cluster, message.clone()),
            FeedEvent::Vip(node, message) => {
                Change { node: Some(node.clone()), ..new(Subject::Vip, message.clone()) }
            }
        }
    }

    /// Describes a state change of many similar tasks.
    fn many(&self, moved: &Moved) -> String {
        let name = |id| self.db().get(id).map(label);
        let (first, last) = match (name(moved.task), name(moved.last)) {
            (Some(first), Some(last)) => (first, last),
            // One of the tasks has been purged, but their names are equal up to the first digit.
            (Some(name), None) | (None, Some(name)) => {
                let stem = name.split(|c: char| c.is_ascii_digit()).next().unwrap_or_default().to_owned();
                (name, stem)
            }
            (None, None) => Default::default(),
        };
        let common = first.char_indices().zip(last.chars()).find(|((_, a), b)| a != b);
        let common = match common {
            Some(((at, _), _)) => first.get(..at).unwrap_or_default(),
            None if first.len() <= last.len() => &first,
            None => &last,
        };
        let whole = first == last;
        let common = if whole {
            common
        } else {
            common.trim_end_matches(|c: char| c.is_ascii_digit() || "-_./: #".contains(c))
        };
        let tasks = format!("{} tasks", count(u64::from(moved.count)));
        let what = match (moved.from, moved.to) {
            (None, TaskState::Cancelled) => "were submitted and immediately cancelled",
            (None, _) => "were submitted",
            (_, TaskState::Scheduled) => "are waiting for their start time",
            (_, TaskState::Blocked) => "are waiting for dependencies",
            (Some(from), TaskState::Queued) if from.is_final() => "are queued again",
            (_, TaskState::Queued) => "are queued",
            (_, TaskState::Running) => "were started",
            (_, TaskState::Retrying) => "failed and will be retried",
            (_, TaskState::Cancelling) => "are being cancelled",
            (_, TaskState::Succeeded) => "succeeded",
            (_, TaskState::Cancelled) => "were cancelled",
            (_, TaskState::Failed) => "failed",
            (_, TaskState::TimedOut) => "timed out",
            (_, TaskState::Lost) => "were lost because their nodes failed",
            (_, TaskState::Dead) => "exhausted their attempts",
        };
        if common.is_empty() { format!("{tasks} {what}") } else { format!("{common}: {tasks} {what}") }
    }
}

/// Returns the subject by which clients hide the routine decisions of workflows.
fn subject(moved: &Moved) -> Subject {
    let has_failed = moved.to == TaskState::Retrying || moved.to.is_failure();
    if moved.is_decision && !has_failed { Subject::Decision } else { Subject::Task }
}

/// Describes a state change of one task. `node` and `end` belong to its newest attempt at that time.
fn one(moved: &Moved, task: Option<&Task>, node: Option<&NodeId>, end: Option<&AttemptEnd>) -> String {
    // The task may have been purged since.
    let name = task.map_or_else(|| "a task".to_owned(), label);
    let on = node.map(|node| format!(" on {node}")).unwrap_or_default();
    let tried = moved.attempt > 0;
    let how = end.filter(|_| tried).map(|end| format!(": {}", reason(end))).unwrap_or_default();
    match (moved.from, moved.to) {
        (_, TaskState::Blocked) if let Some(gate) = task.and_then(Task::gate) => {
            match (&gate.signal, &gate.topic) {
                (Some(_), _) => format!("{name} is waiting for a signal"),
                (_, Some(_)) => format!("{name} is waiting for a message"),
                _ => format!("{name} is sleeping"),
            }
        }
        (None, TaskState::Scheduled) => format!("{name} was submitted and is waiting for its start time"),
        (_, TaskState::Blocked) if task.is_some_and(Task::reboots) => {
            format!("{name} is waiting for its node to reboot")
        }
        (None, TaskState::Blocked) => format!("{name} was submitted and is waiting for dependencies"),
        (None, TaskState::Cancelled) => format!("{name} was submitted and immediately cancelled"),
        (None, _) => format!("{name} was submitted"),
        (Some(TaskState::Running), TaskState::Scheduled) if task.and_then(Task::polling).is_some() => {
            format!("{name} is waiting for its next check")
        }
        (_, TaskState::Scheduled) => format!("{name} is waiting for its start time"),
        (_, TaskState::Blocked) => format!("{name} is waiting for dependencies"),
        (Some(TaskState::Running), TaskState::Queued) => format!("{name} is queued again{how}"),
        (Some(from), TaskState::Queued) if from.is_final() => format!("{name} is queued again"),
        (_, TaskState::Queued) => format!("{name} is queued"),
        (_, TaskState::Running) if moved.attempt > 1 => {
            format!("{name} is running{on} (attempt {})", moved.attempt)
        }
        (_, TaskState::Running) => format!("{name} is running{on}"),
        (_, TaskState::Retrying) => format!("{name} failed{on} and will be retried{how}"),
        (_, TaskState::Cancelling) => format!("{name} is being cancelled"),
        (_, TaskState::Succeeded) => format!("{name} succeeded{on}"),
        (_, TaskState::Cancelled) => format!("{name} was cancelled"),
        (_, TaskState::Failed) => format!("{name} failed{on}{how}"),
        (_, TaskState::TimedOut) => format!("{name} timed out{on}"),
        (_, TaskState::Lost) => format!("{name} was lost{how}"),
        (_, TaskState::Dead) if moved.attempt == 1 => {
            format!("{name} failed permanently after 1 attempt{how}")
        }
        (_, TaskState::Dead) => format!("{name} failed permanently after {} attempts{how}", moved.attempt),
    }
}

/// Describes an attempt's outcome, without any message that its task may have written.
fn reason(end: &AttemptEnd) -> Cow<'static, str> {
    match end {
        AttemptEnd::Exited { .. } | AttemptEnd::Signaled { .. } => end.to_string().into(),
        AttemptEnd::TimedOut => "timed out".into(),
        AttemptEnd::NoProgress { .. } => "no progress reported".into(),
        AttemptEnd::Cancelled => "terminated".into(),
        _ if let Some(cause @ (EndCause::LostByWorker | EndCause::Snoozed)) = EndCause::of(end) => {
            cause.as_str().into()
        }
        AttemptEnd::Lost { reason } => reason.clone().into(),
        AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. } => "see taskd task why for the error".into(),
    }
}
