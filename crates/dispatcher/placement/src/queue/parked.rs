//! Parked classes, indexed by the nodes that could make room for them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Unbounded};

use super::ClassId;
use super::need::{Label, Place};
use super::ranked::{ByPriority, Front};

/// The index entry of a class of tasks for which no node has room.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Parked {
    /// A label that the tasks require, or [`ANY`](super::ANY) if they require none. Only nodes with this label can run the tasks.
    pub(crate) label: Label,
    /// True if a node of the cluster could run the tasks once it has enough free slots.
    pub(crate) possible: bool,
}

type ByLabel = BTreeMap<Label, BTreeMap<Place, ClassId>>;

/// Classes of tasks that no node has room for, by a label that they require and by the position of their first task.
#[derive(Debug, Default)]
pub(super) struct ParkedClasses {
    /// Classes that a node could run once it has enough free slots.
    possible: ByLabel,
    /// Classes that no node could run even if all of its slots were free. They wait until a node's capabilities change.
    impossible: ByLabel,
    /// The first task of the highest priority of each class in `possible`. Empty while the queue has one
    /// priority.
    tops: BTreeMap<Label, BTreeSet<ByPriority>>,
}

impl ParkedClasses {
    pub(super) fn insert(&mut self, parked: &Parked, place: Place, class: ClassId) {
        self.side(parked).entry(parked.label.clone()).or_default().insert(place, class);
    }

    pub(super) fn insert_top(&mut self, parked: &Parked, top: Place) {
        if parked.possible {
            self.tops.entry(parked.label.clone()).or_default().insert(ByPriority(top));
        }
    }

    pub(super) fn remove(&mut self, parked: &Parked, front: Front) {
        if let Some(tops) = self.tops.get_mut(&parked.label) {
            tops.remove(&ByPriority(front.top));
            if tops.is_empty() {
                self.tops.remove(&parked.label);
            }
        }
        let side = self.side(parked);
        if let Some(classes) = side.get_mut(&parked.label) {
            classes.remove(&front.first);
            if classes.is_empty() {
                side.remove(&parked.label);
            }
        }
    }

    fn side(&mut self, parked: &Parked) -> &mut ByLabel {
        if parked.possible { &mut self.possible } else { &mut self.impossible }
    }

    /// Returns the first class, at or behind `from`, that may be able to use free slots of a node with these labels.
    pub(super) fn next(&self, labels: &[Label], from: Bound<Place>) -> Option<(Place, ClassId)> {
        let found =
            labels.iter().filter_map(|label| self.possible.get(label)?.range((from, Unbounded)).next());
        found.min().map(|(place, class)| (*place, *class))
    }

    /// Returns the first task of the highest priority of each class that waits for a slot on a node with this
    /// label, by descending priority.
    pub(super) fn tops(&self, label: &Label) -> impl Iterator<Item = Place> {
        self.tops.get(label).into_iter().flatten().map(|top| top.0)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) const fn all_tops(&self) -> &BTreeMap<Label, BTreeSet<ByPriority>> {
        &self.tops
    }

    /// Returns the classes that no node could run so far, but that a node with these labels may be able to run.
    pub(super) fn impossible(&self, labels: &[Label]) -> impl Iterator<Item = ClassId> {
        labels.iter().filter_map(|label| self.impossible.get(label)).flat_map(BTreeMap::values).copied()
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn all(&self) -> impl Iterator<Item = (Parked, Place, ClassId)> {
        let sides = [(&self.possible, true), (&self.impossible, false)].into_iter();
        let labels = sides.flat_map(|(side, possible)| side.iter().map(move |it| (possible, it)));
        labels.flat_map(|(possible, (label, classes))| {
            let parked = Parked { label: label.clone(), possible };
            classes.iter().map(move |(place, class)| (parked.clone(), *place, *class))
        })
    }
}
