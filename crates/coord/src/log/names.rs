//! Paths of the log's nodes, and the transactions that write them.

use bytes::Bytes;
use failpoints::{Bug, Failpoints};
use lifecycle::{Progress, StallDetector};

use super::core::Sealed;
use super::store::Step;
use crate::LeaseFlag;

/// Data of the log's parent node. Written together with the first segment, as a sign that the log exists.
const DIRECTORY_MARK: &[u8] = b"taskd log 1";

/// ZooKeeper paths of the log, and the epoch and lease that a leader needs to write to them.
#[derive(Clone, Debug)]
pub(super) struct Names {
    /// Path of the parent of the log's segments.
    pub(super) log: String,
    /// Path of the parent of large payloads.
    pub(super) bodies: String,
    /// Path of the node whose version is the current epoch.
    pub(super) epoch_path: String,
    /// Epoch of the leader that writes the log.
    pub(super) epoch: i32,
    /// Lease on leadership; `None` if the log was opened without one. Segments are sent only while it is valid.
    pub(super) lease: Option<LeaseFlag>,
    pub(super) failpoints: Failpoints,
    pub(super) stalls: StallDetector,
    /// Counts the segments that are read when the log is opened.
    pub(super) progress: Progress,
}

/// Whether the leader's lease permits writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Authority {
    Held,
    /// The lease has expired, but may be renewed.
    Lapsed,
    /// The lease is permanently lost.
    Dropped,
}

impl Names {
    /// Returns whether the leader's lease permits a write now.
    pub(super) fn authority(&self) -> Authority {
        match &self.lease {
            Some(lease) if lease.holds() => Authority::Held,
            Some(lease) if lease.is_dropped() => Authority::Dropped,
            Some(_) => Authority::Lapsed,
            None => Authority::Held,
        }
    }

    /// Returns whether a segment may be sent now. Must be the last check before sending, because the lease may expire
    /// at any time.
    pub(super) fn permits(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.permits("commit"))
    }

    /// Returns the path of the segment at position `sequence`.
    pub(super) fn segment(&self, sequence: u64) -> String {
        segment(&self.log, sequence)
    }

    /// Returns the position in the name of a segment; `None` if the name is not that of a segment.
    pub(super) fn sequence(name: &str) -> Option<u64> {
        let digits = name.strip_prefix("log-")?;
        (digits.len() >= 10 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok())?
    }

    /// Returns the check that fails once another leader has been elected. It is the first step of every transaction.
    pub(super) fn fence(&self) -> Step {
        Step::Check { path: self.epoch_path.clone(), version: self.epoch }
    }

    /// Returns the transaction that writes consecutive segments. It checks that the segment before them exists.
    ///
    /// The first segment of a log has none before it. Its transaction writes to the parent node instead, which succeeds
    /// only once. Otherwise a leader that reads outdated data, and so sees no log, could start a second one.
    pub(super) fn commit(&self, segments: &[Sealed]) -> Vec<Step> {
        let mut steps = vec![self.fence()];
        steps.extend(segments.first().map(|first| self.chain(first.sequence)));
        for Sealed { sequence, bytes, deletes } in segments {
            steps.push(Step::Create { path: self.segment(*sequence), data: bytes.clone() });
            steps.extend(deletes.clone().map(|old| Step::Delete { path: self.segment(old) }));
        }
        steps
    }

    fn chain(&self, sequence: u64) -> Step {
        if self.failpoints.injects(Bug::NoChainCheck) {
            // A check that always holds, so that the other steps keep their positions.
            self.fence()
        } else if sequence == 1 {
            Step::Set { path: self.log.clone(), data: Bytes::from_static(DIRECTORY_MARK), version: 0 }
        } else {
            Step::Check { path: self.segment(sequence - 1), version: 0 }
        }
    }
}

/// Returns the path of the segment at position `sequence` of the log at `log`.
pub(super) fn segment(log: &str, sequence: u64) -> String {
    format!("{log}/log-{sequence:010}")
}

/// Index of the step that fails once another leader has been elected, in every transaction.
pub(super) const FENCE: usize = 0;

/// Index of the step that checks the previous segment, in a transaction that writes segments.
pub(super) const CHAIN: usize = 1;

/// Index of the step that creates the first segment of a transaction.
pub(super) const CREATE: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_segments() {
        let names = Names {
            log: "/r/tasks".into(),
            bodies: "/r/bodies".into(),
            epoch_path: "/r/epoch".into(),
            epoch: 3,
            lease: None,
            failpoints: Failpoints::none(),
            stalls: StallDetector::default(),
            progress: Progress::default(),
        };
        assert_eq!(names.segment(7), "/r/tasks/log-0000000007");
        for sequence in [1, 7, 9_999_999_999, 10_000_000_000, u64::MAX] {
            let path = names.segment(sequence);
            assert_eq!(Names::sequence(path.strip_prefix("/r/tasks/").unwrap()), Some(sequence));
        }
        for other in ["log-1", "log-", "bodies", "log-00000000x1", "log-99999999999999999999999"] {
            assert_eq!(Names::sequence(other), None, "{other}");
        }
    }
}
