//! Keeps the runtime's sockets and timers running during a long poll.
//!
//! Only one idle worker of the runtime waits for sockets and timers. If it then begins a long poll, the
//! others continue to sleep, and the node renews no lease. A worker that is woken takes over that duty.

use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// The sleeping workers of the current runtime.
#[derive(Debug)]
pub(super) struct IdleWorkers {
    runtime: Option<Handle>,
    /// At most one empty task.
    wake_up: JoinSet<()>,
}

impl IdleWorkers {
    pub(super) fn new() -> Self {
        Self { runtime: Handle::try_current().ok(), wake_up: JoinSet::new() }
    }

    /// Wakes a worker, unless the previous wake-up is still pending.
    pub(super) fn wake(&mut self) {
        self.wake_up.try_join_next();
        if let Some(runtime) = self.runtime.as_ref().filter(|_| self.wake_up.is_empty()) {
            self.wake_up.spawn_on(async {}, runtime);
        }
    }
}
