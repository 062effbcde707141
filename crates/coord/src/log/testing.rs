//! The real log on a coordination service in memory, for simulations in other crates.

use std::sync::Arc;

use super::memory::{MemoryService, Session};
use super::names::Names;
use super::{LogOptions, OpenError, Replayed, TaskLog};

/// A coordination service that processes each request immediately.
#[derive(Clone, Debug)]
pub struct Service(MemoryService);

impl Default for Service {
    fn default() -> Self {
        Self(MemoryService::new())
    }
}

impl Service {
    /// Deposes the current leader, and opens the log for the next one.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn take_over(&self, options: LogOptions) -> Result<(TaskLog, Replayed), OpenError> {
        TaskLog::open_on(Arc::new(Session::new(&self.0)), names(self.0.elect()), options, None).await
    }

    /// Returns the size of all stored data, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.with(|nodes| nodes.values().map(|node| node.data.len() as u64).sum())
    }
}

pub(super) fn names(epoch: i32) -> Names {
    Names {
        log: "/tasks".into(),
        bodies: "/tasks/bodies".into(),
        epoch_path: "/epoch".into(),
        epoch,
        lease: None,
        failpoints: failpoints::Failpoints::none(),
        stalls: lifecycle::StallDetector::default(),
        progress: lifecycle::Progress::default(),
    }
}
