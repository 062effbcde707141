//! The stream of task events. Each reader has a cursor of its own. Events are not written to the log.

use proto::TaskId;
use proto::schedule::ScheduleName;
use proto::task::{TaskSpec, TaskState};

use super::Database;
use crate::moved::Moved;
use crate::tally::Tally;

/// An event in the current term. The task may have changed again, or been purged, by the time that the event is read.
///
/// The database publishes `Moved` and `Finished`, and its users publish the others.
#[derive(Clone, Debug)]
pub enum TaskEvent {
    /// A task was created or changed its state at this time, in Unix milliseconds.
    Moved(u64, Moved),
    /// A task reached this final state.
    Finished(TaskId, TaskState),
    /// A command succeeded, and its output ended with this text.
    Output(TaskId, String),
    /// The lock or limit with this key may admit another holder.
    LockReleased(String),
    /// A run may be able to start, to continue or to finish.
    RunReady(TaskId),
    /// A finished run was retried.
    RunRetried(TaskId),
    /// The task of a step finished, other than in a workflow.
    StepFinished(TaskId),
    /// Ticks of a schedule did not run on time.
    TicksMissed(Box<MissedTicks>),
    /// A schedule was removed.
    ScheduleRemoved(ScheduleName),
}

/// The details of [`TaskEvent::TicksMissed`].
#[derive(Clone, Debug)]
pub struct MissedTicks {
    /// The schedule's name.
    pub schedule: ScheduleName,
    /// The schedule's task at the time of the ticks.
    pub spec: TaskSpec,
    /// `Late` if the ticks can still run, and otherwise `Missed`.
    pub event: proto::notify::Event,
    /// The number of ticks.
    pub count: u64,
    /// The run that caused the event.
    pub task: Option<TaskId>,
    /// The explanation for users.
    pub reason: &'static str,
}

/// The number of events that a reader has consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventCursor(u64);

impl Database {
    /// Appends an event to the stream.
    pub fn publish(&mut self, event: TaskEvent) {
        self.events.push(event);
    }

    /// Returns the events after `cursor`, oldest first.
    #[inline]
    pub fn peek_events(&self, cursor: EventCursor) -> &[TaskEvent] {
        &self.events[(cursor.0 - self.discarded.0) as usize..]
    }

    /// Returns the events after `cursor`, and advances it.
    #[inline]
    pub fn read_events(&self, cursor: &mut EventCursor) -> &[TaskEvent] {
        let events = self.peek_events(*cursor);
        cursor.0 += events.len() as u64;
        events
    }

    /// Frees the events before `cursor`, which must be that of the slowest reader.
    pub fn discard_events(&mut self, cursor: EventCursor) {
        if cursor > self.discarded {
            self.events = self.events.split_off((cursor.0 - self.discarded.0) as usize);
            self.discarded = cursor;
        }
    }

    /// Returns the counts of the changes since the last call.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }
}
