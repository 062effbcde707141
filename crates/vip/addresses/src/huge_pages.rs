//! Re-enables transparent huge pages for child processes.
//!
//! The binary's allocator sets `PR_SET_THP_DISABLE`, which survives `fork` and `exec`. The flag belongs to the address space, which a
//! child of `posix_spawn` shares with its parent, so the parent clears it while it starts the child.

use lifecycle::Mutex;
use nix::sys::prctl::{get_thp_disable, set_thp_disable};

/// The calls of [`allowed_during`] that are in progress. Like the flag, this state belongs to the process.
static SPAWNS: Mutex<Spawns> = Mutex::new(Spawns { count: 0, was_disabled: false });

struct Spawns {
    count: usize,
    /// The flag before the first of the calls.
    was_disabled: bool,
}

/// Calls `spawn` while transparent huge pages are allowed. Calls may overlap, and do not wait for each other. Errors are ignored,
/// because the flag affects only performance.
pub(crate) fn allowed_during<T>(spawn: impl FnOnce() -> T) -> T {
    let lock = || SPAWNS.lock();
    let mut spawns = lock();
    if spawns.count == 0 {
        spawns.was_disabled = get_thp_disable() == Ok(true) && set_thp_disable(false).is_ok();
    }
    spawns.count += 1;
    drop(spawns);

    let spawned = spawn();

    let mut spawns = lock();
    spawns.count -= 1;
    if spawns.count == 0 && spawns.was_disabled {
        let _ = set_thp_disable(true);
    }
    spawned
}
