//! The index of open attempts, which may be running or are about to start.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use clock::Instant;
use foldhash::fast::RandomState;
use proto::{AttemptId, Incarnation, NodeId, TaskId};

use crate::attempt::{Open, Sent, attempt_id};
use crate::checkpoints::Checkpoints;

/// The unfinished attempts of one incarnation, in the order of their tolerances, so that a tick examines only those that are due.
#[derive(Debug, Default)]
pub struct Held(BTreeSet<(Duration, AttemptId)>);

impl Held {
    /// Returns the attempts.
    pub fn iter(&self) -> impl Iterator<Item = AttemptId> {
        self.0.iter().map(|(_, attempt)| *attempt)
    }

    /// Returns the attempts whose tolerance has expired when `elapsed` has passed since their fence.
    pub fn expired(&self, elapsed: Duration) -> impl Iterator<Item = AttemptId> {
        self.0.iter().take_while(move |(tolerance, _)| *tolerance <= elapsed).map(|(_, attempt)| *attempt)
    }

    /// Returns the shortest tolerance that is longer than `elapsed`.
    fn tolerance_after(&self, elapsed: Duration) -> Option<Duration> {
        let from = (elapsed.saturating_add(Duration::from_nanos(1)), attempt_id(TaskId::from_u128(0), 0));
        self.0.range(from..).next().map(|(tolerance, _)| *tolerance)
    }
}

/// An attempt that a restarted daemon has adopted.
#[derive(Clone, Copy, Debug)]
pub struct Adoption {
    /// The incarnation that held the attempt.
    pub from: Incarnation,
    /// The number of slots that the attempt occupies.
    pub slots: u32,
}

/// All unfinished attempts with their checkpoints.
#[derive(Debug, Default)]
pub struct Attempts {
    /// No decision may depend on the order of this map, which differs between processes.
    open: HashMap<AttemptId, Open, RandomState>,
    /// Unfinished attempts by node and incarnation, which is one run of the node's daemon. No set is empty.
    on: BTreeMap<(NodeId, Incarnation), Held>,
    /// The checkpoints that have yet to be written to the log.
    pub checkpoints: Checkpoints,
}

impl Attempts {
    /// Returns the number of open attempts.
    #[expect(clippy::len_without_is_empty, reason = "only the count is needed")]
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns an attempt, if it is open.
    #[inline]
    pub fn get(&self, attempt: AttemptId) -> Option<&Open> {
        self.open.get(&attempt)
    }

    /// Returns all unfinished attempts, sorted by ID.
    pub fn iter(&self) -> impl Iterator<Item = (AttemptId, &Open)> {
        let mut all: Vec<_> = self.open.iter().map(|(attempt, open)| (*attempt, open)).collect();
        all.sort_unstable_by_key(|(attempt, _)| *attempt);
        all.into_iter()
    }

    /// Returns the unfinished attempts on one incarnation of a node, which is one run of its daemon.
    pub fn on(&self, node: &NodeId, incarnation: Incarnation) -> Vec<AttemptId> {
        self.on.get(&(node.clone(), incarnation)).into_iter().flat_map(Held::iter).collect()
    }

    /// Returns true if an incarnation has unfinished attempts.
    pub fn has_any(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.on.contains_key(&(node.clone(), incarnation))
    }

    /// Returns the shortest tolerance of an incarnation's attempts that is longer than `elapsed`.
    pub fn tolerance_after(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        elapsed: Duration,
    ) -> Option<Duration> {
        self.on.get(&(node.clone(), incarnation))?.tolerance_after(elapsed)
    }

    /// Returns the unfinished attempts on a node, including those that earlier runs of its daemon started.
    pub fn on_node(&self, node: &NodeId) -> impl Iterator<Item = AttemptId> {
        self.on.range(incarnations(node)).flat_map(|(_, attempts)| attempts.iter())
    }

    /// Returns true if these attempts of one incarnation are on a worker.
    pub fn are_on_worker(&self, attempts: &Held) -> bool {
        attempts.iter().next().and_then(|attempt| self.get(attempt)).is_some_and(|open| open.is_on_worker)
    }

    /// Returns the unfinished attempts, grouped by node and incarnation, which is one run of the node's daemon.
    pub fn by_incarnation(&self) -> impl Iterator<Item = (&NodeId, Incarnation, &Held)> {
        self.on.iter().map(|((node, incarnation), attempts)| (node, *incarnation, attempts))
    }

    /// Returns the number of slots that an incarnation's attempts occupy.
    pub fn slots_on(&self, node: &NodeId, incarnation: Incarnation) -> u32 {
        let attempts = self.on.get(&(node.clone(), incarnation)).into_iter().flat_map(Held::iter);
        let slots = attempts.filter_map(|attempt| self.get(attempt)).map(|open| open.slots);
        slots.fold(0, u32::saturating_add)
    }

