//! The state of an owned component.
//!
//! The component's value is either stored here or held by a joined task that returns it, so the owner loop never awaits a
//! component.

use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

/// A component of the node at any stage of its life cycle.
#[derive(Debug)]
pub(crate) enum Slot<T> {
    /// The component does not run.
    Idle,
    /// A background task is starting the component.
    Booting {
        /// Requests that the starting component cancel its start and clean up.
        cancel: CancellationToken,
        /// Aborts the background task that starts the component.
        abort: AbortHandle,
    },
    /// The component runs.
    Running(T),
    /// A background task is stopping the component.
    Stopping {
        /// Aborts the background task that stops the component.
        abort: AbortHandle,
    },
    /// The component has stopped and will not be restarted.
    Done,
}

impl<T> Slot<T> {
    /// True if the component does not run, and is neither starting nor stopping.
    pub(crate) const fn is_at_rest(&self) -> bool {
        matches!(self, Self::Idle | Self::Done)
    }

    /// Removes and returns the component if it runs. The caller then sets the next stage.
    pub(crate) fn take_running(&mut self) -> Option<T> {
        match std::mem::replace(self, Self::Idle) {
            Self::Running(value) => Some(value),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Cancels or prevents the component's start, and then acts like [`take_running`](Self::take_running).
    pub(crate) fn take_to_stop(&mut self) -> Option<T> {
        match self {
            Self::Booting { cancel, .. } => cancel.cancel(),
            Self::Idle => *self = Self::Done,
            Self::Running(_) | Self::Stopping { .. } | Self::Done => {}
        }
        self.take_running()
    }

    /// Aborts the background task that starts or stops the component. The caller must still join the task.
    pub(crate) fn abort(&self) {
        if let Self::Booting { abort, .. } | Self::Stopping { abort } = self {
            abort.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_value_can_be_taken() {
        let mut slot = Slot::Running(7);
        assert_eq!(slot.take_running(), Some(7));
        assert_eq!(slot.take_running(), None);
        assert!(slot.is_at_rest());
        let mut done = Slot::<u8>::Done;
        assert_eq!(done.take_running(), None);
        assert!(matches!(done, Slot::Done));
    }
}
