//! Limits the workflows that create tasks while the log or the queue is full.
//!
//! An admitted workflow must be able to finish, but the tasks of all admitted ones may not fit. So a few workflows of each kind get
//! a *pass*, with which they exceed the limits, and the others wait in a *lane*. Those that have begun come first, because only
//! finishing frees their space. If they occupy half of the log's reserve, no further one begins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::TaskId;

use crate::Position;

/// Number of passes for each kind.
const PASSES_MAX: usize = 64;

/// Time after which an unused pass expires, so that slow or stuck steps do not block other workflows.
const PASS_TIMEOUT: Duration = Duration::from_secs(5);

/// The resource that a workflow waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Space in the log and the queue, or a pass for workflows of this kind.
    Space(String),
    /// The quota of this kind of step. The flag is true if the payload exceeds the whole quota, so that it must not block others.
    Quota(String, bool),
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The workflows of each kind that have a pass, with the time at which it expires.
    passes: BTreeMap<String, BTreeMap<TaskId, Instant>>,
    /// The waiting workflows, each after a flag that is true if it has no task yet.
    lanes: BTreeMap<Lane, BTreeSet<(bool, Position)>>,
}

impl Throttle {
    /// Issues or renews a pass. Returns false if all are in use.
    pub(super) fn take_pass(&mut self, now: Instant, kind: &str, id: TaskId) -> bool {
        let passes = self.passes.entry(kind.to_owned()).or_default();
        let is_available = passes.len() < PASSES_MAX || passes.contains_key(&id);
        if is_available {
            passes.insert(id, now + PASS_TIMEOUT);
        }
        is_available
    }

    /// Releases the pass of a workflow, if it has one. Returns the workflow that can take it.
    pub(super) fn return_pass(&mut self, kind: &str, id: TaskId) -> Option<Position> {
        self.passes.get_mut(kind)?.remove(&id)?;
        self.first(&Lane::Space(kind.to_owned()))
    }

    pub(super) fn park(&mut self, lane: Lane, is_new: bool, position: Position) {
        self.lanes.entry(lane).or_default().insert((is_new, position));
    }

    pub(super) fn unpark(&mut self, lane: &Lane, position: Position) {
        if let Some(waiting) = self.lanes.get_mut(lane) {
            waiting.remove(&(false, position));
            waiting.remove(&(true, position));
        }
    }

    pub(super) fn first(&self, lane: &Lane) -> Option<Position> {
        self.lanes.get(lane)?.first().map(|(_, position)| *position)
    }

    /// Removes the expired passes, and returns the first workflow of each lane. Each workflow that leaves a lane wakes the next.
    pub(super) fn scan(&mut self, now: Instant) -> impl Iterator<Item = Position> {
        self.passes.retain(|_, passes| {
            passes.retain(|_, until| now < *until);
            !passes.is_empty()
        });
        self.lanes.retain(|_, waiting| !waiting.is_empty());
        self.lanes.keys().filter_map(|lane| self.first(lane))
    }
}