    /// Returns the number of a session's attempts that are decisions of workflows.
    pub fn decisions_on(&self, worker: &NodeId, session: Incarnation) -> u32 {
        let attempts = self.on.get(&(worker.clone(), session)).into_iter().flat_map(Held::iter);
        attempts.filter_map(|attempt| self.get(attempt)).map(|open| u32::from(open.is_decision)).sum()
    }

    /// Adds a new or recovered attempt.
    pub fn insert(&mut self, attempt: AttemptId, open: Open) {
        self.on.entry((open.node.clone(), open.incarnation)).or_default().0.insert((open.tolerance, attempt));
        self.open.insert(attempt, open);
    }

    /// Removes a finished attempt.
    pub fn remove(&mut self, attempt: AttemptId) -> Option<Open> {
        let open = self.open.remove(&attempt)?;
        self.leave((open.tolerance, attempt), &open.node, open.incarnation);
        Some(open)
    }

    fn leave(&mut self, entry: (Duration, AttemptId), node: &NodeId, incarnation: Incarnation) {
        let key = (node.clone(), incarnation);
        if let Some(attempts) = self.on.get_mut(&key) {
            attempts.0.remove(&entry);
            if attempts.0.is_empty() {
                self.on.remove(&key);
            }
        }
    }

    /// Transfers an unfinished attempt to the restarted daemon `incarnation`, whose predecessors are
    /// `ended`. Returns `None` if it was not sent to a predecessor.
    pub fn adopt(
        &mut self,
        attempt: AttemptId,
        node: &NodeId,
        incarnation: Incarnation,
        ended: &[Incarnation],
    ) -> Option<Adoption> {
        let open = self.open.get_mut(&attempt).filter(|open| {
            open.node == *node
                && open.incarnation != incarnation
                && ended.contains(&open.incarnation)
                && open.sent != Sent::Unsent
        })?;
        let (from, slots) = (std::mem::replace(&mut open.incarnation, incarnation), open.slots);
        (open.sent, open.missing) = (Sent::Accepted, 0);
        let entry = (open.tolerance, attempt);
        self.leave(entry, node, from);
        self.on.entry((node.clone(), incarnation)).or_default().0.insert(entry);
        Some(Adoption { from, slots })
    }

    /// Records the progress of the attempt's start request.
    #[inline]
    pub fn set_sent(&mut self, attempt: AttemptId, sent: Sent) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.sent = sent;
        }
    }

    /// Records a runner's report that the attempt is running.
    #[inline]
    pub fn runs(&mut self, attempt: AttemptId) {
        if let Some(open) = self.open.get_mut(&attempt) {
            (open.sent, open.missing) = (Sent::Accepted, 0);
        }
    }

    /// Counts a heartbeat that did not list the attempt. Returns the number of consecutive such heartbeats.
    pub fn missed(&mut self, attempt: AttemptId) -> u8 {
        let open = self.open.get_mut(&attempt);
        let Some(open) = open.filter(|open| matches!(open.sent, Sent::Accepted | Sent::Unsure)) else {
            return 0;
        };
        open.missing = open.missing.saturating_add(1);
        open.missing
    }

    /// Sets the description of the attempt's processes that its node has no permission to terminate.
    pub fn set_left(&mut self, attempt: AttemptId, left: Option<Box<str>>) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.left = left;
        }
    }

    /// Sets or clears the time at which the leader terminates the attempt for exceeding its run timeout.
    pub fn set_overdue_at(&mut self, attempt: AttemptId, at: Option<Instant>) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.overdue_at = at;
        }
    }

    /// Sets the delay that replaces the backoff if the attempt's task is retried.
    #[inline]
    pub fn set_retry_after(&mut self, attempt: AttemptId, ms: Option<u64>) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.retry_after_ms = ms;
        }
    }

    /// Marks the attempt as having exceeded its run timeout.
    pub fn set_overdue(&mut self, attempt: AttemptId) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.overdue = true;
        }
    }

    /// Marks the attempt as no longer needed by its task. Returns false if the attempt has already finished.
    pub fn set_ending(&mut self, attempt: AttemptId) -> bool {
        self.open.get_mut(&attempt).map(|open| open.ending = true).is_some()
    }

    /// Marks the attempt as being terminated so that its task runs on another node.
    pub fn set_evicted(&mut self, attempt: AttemptId) {
        if let Some(open) = self.open.get_mut(&attempt) {
            open.evicted = true;
        }
    }
}

/// Returns the keys of all incarnations of a node.
fn incarnations(node: &NodeId) -> RangeInclusive<(NodeId, Incarnation)> {
    let key = |bits| (node.clone(), Incarnation::from_u128(bits));
    key(0)..=key(u128::MAX)
}
