//! Limits on the work that a loop does before it lets other work run.
//!
//! A limit on the number of items is not enough, because one item can cost a thousand times as much as
//! another.

use std::time::Duration;

use clock::{Instant, SharedClock};

/// Starts time slices of one duration. The default value limits only the number of items, so tests are
/// deterministic.
#[derive(Clone, Debug, Default)]
pub struct TimeSlices(Option<(SharedClock, Duration)>);

impl TimeSlices {
    /// Creates slices that last for `duration` on `clock`.
    pub fn new(clock: SharedClock, duration: Duration) -> Self {
        Self(Some((clock, duration)))
    }

    /// Returns slices that last `factor` times as long.
    pub fn times(&self, factor: u32) -> Self {
        Self(self.0.clone().map(|(clock, duration)| (clock, duration * factor)))
    }

    /// Starts a slice for at most `items` items.
    pub fn start(&self, items: usize) -> TimeSlice {
        let end = self.0.clone().map(|(clock, duration)| (clock.now() + duration, clock));
        TimeSlice { left: items, end }
    }
}

/// The work that a loop may still do. Only [`spend`](Self::spend) ends a slice, so each one completes at
/// least one item.
#[derive(Debug)]
pub struct TimeSlice {
    left: usize,
    end: Option<(Instant, SharedClock)>,
}

impl TimeSlice {
    /// Records completed items, and ends the slice if its time is over.
    pub fn spend(&mut self, items: usize) {
        let is_late = self.end.as_ref().is_some_and(|(end, clock)| clock.now() >= *end);
        self.left = if is_late { 0 } else { self.left.saturating_sub(items) };
    }

    /// Returns the number of further items that the slice allows.
    pub const fn left(&self) -> usize {
        self.left
    }

    /// Returns true if the loop must leave the remaining items to a later slice.
    pub const fn is_over(&self) -> bool {
        self.left == 0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clock::ManualClock;

    use super::*;

    #[test]
    fn a_slice_ends_with_its_items_or_its_time_and_has_at_least_one_item() {
        let clock = ManualClock::default();
        let items_in = |slices: &TimeSlices, cost_ms| {
            let (mut slice, mut items) = (slices.start(10), 0);
            while !slice.is_over() {
                clock.advance(Duration::from_millis(cost_ms));
                slice.spend(1);
                items += 1;
            }
            items
        };
        let timed = TimeSlices::new(Arc::new(clock.clone()), Duration::from_millis(50));
        assert_eq!([0, 20, 9_000].map(|cost_ms| items_in(&timed, cost_ms)), [10, 3, 1]);
        assert_eq!([items_in(&timed.times(2), 20), items_in(&TimeSlices::default(), 9_000)], [5, 10]);
    }
}
