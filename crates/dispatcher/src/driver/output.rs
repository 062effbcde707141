//! The loop's part of live output: checks records, and reports the changes of tasks with output or readers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use attempts::WorkerId;
use live_output::Absent;
use proto::api::{ApiError, ApiErrorKind};
use proto::output::{OutputAccess, Piece};
use proto::{AttemptId, TaskId};
use task_engine::Now;

use super::Driver;
use super::commits::Release;
use crate::event::Reply;
use crate::output::Job;

/// Time for which a task is retained after a reader has requested it. It covers the longest poll and the
/// interval between renewals.
const READER_HOLD: Duration = Duration::from_secs(60);

impl Driver {
    /// Admits the pieces of attempts that the hub does not know, and responds with the offsets at which the
    /// worker continues. The pieces are weak, so that a request that has timed out occupies no memory.
    pub(crate) fn admit_output(
        &mut self,
        now: Now,
        worker: &WorkerId,
        pieces: Weak<[Piece]>,
        reply: Reply<Result<Vec<Option<u64>>, ApiError>>,
    ) {
        let Some(reply) = self.unless_stalled(now, reply) else { return };
        let Some(held) = pieces.upgrade() else { return };
        let engine = &self.core.engine;
        let admit = |id: AttemptId| self.tracker.admit(engine.db(), engine.attempts(), now, worker, id);
        let admissions: Vec<_> = held.iter().map(|piece| piece.attempt).map(admit).collect();
        self.after_commit(Box::new(move |hub, now| {
            let Some(pieces) = pieces.upgrade() else { return };
            let pairs = admissions.iter().zip(pieces.iter());
            let next = pairs.map(|(admission, piece)| hub.write_admitted(now, admission.as_ref()?, piece));
            let _ = reply.send(Ok(next.collect())); // The caller may have timed out.
        }));
    }

    /// Follows tasks for their readers, and responds with those that cannot be followed.
    pub(crate) fn follow_streams(
        &mut self,
        now: Now,
        ids: Vec<TaskId>,
        access: &OutputAccess,
        reply: Reply<Result<Vec<(TaskId, Absent)>, ApiError>>,
    ) {
        let Some(reply) = self.unless_stalled(now, reply) else { return };
        let absent = self.renew_streams(now, ids, access);
        self.after_commit(Box::new(move |_, _| drop(reply.send(Ok(absent)))));
    }

    /// Extends the time for which tasks are followed and retained. Returns those that cannot be followed.
    pub(crate) fn renew_streams(
        &mut self,
        now: Now,
        ids: Vec<TaskId>,
        access: &OutputAccess,
    ) -> Vec<(TaskId, Absent)> {
        let mut absent = Vec::new();
        for id in ids {
            match self.tracker.follow(self.core.db(), now, id, access) {
                Ok(()) => self.core.engine.hold(id, READER_HOLD),
                Err(reason) => absent.push((id, reason)),
            }
        }
        absent
    }

    /// Rejects a request that would wait for a stalled commit, so that such requests do not accumulate.
    fn unless_stalled<T>(
        &self,
        now: Now,
        reply: Reply<Result<T, ApiError>>,
    ) -> Option<Reply<Result<T, ApiError>>> {
        if self.groups.is_empty() || !self.is_stalled(now) {
            return Some(reply);
        }
        let message = "the task log is not committing changes; try again later";
        let _ = reply.send(Err(ApiError::new(ApiErrorKind::Full, message))); // The caller may have timed out.
        None
    }

    /// Defers a job until all changes so far have committed. It follows the tracker's earlier updates.
    fn after_commit(&mut self, job: Job) {
        self.defer_output_updates();
        self.held.push(Release::Output(job));
    }

    /// Reports the changes that are about to be written to the tracker.
    pub(super) fn observe_output(&mut self) {
        if !self.tracker.is_idle() {
            let now = Now { at: self.parts.clock.now(), wall_ms: self.decided_ms };
            self.tracker.observe(self.core.db(), now);
        }
    }

    /// Defers the tracker's updates until all changes so far have committed.
    pub(super) fn defer_output_updates(&mut self) {
        let updates = self.tracker.take_updates();
        if !updates.is_empty() {
            self.held.push(Release::Output(Box::new(|hub, now| {
                updates.into_iter().for_each(|update| hub.apply(now, update));
            })));
        }
    }

    /// Starts the task that applies the committed updates. It ends with the loop.
    pub(super) fn start_output_jobs(&mut self) {
        self.spawn("live output", Arc::clone(&self.parts.output.0).run_jobs());
    }
}
