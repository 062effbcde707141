//! The order of runs that wait for one lock or limit. They need no slot, so they are not in the queue.

use super::Place;
use super::ranked::Ranked;

/// The waiters for one lock, by rank, with the same bound on [overtaking](super::overtaking) as the queue.
#[derive(Debug)]
pub struct LockQueue<T> {
    waiters: Ranked<T>,
    /// The number of consecutive starts that have overtaken a higher priority.
    overtakes: u32,
}

impl<T> Default for LockQueue<T> {
    fn default() -> Self {
        Self { waiters: Ranked::default(), overtakes: 0 }
    }
}

impl<T> LockQueue<T> {
    /// Adds a waiter.
    pub fn insert(&mut self, place: Place, waiter: T) {
        self.waiters.insert(place, waiter);
    }

    /// Removes the waiter that should get the lock next. If `overtakes_max` is zero, only the rank counts.
    pub fn pop(&mut self, overtakes_max: u32) -> Option<(Place, T)> {
        let front = self.waiters.front()?;
        let place = if (1..=self.overtakes).contains(&overtakes_max) { front.top } else { front.first };
        Some((place, self.waiters.remove(place)?))
    }

    /// Records that the waiter which [`pop`](Self::pop) has returned at `place` has started.
    pub fn started(&mut self, place: Place) {
        let has_overtaken = self.waiters.front().is_some_and(|it| it.top.priority() > place.priority());
        self.overtakes = if has_overtaken { self.overtakes.saturating_add(1) } else { 0 };
    }
}
