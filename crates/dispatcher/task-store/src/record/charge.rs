//! The space that one task occupies in the log.

use super::Task;

/// The reason why a task occupies space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Use {
    /// The task has finished, and retention bounds its space.
    #[default]
    Retained,
    /// The task is unfinished, and none of the following applies.
    Open,
    /// The task is a step of a workflow that waits for its first attempt to start.
    QueuedStep,
    /// The task is a decision that is running, or waits for its first attempt to start.
    Deciding,
    /// The task waits for another attempt. The value is its size without the payload.
    Retrying(u32),
    /// The task is running, and unfinished work needs its result. The value is the expected size of that result.
    Producing(u32),
    /// The task has finished, and unfinished work needs its result. The value is the size that admission has not covered.
    Pinned(u32),
}

impl Use {
    pub(crate) const fn is_unfinished(self) -> bool {
        !matches!(self, Self::Retained | Self::Pinned(_))
    }
}

/// A task's contribution to its account.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub(crate) struct Charge {
    /// Size of the task's record when it was last written or read, in bytes.
    pub(crate) record_bytes: u32,
    /// Size of the record with its entries and its separately stored payload and result, in bytes.
    pub(crate) bytes: u32,
    pub(crate) usage: Use,
}

/// A charge is derived from its task, so it does not distinguish two tasks.
impl PartialEq for Charge {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Task {
    /// Returns the size with which the task is charged to its account, in bytes.
    pub fn charged_bytes(&self) -> u64 {
        if self.charge.usage == Use::Retained { 0 } else { self.charge.bytes.into() }
    }

    /// Returns true if the running attempt was charged for a result of at least `bytes`.
    pub const fn expects_result_of(&self, bytes: usize) -> bool {
        matches!(self.charge.usage, Use::Producing(expected) if expected as usize >= bytes)
    }
}
