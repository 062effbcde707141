//! The workflows that wait before they create a task, in the order in which they continue. The engine decides whether they may.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use task_store::{Account, Task};

use crate::Position;

/// The resource that a workflow waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Space in the log and the queue for the workflows of this account.
    Space(Account),
    /// The quota of this kind of step. The flag is true if the payload exceeds the whole quota, so that it must not block others.
    Quota(String, bool),
}

/// The progress of a workflow. Those that are furthest continue first, because only finishing frees their space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stage {
    pub(super) has_begun: bool,
    pub(super) finished_steps: usize,
    pub(super) has_decision: bool,
}

#[derive(Debug, Default)]
pub(super) struct Lanes(BTreeMap<Lane, BTreeSet<(Reverse<Stage>, Position)>>);

impl Lanes {
    pub(super) fn enter(&mut self, lane: Lane, stage: Stage, position: Position) {
        self.0.entry(lane).or_default().insert((Reverse(stage), position));
    }

    pub(super) fn leave(&mut self, lane: &Lane, stage: Stage, position: Position) {
        if self
            .0
            .get_mut(lane)
            .is_some_and(|waiting| waiting.remove(&(Reverse(stage), position)) && waiting.is_empty())
        {
            self.0.remove(lane);
        }
    }

    pub(super) fn first(&self, lane: &Lane) -> Option<Position> {
        self.0.get(lane)?.first().map(|(_, position)| *position)
    }

    /// Returns the first workflow of each lane. Each workflow that leaves a lane wakes the next.
    pub(super) fn heads(&self) -> impl Iterator<Item = (&Lane, Position)> {
        self.0.keys().filter_map(|lane| Some((lane, self.first(lane)?)))
    }

    /// Returns the workflows that may be able to continue because a step or a decision has finished.
    pub(super) fn behind(&self, task: &Task) -> impl Iterator<Item = Position> + use<'_> {
        let lanes = || [Lane::Space(Account::in_log(&task.spec)), Lane::Quota(task.spec.kind.clone(), false)];
        (!self.0.is_empty()).then(lanes).into_iter().flatten().filter_map(|lane| self.first(&lane))
    }
}
