//! Runs work with the CPU time that the node's other threads leave unused.

use std::thread;

/// The lowest priority of a thread.
const NICENESS: i32 = 19;

/// Applies `work` to all `items`, in order. It runs at the lowest priority until `is_awaited` returns `true`, and then at the
/// priority of the calling thread. Blocks until all items are done.
pub(super) fn map<T: Send, U: Send>(
    items: Vec<T>,
    is_awaited: impl Fn() -> bool + Sync,
    work: impl Fn(T) -> U + Sync,
) -> Vec<U> {
    let (mut items, mut done) = (items.into_iter(), Vec::new());
    if !is_awaited() {
        thread::scope(|scope| {
            // A thread cannot raise its priority again, so this one exits after the work. On Linux, the call affects no other
            // thread.
            let lowered = || {
                let _ = rustix::process::setpriority_process(None, NICENESS);
                while !is_awaited()
                    && let Some(item) = items.next()
                {
                    done.push(work(item));
                }
            };
            // If the thread cannot start, the caller does all the work.
            let _ = thread::Builder::new().name("archive-index".to_owned()).spawn_scoped(scope, lowered);
        });
    }
    done.extend(items.map(work));
    done
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn only_the_items_that_nobody_waits_for_run_at_the_lowest_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let (usual, is_awaited) = (niceness(), AtomicBool::new(false));
        let work = |item: u8| {
            is_awaited.store(item >= 2, Ordering::Relaxed);
            (item, niceness())
        };
        let done = map(vec![1, 2, 3], || is_awaited.load(Ordering::Relaxed), work);
        assert_eq!(done, [(1, NICENESS), (2, NICENESS), (3, usual)]);
    }
}
