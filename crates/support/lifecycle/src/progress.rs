//! Progress of long-running work, so that a deadline aborts only hung work and not slow work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the steps of one piece of work. Clones share the count. The work calls [`step`](Self::step), and the owner of its
/// deadline reads [`steps`](Self::steps) to check that it is making progress.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Counts one more step. Simultaneous steps may count as one, so that a step costs no locked instruction.
    #[inline]
    pub fn step(&self) {
        self.0.store(self.steps().wrapping_add(1), Ordering::Relaxed);
    }

    /// Returns the number of steps so far.
    #[inline]
    pub fn steps(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
