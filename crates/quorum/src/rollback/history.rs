//! The cluster's stored history, and the rule that decides whether it contains a node's mark. Does no IO.

use std::time::Duration;

use proto::millis;
use proto::{ClusterId, Epoch, Incarnation};
use serde::{Deserialize, Serialize};

/// Distance between the highest known epoch and the first one after a rollback. It covers the terms that only absent nodes have
/// observed.
const EPOCH_LEAP: u64 = 1_000;

/// Upper bound on the recorded terms, which keeps the record at about 6 KiB. A mark from before them is not compared.
const TERMS_MAX: usize = 64;

/// Progress of the cluster's data. The numbers only grow, unless the state is rolled back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// Number of segments that were written to the task log. It stops at `i32::MAX`.
    pub(super) log: u64,
    /// Position of the newest segment, once `log` has stopped. Release 0.3.0 drops it from every record that it rewrites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tail: Option<u64>,
    /// ID of the transaction that last wrote the cluster's configuration.
    pub(super) config: i64,
}

/// A point in the cluster's history. The position was reached in `epoch` or before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) epoch: Epoch,
    #[serde(flatten)]
    pub(super) position: Position,
}

/// The point at which a term began, after earlier leaders were fenced and before its own leader wrote anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TermStart {
    #[serde(flatten)]
    pub(super) at: Point,
    /// Distinguishes two terms that have the same epoch because of a rollback between them.
    pub(super) by: Incarnation,
}

impl TermStart {
    /// Returns the part of the record that every release preserves.
    const fn without_tail(mut self) -> Self {
        self.at.position.tail = None;
        self
    }
}

/// The newest state of its cluster that a node has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) cluster: ClusterId,
    /// Highest epoch that the node has seen, in ZooKeeper or in a leader's grant.
    pub(super) epoch: Epoch,
    /// Newest point that the node has read from ZooKeeper.
    pub(super) seen: Point,
    /// Newest term that was recorded at that point.
    pub(super) term: Option<TermStart>,
    /// Longest time for which attempts may run without a leader, as far as the node knows, in milliseconds.
    pub(super) fence_ms: u64,
    /// The part of `fence_ms` that is a task's disconnect tolerance.
    #[serde(default)]
    pub(super) tolerance_ms: u64,
}

impl Mark {
    /// Creates the mark of a node that has observed nothing. Every history contains it.
    pub(super) fn new(cluster: ClusterId) -> Self {
        Self { cluster, epoch: Epoch(0), seen: Point::default(), term: None, fence_ms: 0, tolerance_ms: 0 }
    }

    /// Returns the fence without the disconnect tolerance, in milliseconds.
    pub(super) const fn granted_ms(&self) -> u64 {
        self.fence_ms.saturating_sub(self.tolerance_ms)
    }

    /// Advances the mark to `now`, the current point of `history`.
    pub(super) fn advance(&mut self, history: &History, now: Point) {
        self.epoch = self.epoch.max(now.epoch);
        self.seen = now;
        self.term = history.terms.iter().rev().find(|term| term.at.epoch <= now.epoch).copied();
    }
}

/// Content of `<root>/history`. Releases before 0.3.0 ignore it, so their terms are missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// First epoch that the record covers. Earlier ones were dropped, or precede an accepted rollback.
    since: Epoch,
    /// Recent terms, oldest first.
    terms: Vec<TermStart>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rollback: Option<Incident>,
}

/// A rollback that is not resolved yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Incident {
    /// See [`Rollback::evidence`](super::Rollback::evidence).
    pub(super) evidence: String,
    /// Highest epoch that any node has reported.
    epoch: Epoch,
    /// Longest time that any node has reported for earlier attempts to terminate, in milliseconds.
    wait_ms: u64,
    /// Like `wait_ms`, for attempts without a disconnect tolerance.
    ordinary_wait_ms: u64,
    /// Epoch to which the transaction that stopped the cluster raised it.
    pub(super) blocked_in: Epoch,
    /// True once an operator has accepted the loss.
    pub(super) accepted: bool,
    /// True once an operator has also guaranteed that no task with a disconnect tolerance is running.
    pub(super) ignores_tolerance: bool,
}

impl Incident {
    pub(super) fn new(evidence: String) -> Self {
        Self { evidence, ..Self::default() }
    }

    /// Adds one node's data: its highest epoch, and the time within which earlier attempts terminate, with and without their
    /// disconnect tolerance.
    pub(super) fn include(&mut self, epoch: Epoch, wait: Duration, ordinary_wait: Duration) {
        // The cluster had resumed already, so this record was itself restored, and more is lost than the operator accepted.
        self.accepted &= epoch < self.next_epoch();
        self.ignores_tolerance &= self.accepted;
        self.epoch = self.epoch.max(epoch);
        self.wait_ms = self.wait_ms.max(millis(wait));
        self.ordinary_wait_ms = self.ordinary_wait_ms.max(millis(ordinary_wait));
    }

