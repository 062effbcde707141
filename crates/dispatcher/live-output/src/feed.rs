//! The facts about one followed task, which all of its readers share.

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use proto::TaskId;

use crate::facts::{Root, Step};

/// An entry in the order in which steps have finished.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finished {
    /// The step with this position in the order of submission.
    Step(u64),
    /// The last of one or more steps of this run whose streams are no longer known.
    Purged(TaskId),
}

/// A followed task. If it is a run, the feed has those steps of it and of its descendants that run, or that
/// cause events.
#[derive(Debug)]
pub(crate) struct Feed {
    pub(crate) root: Root,
    /// Whether all existing steps have been reported.
    pub(crate) is_loaded: bool,
    /// The time at which the tracker was last asked to follow the task.
    pub(crate) renewed: Instant,
    steps: BTreeMap<u64, Step>,
    unfinished: BTreeSet<u64>,
    finished: BTreeMap<u64, Finished>,
}

impl Feed {
    pub(crate) const fn new(root: Root, now: Instant) -> Self {
        Self {
            is_loaded: !root.is_run,
            root,
            renewed: now,
            steps: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            finished: BTreeMap::new(),
        }
    }

    pub(crate) fn step(&self, order: u64) -> Option<&Step> {
        self.steps.get(&order)
    }

    /// Returns the finished steps from a position on, each with its position.
    pub(crate) fn finished_from(&self, position: u64) -> impl Iterator<Item = (u64, Finished)> {
        self.finished.range(position..).map(|(position, finished)| (*position, *finished))
    }

    pub(crate) fn finished_len(&self) -> usize {
        self.finished.len()
    }

    /// Returns all unfinished steps, beginning with the first one after `order`.
    pub(crate) fn unfinished_after(&self, order: u64) -> impl Iterator<Item = &Step> {
        let later = self.unfinished.range(order..).filter(move |it| **it != order);
        later.chain(self.unfinished.range(..=order)).filter_map(|order| self.step(*order))
    }

    pub(crate) fn update(&mut self, step: Step) {
        self.unfinished.remove(&step.order);
        if let Some(outcome) = self.steps.remove(&step.order).and_then(|earlier| earlier.outcome) {
            self.finished.remove(&outcome.position);
        }
        if !step.is_relevant() {
            return;
        }
        match step.outcome {
            // The position may have become the mark of dropped steps, which has to remain.
            Some(outcome) if self.finished.contains_key(&outcome.position) => return,
            Some(outcome) => _ = self.finished.insert(outcome.position, Finished::Step(step.order)),
            None => _ = self.unfinished.insert(step.order),
        }
        self.steps.insert(step.order, step);
    }

    /// Marks a position up to which steps of `run` are unknown.
    pub(crate) fn mark_purged(&mut self, run: TaskId, position: u64) {
        if let Some(Finished::Step(order)) = self.finished.insert(position, Finished::Purged(run)) {
            self.steps.remove(&order);
        }
    }

    /// Replaces the two oldest finished entries with one mark.
    pub(crate) fn drop_oldest(&mut self) {
        let Some(&second) = self.finished.keys().nth(1) else { return };
        if let Some((_, Finished::Step(order))) = self.finished.pop_first() {
            self.steps.remove(&order);
        }
        self.mark_purged(self.root.source.id, second);
    }
}
