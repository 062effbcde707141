//! Spreads the process ids of a node's tasks over the available range.
//!
//! Every PID namespace counts from 1, but scripts rely on `$$` being unique on the machine: they name scratch files after it and
//! write it to pid files. So each task starts counting at a position of its own, far from those of the other running tasks,
//! which leaves room for the ids of its child processes.

use std::collections::BTreeSet;

use lifecycle::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

/// Number of distinct positions.
const POSITIONS: u64 = 1 << u32::BITS;

/// A position in the cyclic range of process ids, as a fraction of 2³². The size of the range is known only inside the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Position(u32);

impl Position {
    /// Returns a position for a task whose daemon, of an older release, has assigned none. Fibonacci hashing maps consecutive
    /// values of `pid` to distant positions.
    pub(crate) fn from_pid(pid: u32) -> Self {
        Self(pid.wrapping_mul(0x9E37_79B9))
    }

    /// Maps the position to `0..size`.
    pub(crate) fn scale(self, size: u32) -> u32 {
        (u64::from(self.0) * u64::from(size) / POSITIONS) as u32
    }
}

/// Assigns positions to the tasks of a node.
#[derive(Debug)]
pub(crate) struct Positions(Mutex<State>);

#[derive(Debug)]
struct State {
    used: BTreeSet<Position>,
    /// Position of the task that finished last. It is avoided too, so that consecutive runs get different ids.
    released: Option<Position>,
    random: StdRng,
}

/// A position in use. Dropping it releases the position.
#[derive(Debug)]
pub(crate) struct Reservation<'p> {
    positions: &'p Positions,
    pub(crate) position: Position,
}

impl Positions {
    pub(crate) fn new(random: StdRng) -> Self {
        Self(Mutex::new(State { used: BTreeSet::new(), released: None, random }))
    }

    /// Reserves a random position in the middle half of the largest free interval. With `n` positions in use, its distance from
    /// each is at least `1 / (4 × (n + 1))` of the range.
    pub(crate) fn allocate(&self) -> Reservation<'_> {
        let mut state = self.0.lock();
        let mut taken: Vec<u64> =
            state.used.iter().chain(&state.released).map(|taken| taken.0.into()).collect();
        taken.sort();
        // The last interval wraps around.
        taken.extend(taken.first().map(|first| first + POSITIONS));
        let largest = taken.array_windows().map(|[start, end]| (end - start, *start)).max();
        let range =
            largest.map_or(0..=POSITIONS - 1, |(size, start)| start + size / 4..=start + size * 3 / 4);
        let position = Position((state.random.random_range(range) % POSITIONS) as u32);
        state.used.insert(position);
        Reservation { positions: self, position }
    }

    /// Reserves the position of an adopted task.
    pub(crate) fn reserve(&self, position: Position) -> Reservation<'_> {
        self.0.lock().used.insert(position);
        Reservation { positions: self, position }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.positions.0.lock();
        state.used.remove(&self.position);
        state.released = Some(self.position);
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_new_task_starts_far_from_every_running_task_and_from_the_last_finished() {
        let distance = |a: Position, b: Position| u64::from(a.0.wrapping_sub(b.0).min(b.0.wrapping_sub(a.0)));
        for slots in [1, 2, 8, 100] {
            let positions = Positions::new(StdRng::seed_from_u64(slots));
            let mut random = StdRng::seed_from_u64(0);
            let mut running = vec![positions.reserve(Position(u32::MAX))];
            for _ in 0..1_000 {
                let full = running.len() as u64 == slots;
                let finished =
                    full.then(|| running.swap_remove(random.random_range(0..running.len())).position);
                let new = positions.allocate();
                for other in running.iter().map(|other| other.position).chain(finished) {
                    assert!(distance(new.position, other) >= POSITIONS / (4 * slots), "{slots} slots");
                }
                running.push(new);
            }
            drop(running);
            assert!(positions.0.lock().used.is_empty());
        }
    }

    #[test]
    fn positions_cover_the_range_and_stay_inside() {
        assert_eq!([0, 1 << 31, u32::MAX].map(|at| Position(at).scale(1_000)), [0, 500, 999]);
        assert_eq!(Position(u32::MAX).scale(0), 0);
    }
}
