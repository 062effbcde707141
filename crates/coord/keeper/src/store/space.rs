//! Divides the space of a volume between the store and everything else. No I/O.
//!
//! The store needs its files, room for one more snapshot, and a margin for the log. It *claims* this space in advance: what its
//! files do not occupy yet is allocated to a [reserve](super::reserve), where no other writer can take it.
//!
//! **Invariant:** the claim grows only while a floor of free space remains for others, and shrinks only when the store needs
//! less. Two snapshots of [`Space::data_bytes_max`] and the margin fit into the largest claim that this allows.

/// Upper bound on the margin for the log, in bytes. It covers the largest group of transactions.
const MARGIN_BYTES_MAX: u64 = 16 << 20;

/// Divisor of a small volume's size for the margin.
const MARGIN_SHARE: u64 = 16;

/// Upper bound on the free space that the store leaves to others, such as the tasks of an embedding node, in bytes.
const FLOOR_BYTES_MAX: u64 = 64 << 20;

/// Divisor of a small volume's size for the floor.
const FLOOR_SHARE: u64 = 8;

/// Divisor of the margin for the change in usage after which the space is divided again.
const STEP_SHARE: u64 = 16;

/// Returns the disk space that a keeper needs for `data_bytes` of znodes, including what it leaves free for others.
#[must_use]
pub const fn disk_bytes_for(data_bytes: u64) -> u64 {
    data_bytes.saturating_mul(2).saturating_add(MARGIN_BYTES_MAX + FLOOR_BYTES_MAX)
}

/// The limits that clients have to observe so that the disk does not fill up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Size of the largest state whose snapshots fit, in bytes.
    pub data_bytes_max: u64,
    /// True if the volume is nearly full, so that clients should not accept new work.
    pub is_full: bool,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Volume {
    fn margin_bytes(self) -> u64 {
        MARGIN_BYTES_MAX.min(self.total_bytes / MARGIN_SHARE)
    }

    fn floor_bytes(self) -> u64 {
        FLOOR_BYTES_MAX.min(self.total_bytes / FLOOR_SHARE)
    }

    /// Returns the change in usage after which the space is divided again, in bytes.
    pub(super) fn step_bytes(self) -> u64 {
        (self.margin_bytes() / STEP_SHARE).max(1)
    }
}

/// The measured use of the data directory. All sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) volume: Volume,
    /// The files that a recovery would read.
    pub(super) needed: u64,
    /// Older snapshots and their segments.
    pub(super) spare: u64,
    /// The snapshot that is being written.
    pub(super) writing: u64,
    pub(super) reserve: u64,
    /// A snapshot of the current state.
    pub(super) state: u64,
}

impl Usage {
    pub(super) fn files(&self) -> u64 {
        self.needed + self.spare + self.writing
    }

    pub(super) fn occupied(&self) -> u64 {
        self.files() + self.reserve
    }

    /// Returns the largest claim that is allowed after one of `claimed`.
    pub(super) fn limit(&self, claimed: u64) -> u64 {
        claimed.max((self.occupied() + self.volume.free_bytes).saturating_sub(self.volume.floor_bytes()))
    }

    /// Returns the claim with which the state can still grow by a quarter and half a margin after others have filled the volume.
    pub(super) fn wanted(&self) -> u64 {
        let ahead = self.state + self.state / 2 + 2 * self.volume.margin_bytes();
        self.needed + self.spare + ahead.next_multiple_of(self.volume.step_bytes())
    }

    /// Returns the space to claim within `limit`. Nothing is released while others have filled the volume: they would take it, the
    /// lower limit would make clients delete data, and that would release more.
    pub(super) fn claim(&self, limit: u64) -> u64 {
        if self.volume.free_bytes < self.volume.floor_bytes() { limit } else { self.wanted().min(limit) }
    }

    /// Returns how far the log can grow before the next snapshot exceeds `limit`, or `None` if it already does.
    fn slack(&self, limit: u64) -> Option<u64> {
        limit.checked_sub(self.needed + self.spare + self.state.max(self.writing))
    }

    pub(super) fn space(&self, limit: u64) -> Space {
        Space {
            data_bytes_max: limit.saturating_sub(self.volume.margin_bytes()) / 2,
            is_full: self.volume.free_bytes < self.volume.floor_bytes() / 2 || self.slack(limit).is_none(),
        }
    }

    /// Returns true if a snapshot can be written without taking the last space from the log.
    pub(super) fn snapshot_fits(&self) -> bool {
        self.state + self.volume.step_bytes() <= self.reserve + self.volume.free_bytes
    }

    /// Returns true if a snapshot would free more space than the log has left.
    pub(super) fn needs_snapshot(&self, limit: u64) -> bool {
        let freed = self.needed.saturating_sub(self.state);
        freed >= self.slack(limit).unwrap_or(0).max(self.volume.margin_bytes() / 2)
    }

    /// Returns true if further writes would take the space of the next snapshot.
    pub(super) fn is_exhausted(&self, limit: u64) -> bool {
        self.slack(limit).is_none_or(|slack| slack < self.volume.margin_bytes() / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recommended_space_is_exactly_enough() {
        let data_bytes = 504 << 20;
        let volume = Volume { total_bytes: 1 << 40, free_bytes: disk_bytes_for(data_bytes) };
        let usage = Usage { volume, needed: 0, spare: 0, writing: 0, reserve: 0, state: 0 };
        assert_eq!(usage.space(usage.limit(0)), Space { data_bytes_max: data_bytes, is_full: false });
    }
}
