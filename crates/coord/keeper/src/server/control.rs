//! Commands from the owner of a server to its threads: pause, stop, abort.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The requested shutdown mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// Stop once every request that was read is on disk and has been replied to.
    Stop,
    /// Stop immediately.
    Abort,
}

/// Commands from the [`Server`](super::Server) to its engine thread and its log thread.
#[derive(Debug, Default)]
pub(super) struct Control {
    wanted: Mutex<Wanted>,
    changed: Condvar,
    notify: Notify,
    /// Copy of `wanted.paused` that can be read without the lock.
    paused: AtomicBool,
    aborted: AtomicBool,
}

#[derive(Debug, Default)]
struct Wanted {
    paused: bool,
    ending: Option<Ending>,
}

impl Control {
    fn lock(&self) -> MutexGuard<'_, Wanted> {
        // A poisoned lock is usable: no code that can panic runs while it is held, and any values of the two fields are
        // valid.
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pauses the engine at its next step, or resumes it. Has no effect on a server that is shutting down.
    pub(super) fn pause(&self, paused: bool) {
        let mut wanted = self.lock();
        wanted.paused = paused && wanted.ending.is_none();
        self.paused.store(wanted.paused, Ordering::Release);
        self.changed.notify_all();
        self.notify.notify_one();
    }

    /// Requests a shutdown. An abort overrides a graceful stop, but not vice versa.
    pub(super) fn end(&self, ending: Ending) {
        let mut wanted = self.lock();
        wanted.paused = false;
        wanted.ending = wanted.ending.max(Some(ending));
        self.paused.store(false, Ordering::Release);
        self.aborted.store(wanted.ending == Some(Ending::Abort), Ordering::Release);
        self.changed.notify_all();
        self.notify.notify_one();
    }

    /// Returns the requested shutdown mode, if any.
    pub(super) fn ending(&self) -> Option<Ending> {
        self.lock().ending
    }

    /// Returns whether an abort was requested.
    pub(super) fn aborted(&self) -> bool {
        self.aborted.load(Ordering::Acquire)
    }

    /// Blocks the thread while the server is paused, so that it behaves like a process stopped by SIGSTOP.
    pub(super) fn hold_while_paused(&self) {
        if !self.paused.load(Ordering::Acquire) {
            return;
        }
        let mut wanted = self.lock();
        while wanted.paused {
            wanted = self.changed.wait(wanted).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Waits for the next command.
    ///
    /// # Cancel safety
    /// Cancel safe: no command is lost.
    pub(super) async fn changed(&self) {
        self.notify.notified().await;
    }
}