    pub(super) const fn wait(&self) -> Duration {
        Duration::from_millis(if self.ignores_tolerance { self.ordinary_wait_ms } else { self.wait_ms })
    }

    /// Returns the part of the wait that is due to disconnect tolerances.
    pub(super) const fn tolerance(&self) -> Duration {
        self.wait().saturating_sub(Duration::from_millis(self.ordinary_wait_ms))
    }

    /// Returns the epoch with which the cluster resumes.
    pub(super) const fn next_epoch(&self) -> Epoch {
        Epoch(self.epoch.0.saturating_add(EPOCH_LEAP))
    }
}

impl History {
    /// Creates the history that follows an accepted rollback. It contains every mark of a lower epoch.
    pub(super) fn resumed(start: TermStart) -> Self {
        Self { since: start.at.epoch, terms: vec![start], rollback: None }
    }

    /// Records the start of a term. Returns false if the term is recorded already.
    pub(super) fn begin(&mut self, start: TermStart) -> bool {
        if self.terms.last().is_some_and(|last| last.at.epoch >= start.at.epoch) {
            return false;
        }
        self.terms.push(start);
        let surplus = self.terms.len().saturating_sub(TERMS_MAX);
        if let Some(dropped) = self.terms.drain(..surplus).next_back() {
            self.since = Epoch(dropped.at.epoch.0 + 1);
        }
        true
    }

