//! Submissions that take more than one turn, such as a thousand runs of a large job.

use proto::api::{ApiError, ApiErrorKind, Submitted};
use task_engine::{Effect, Engine, Now, SubmissionBatch};
use tokio::sync::OwnedSemaphorePermit;

use super::Driver;
use super::commits::Release;
use super::events::Submissions;
use crate::event::Reply;

/// The time that a submission may take in one turn, in time slices. Ordinary batches fit, and so share a
/// commit.
const SLICES: u32 = 5;

/// A request with tasks that have yet to be submitted.
pub(super) struct Submitting {
    batch: SubmissionBatch,
    /// The request's share of the memory for submissions, which also bounds the number of such requests.
    _permit: OwnedSemaphorePermit,
    reply: Reply<Result<Vec<Submitted>, ApiError>>,
}

impl Submitting {
    /// Protects the submitted tasks from purging, because the remaining ones may need their results.
    pub(super) fn hold_tasks(&self, engine: &mut Engine) {
        self.batch.task_ids().for_each(|id| engine.hold(id, task_store::WAITER));
    }
}

impl Driver {
    /// Begins to submit tasks whose large payloads have been stored.
    pub(super) fn accept(
        &mut self,
        now: Now,
        tasks: Submissions,
        permit: OwnedSemaphorePermit,
        reply: Reply<Result<Vec<Submitted>, ApiError>>,
    ) {
        self.postponed.submitted(tokio::time::Instant::now());
        self.submit_slice(now, Submitting { batch: SubmissionBatch::new(tasks), _permit: permit, reply });
    }

    /// Continues one of the unfinished requests, which take turns. Returns true if work is left.
    pub(super) fn advance_submissions(&mut self, now: Now) -> bool {
        if let Some(request) = self.submitting.pop_front() {
            self.submit_slice(now, request);
        }
        !self.submitting.is_empty()
    }

    fn submit_slice(&mut self, now: Now, mut request: Submitting) {
        let slice = self.core.engine.settings().time_slices.times(SLICES).start(usize::MAX);
        let is_complete = self.with_room(|core, room| {
            request.batch.advance(slice, |task, body| core.engine.submit_one(now, task, body, room))
        });
        for reason in self.core.engine.take_rejections() {
            self.parts.metrics.count_rejected(reason, 1);
        }
        if is_complete {
            self.acknowledge(request.reply, Ok(request.batch.into_responses()));
        } else {
            request.hold_tasks(&mut self.core.engine);
            self.submitting.push_back(request);
        }
    }

    /// Aborts the unfinished requests, because this leader can make no further changes. `why` begins the
    /// error message.
    pub(super) fn abort_submissions(&mut self, why: &str) {
        for Submitting { batch, reply, .. } in self.submitting.drain(..) {
            self.held
                .extend(batch.into_unused_bodies().map(|body| Release::Effect(Effect::DeleteBody(body))));
            let message = format!("{why}; some of the tasks may have been queued. Retry with the same IDs");
            let _ = reply.send(Err(ApiError::new(ApiErrorKind::Unknown, message))); // The caller may have timed out.
        }
    }
}
