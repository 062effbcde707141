//! Lets CPU-bound work, such as a search, yield to threads that wait for its CPU.
//!
//! A high nice value does not shorten the other threads' wait. `SCHED_IDLE` does, but on a busy machine it starves the work, possibly
//! while it holds a lock of the allocator.

use std::thread;
use std::time::{Duration, Instant};

/// The number of items between two yields.
const ITEMS_PER_YIELD: usize = 16;

/// A yield that takes longer than this has run another thread.
const UNCONTENDED_MAX: Duration = Duration::from_micros(40);

/// The pause after such a yield. It is about the time in which a task passes through all threads of a node.
const PAUSE: Duration = Duration::from_millis(4);

/// Returns the items, and pauses the thread once if another one needs its CPU. The caller must be a blocking thread, and should
/// take a few milliseconds for all items together.
pub fn yielding<T>(items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    with_one_pause(items, pause_if_contended)
}

/// Calls `try_pause` periodically, until it returns true.
fn with_one_pause<T>(
    items: impl IntoIterator<Item = T>,
    mut try_pause: impl FnMut() -> bool,
) -> impl Iterator<Item = T> {
    let (mut count, mut has_paused) = (0_usize, false);
    items.into_iter().inspect(move |_| {
        count += 1;
        if !has_paused && count.is_multiple_of(ITEMS_PER_YIELD) {
            has_paused = try_pause();
        }
    })
}

fn pause_if_contended() -> bool {
    let start = Instant::now();
    thread::yield_now();
    let waited = start.elapsed();
    let is_contended = waited > UNCONTENDED_MAX;
    if is_contended {
        thread::sleep(PAUSE.saturating_sub(waited));
    }
    is_contended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_on_a_busy_machine_pauses_only_once() {
        let items = 0..10 * ITEMS_PER_YIELD;
        for (busy_from, expected) in [(1, 1), (3, 3), (usize::MAX, 10)] {
            let mut yields = 0;
            let try_pause = || {
                yields += 1;
                yields >= busy_from
            };
            assert!(with_one_pause(items.clone(), try_pause).eq(items.clone()));
            assert_eq!(yields, expected);
        }
    }
}
