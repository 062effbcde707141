//! A model of the rules for space in release 0.3.0, on top of the real log.

use bytes::Bytes;
use coord::log::LogHandle;
use futures::future::BoxFuture;
use proto::status::LogStatus;
use tokio::sync::watch;

use crate::fenced_log::Fenced;
use crate::storage::{BodyFailure, BodyRef, Change, Commit, Failure, Log, Rejected};

/// A log that counts outdated records, and rejects every change beyond its budget and reserve. It hides its budget from the
/// dispatcher, which therefore neither trims records nor holds tasks back.
#[derive(Debug)]
pub(super) struct Release3Log {
    pub(super) log: Fenced,
    pub(super) handle: LogHandle,
}

impl Log for Release3Log {
    fn append(&self, changes: Vec<Change>) -> Result<Commit, Rejected> {
        let stats = self.handle.stats();
        let bytes: usize = changes.iter().filter_map(|change| change.body.as_ref()).map(Bytes::len).sum();
        if stats.bytes + stats.queued_bytes + bytes as u64 > stats.budget_bytes + stats.reserve_bytes {
            return Err(Rejected::Busy);
        }
        self.log.append(changes)
    }

    fn room(&self) -> u64 {
        let stats = self.handle.stats();
        stats.budget_bytes.saturating_sub(stats.bytes + stats.queued_bytes)
    }

    fn status(&self) -> LogStatus {
        LogStatus { budget_bytes: 0, ..self.log.status() }
    }

    fn put_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>> {
        self.log.put_body(key, data)
    }

    fn get_body(&self, body: BodyRef) -> BoxFuture<'static, Result<Bytes, BodyFailure>> {
        self.log.get_body(body)
    }

    fn delete_body(&self, body: BodyRef) -> BoxFuture<'static, Result<(), BodyFailure>> {
        self.log.delete_body(body)
    }

    fn collect_bodies(&self, referenced: Vec<BodyRef>) -> BoxFuture<'static, Result<usize, BodyFailure>> {
        self.log.collect_bodies(referenced)
    }

    fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.log.failure()
    }
}