    /// Returns evidence that this history, which has reached `now`, does not contain `mark`. The text follows the node's name.
    pub(super) fn evidence(&self, now: Point, mark: &Mark) -> Option<String> {
        if now.epoch < mark.epoch {
            return Some(format!("has seen epoch {}, but the stored epoch is {}", mark.epoch, now.epoch));
        }
        let Point { epoch, position: seen } = mark.seen;
        if epoch < self.since {
            return None;
        }
        let is_recorded =
            |term: &TermStart| self.terms.iter().any(|it| it.without_tail() == term.without_tail());
        if let Some(term) = mark.term.filter(|term| term.at.epoch >= self.since && !is_recorded(term)) {
            return Some(format!(
                "has seen a leader in epoch {} that is missing from the stored history",
                term.at.epoch
            ));
        }
        // Writes of later terms do not compensate for data that was lost before them.
        let next = self.terms.iter().find(|term| term.at.epoch > epoch);
        let reached = next.map_or(now.position, |next| next.at.position);
        let log = reached.log.min(now.position.log);
        let tail = reached.tail.into_iter().chain(now.position.tail).min();
        let mut counters = tail.zip(seen.tail).into_iter().chain([(log, seen.log)]);
        if let Some((stored, seen)) = counters.find(|(stored, seen)| stored < seen) {
            return Some(format!(
                "has seen segment {seen} of the task log in epoch {epoch}, but the stored log had only reached segment {stored}"
            ));
        }
        (reached.config < seen.config)
            .then(|| "has seen a newer configuration than the stored one".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG_MAX: u64 = i32::MAX as u64;

    /// A cluster's stored state. A clone is a backup.
    #[derive(Clone, Default)]
    struct Stored {
        history: History,
        now: Point,
    }

    impl Stored {
        /// Starts the term of a leader of this release.
        fn elect(mut self, by: u128) -> Self {
            self.now.epoch.0 += 1;
            assert!(self.history.begin(TermStart { at: self.now, by: Incarnation::from_u128(by) }));
            self.write(1)
        }

        /// Starts the term of a leader of an earlier release.
        fn elect_old(mut self) -> Self {
            self.now.epoch.0 += 1;
            self.write(1)
        }

        fn write(mut self, segments: u64) -> Self {
            let Position { log, tail, .. } = &mut self.now.position;
            let written = tail.unwrap_or(*log) + segments;
            (*log, *tail) = (written.min(LOG_MAX), (written >= LOG_MAX).then_some(written));
            self
        }

        fn configure(mut self) -> Self {
            self.now.position.config += 1;
            self
        }

        fn accept(mut self, known: Epoch) -> Self {
            let mut incident = Incident::default();
            incident.include(known, Duration::ZERO, Duration::ZERO);
            self.now.epoch = incident.next_epoch();
            self.history =
                History::resumed(TermStart { at: self.now, by: Incarnation::from_u128(known.0.into()) });
            self
        }

        fn mark(&self) -> Mark {
            let mut mark = Mark::new(ClusterId::from_u128(1));
            mark.advance(&self.history, self.now);
            mark
        }

        fn evidence(&self, mark: &Mark) -> Option<String> {
            self.history.evidence(self.now, mark)
        }
    }

    #[test]
    fn a_history_contains_all_of_its_earlier_points() {
        let mut stored = Stored::default();
        let mut marks = vec![stored.mark()];
        for step in 0..(6 * TERMS_MAX as u128) {
            stored = match step % 5 {
                0 | 3 => stored.elect(step),
                1 => stored.write(3),
                2 => stored.elect_old(),
                _ => stored.configure(),
            };
            marks.push(stored.mark());
            assert_eq!(marks.iter().find_map(|mark| stored.evidence(mark)), None, "step {step}");
        }
        assert_eq!(stored.history.terms.len(), TERMS_MAX);
    }

    #[test]
    fn a_lost_point_is_detected_even_after_it_was_overtaken() {
        let backup = Stored::default().elect(1).write(9);
        let b = || backup.clone();
        let rows = [
            // The state that the node has observed, the stored state, and the evidence.
            (
                b().write(5),
                b(),
                "segment 15 of the task log in epoch 1, but the stored log had only reached segment 10",
            ),
            (b().write(5), b().elect(2).write(100), "had only reached segment 10"),
            (b().write(5), b().elect_old(), "had only reached segment 11"),
            (b().elect(2), b(), "has seen epoch 2, but the stored epoch is 1"),
            (b().elect(2), b().elect(3).write(100), "a leader in epoch 2"),
            (b().elect(2), b().elect_old().elect(3).write(100), "a leader in epoch 2"),
            (b().configure(), b(), "a newer configuration"),
            (b().configure(), b().elect(2).configure().configure(), "a newer configuration"),
            (b().accept(Epoch(1)), b().accept(Epoch(0)).elect(2).elect(3), "a leader in epoch 1001"),
        ];
        for (seen, stored, expected) in rows {
            let evidence = stored.evidence(&seen.mark()).unwrap_or_default();
            assert!(evidence.contains(expected), "{expected}: {evidence:?}");
        }
        let granted = Mark { epoch: Epoch(2), ..backup.mark() };
        assert!(backup.evidence(&granted).is_some(), "an epoch that is known only from a grant counts");
    }

    #[test]
    fn an_accepted_rollback_covers_absent_nodes_but_no_later_rollback() {
        let backup = Stored::default().elect(1);
        let absent = backup.clone().elect(2).elect(3).write(50).mark();
        let resumed = backup.clone().accept(Epoch(1)).elect(4);
        assert!(resumed.now.epoch > absent.epoch);
        assert_eq!(resumed.evidence(&absent), None);
        assert!(resumed.evidence(&resumed.clone().write(1).mark()).is_some());
        assert!(backup.evidence(&resumed.mark()).is_some());
    }

    #[test]
    fn an_incident_keeps_the_highest_epoch_and_the_longest_wait() {
        let mut incident = Incident { accepted: true, ..Incident::default() };
        incident.include(Epoch(7), Duration::from_secs(30), Duration::ZERO);
        incident.include(Epoch(4), Duration::from_secs(90), Duration::ZERO);
        incident.include(Epoch(5), Duration::from_secs(10), Duration::ZERO);
        assert_eq!((incident.next_epoch(), incident.wait().as_secs()), (Epoch(1_007), 90));
        assert!(incident.accepted);
        incident.include(Epoch(1_008), Duration::ZERO, Duration::ZERO);
        assert!(!incident.accepted, "a restored acceptance does not cover what happened after it");
    }

    #[test]
    fn an_ignored_tolerance_stays_ignored_until_a_newer_rollback() {
        let mut incident = Incident { accepted: true, ignores_tolerance: true, ..Incident::default() };
        // A node's epoch and its waits with and without tolerance, then the resulting wait and the tolerance in it.
        let rows = [(7, 3_630, 30, (30, 0)), (8, 7_240, 40, (40, 0)), (1_008, 10, 10, (7_240, 7_200))];
        for (epoch, wait, ordinary_wait, expected) in rows {
            incident.include(Epoch(epoch), Duration::from_secs(wait), Duration::from_secs(ordinary_wait));
            assert_eq!((incident.wait().as_secs(), incident.tolerance().as_secs()), expected, "{epoch}");
        }
    }

    /// Returns a record as release 0.3.0 rewrites it.
    fn rewritten<T: Serialize + serde::de::DeserializeOwned>(record: &T) -> T {
        serde_json::from_str(&serde_json::to_string(record).unwrap().replace("tail", "ignored")).unwrap()
    }

    #[test]
    fn releases_mix_after_the_count_of_segments_has_stopped() {
        let early = Stored::default().elect(1).write(LOG_MAX - 5);
        let backup = early.clone().write(10).elect(2);
        let mark = backup.clone().write(5).mark();
        let old = |stored: &Stored| Stored { history: rewritten(&stored.history), now: stored.now };
        let newest = backup.clone().write(5).elect(3);
        for mark in [early.mark(), mark, rewritten(&mark)] {
            assert_eq!([newest.evidence(&mark), old(&newest).evidence(&mark)], [None, None]);
        }
        for restored in [old(&backup), backup.clone(), backup.elect(3).write(100)] {
            assert!(restored.evidence(&mark).is_some_and(|it| it.contains("segment 2147483659")));
        }
        assert!(early.evidence(&early.clone().write(10).mark()).is_some());
    }
}
