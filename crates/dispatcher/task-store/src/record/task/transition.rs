//! The state machine of a task.

use proto::task::{Dependency, TaskState};

use super::Task;

/// A change of a task's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// Waits for dependencies, or for the reboot that the task has begun.
    Block,
    /// Waits for a start time.
    Delay,
    /// Waits for a slot.
    Queue,
    /// Begins an attempt, or a round of a run.
    Start,
    /// Waits for an automatic retry.
    BackOff,
    /// Waits for the running attempt or steps to terminate.
    Stop,
    /// Enters this final state at this time, in Unix milliseconds.
    Finish(TaskState, u64),
    /// Queues a finished task for a manual retry.
    Reopen,
}

impl Task {
    /// Returns the current state.
    #[inline]
    pub const fn state(&self) -> TaskState {
        self.state
    }

    /// Applies a state transition. This is the only function that changes the state.
    ///
    /// # Panics
    /// In debug builds, panics if the current state does not allow the transition. Release builds apply it, because a panic
    /// caused by a stored record would stop every leader in turn.
    pub fn transition(&mut self, transition: Transition) {
        use TaskState::{Blocked, Cancelling, Queued, Retrying, Running, Scheduled, Succeeded};
        let from = self.state;
        let is_waiting = matches!(from, Blocked | Scheduled | Queued | Retrying);
        let (to, is_allowed) = match transition {
            Transition::Block => (Blocked, !from.is_final()),
            Transition::Delay => (Scheduled, is_waiting || from == Running),
            Transition::Queue => (Queued, is_waiting || from == Running),
            Transition::Start => (Running, matches!(from, Queued | Retrying)),
            Transition::BackOff => (Retrying, from == Running),
            Transition::Stop => (Cancelling, from == Running),
            Transition::Finish(to, at_ms) => {
                (self.finished_ms, self.not_before_ms, self.waits_for) = (Some(at_ms), None, Vec::new());
                self.checkpoint.take_if(|_| to == Succeeded);
                // An abandoned attempt can still report its success.
                (to, to == Succeeded || to.is_final() && !from.is_final())
            }
            Transition::Reopen => {
                self.finished_ms = None;
                self.polling = None;
                (Queued, from.is_final())
            }
        };
        debug_assert!(is_allowed, "task {} is {from}, which does not allow {transition:?}", self.id);
        self.state = to;
    }

    /// Makes the task wait for `dependencies` if there are any, or else for its start time or a slot.
    pub fn wait_for(&mut self, dependencies: Vec<Dependency>, is_delayed: bool) {
        self.transition(match (dependencies.is_empty(), is_delayed) {
            (false, _) => Transition::Block,
            (true, true) => Transition::Delay,
            (true, false) => Transition::Queue,
        });
        self.waits_for = dependencies;
    }

    /// Applies [`Transition::Finish`].
    pub fn finish(&mut self, state: TaskState, wall_ms: u64) {
        self.transition(Transition::Finish(state, wall_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(debug_assertions, should_panic = "is failed, which does not allow Start")]
    fn a_finished_task_cannot_start() {
        crate::database::tests::task(1, TaskState::Failed, Some(1)).transition(Transition::Start);
    }
}
