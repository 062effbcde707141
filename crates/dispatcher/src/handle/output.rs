//! The calls that write and read the live output of handlers. They run in the caller's task, and consult the
//! loop only for attempts and tasks that the hub does not know.

mod poll;

use std::sync::Arc;
use std::time::Duration;

use attempts::WorkerId;
use live_output::{Absent, Demand, Log, LogQuery, Written};
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::output::{
    OutputAccess, OutputRequest, OutputResponse, Piece, READERS_MAX, StreamRequest, StreamResponse,
};
use proto::runner::OutputChunk;
use proto::worker::{Session, WAIT_MS_MAX};
use task_engine::{Now, invalid};
use tokio::time::{Instant, timeout_at};

use self::poll::Poll;
use super::Handle;
use crate::driver::{Class, Driver, Event};
use crate::event::{Reply, not_leading};

/// Time limit for the loop's response. It is short, because the rest of the request waits too.
const CONSULT_DEADLINE: Duration = Duration::from_secs(2);

impl Handle {
    /// Appends to the logs and streams of a worker's attempts. Repeating the call is safe.
    ///
    /// # Errors
    /// The request is invalid, the leader is overloaded, or this node is not the leader.
    pub async fn write_output(
        &self,
        session: Session,
        request: OutputRequest,
    ) -> Result<OutputResponse, ApiError> {
        request.check().map_err(invalid)?;
        let worker = WorkerId::new(&session, &request.name);
        let worker = worker.ok_or_else(|| invalid("invalid worker name"))?;
        let written: Vec<_> =
            self.with_hub(|hub, _| request.pieces.iter().map(|piece| hub.write(&worker, piece)).collect())?;
        let pairs = request.pieces.into_iter().zip(&written);
        let unknown = pairs.filter(|(_, written)| **written == Written::NeedsAdmission);
        let unknown: Arc<[Piece]> = unknown.map(|(piece, _)| piece).collect();
        let mut admitted = Vec::new().into_iter();
        if !unknown.is_empty() {
            let pieces = Arc::downgrade(&unknown);
            let admit =
                self.consult(move |driver, now, reply| driver.admit_output(now, &worker, pieces, reply));
            admitted = admit.await?.into_iter();
        }
        let next = written.into_iter().map(|written| match written {
            Written::Next(next) => next,
            Written::NeedsAdmission => admitted.next().flatten(),
        });
        Ok(OutputResponse { next: next.collect() })
    }

    /// Waits until one of the readers has an event or an error, and returns the next events of all of them.
    ///
    /// # Errors
    /// The number of readers is invalid, the leader is overloaded, or this node is not the leader.
    pub async fn read_streams(
        &self,
        request: StreamRequest,
        access: OutputAccess,
    ) -> Result<StreamResponse, ApiError> {
        let count = request.readers.len();
        if !(1..=READERS_MAX).contains(&count) {
            return Err(invalid(format!("expected 1 to {READERS_MAX} readers, got {count}")));
        }
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
        // A request that does not wait still lets the loop report the steps of a run.
        let loading_deadline = deadline.max(Instant::now() + CONSULT_DEADLINE);
        let access = Arc::new(access);
        let mut poll = Poll::new(request.readers);
        let subscription = self.output.subscribe(poll.tasks()).ok_or_else(|| not_leading(&self.node))?;
        loop {
            let followed = self.follow_streams(&mut poll, &access).await;
            let pause = poll.read(&self.output, &access).filter(|_| self.holds_lease());
            let pause = pause.ok_or_else(|| not_leading(&self.node))?;
            if poll.has_pages() {
                break;
            }
            followed?;
            let deadline = if pause.is_loading { loading_deadline } else { deadline };
            if Instant::now() >= deadline {
                break;
            }
            let until = pause.at_most.map_or(deadline, |at_most| deadline.min(Instant::now() + at_most));
            // After a timeout, the next read reports the gaps that are due.
            let _ = timeout_at(until, subscription.changed()).await;
        }
        Ok(poll.into_response())
    }

    /// Has the loop follow the tasks that the hub lacks, and renews the others.
    async fn follow_streams(&self, poll: &mut Poll, access: &Arc<OutputAccess>) -> Result<(), ApiError> {
        let tasks = poll.tasks();
        let demands: Vec<_> = self.with_hub(|hub, now| {
            tasks.into_iter().filter_map(|id| Some((id, hub.demand(now, id)?))).collect()
        })?;
        if demands.is_empty() {
            return Ok(());
        }
        let must_wait = demands.iter().any(|(_, demand)| *demand == Demand::Follow);
        let ids: Vec<TaskId> = demands.into_iter().map(|(id, _)| id).collect();
        let access = Arc::clone(access);
        if must_wait {
            let follow =
                self.consult(move |driver, now, reply| driver.follow_streams(now, ids, &access, reply));
            let absent: Vec<(TaskId, Absent)> = follow.await?;
            poll.finish_absent(&absent);
        } else {
            // If the channel is full, the tasks expire, and their readers request them again.
            let renew = move |driver: &mut Driver, now| drop(driver.renew_streams(now, ids, &access));
            let _ = self.events.try_send(Event::new(Class::Any, renew));
        }
        Ok(())
    }

    /// Reads part of the log of a worker's attempt from its buffer.
    pub(super) fn read_log(
        &self,
        query: &LogQuery,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError> {
        let hint = match self.with_hub(|hub, now| hub.read_log(now, query, offset, bytes_max as usize))? {
            Log::Chunk(chunk) => return Ok(chunk),
            Log::Missing { has_archive: true } => "",
            Log::Missing { has_archive: false } => {
                "; without an archive, a log is kept only until its space is needed or the leader changes \
                 (see archive.url)"
            }
        };
        let part = if offset == 0 { "log" } else { "rest of the log" };
        let attempt = query.attempt();
        let message = format!(
            "the leader does not have the {part} of attempt {} of task {}{hint}",
            attempt.number, attempt.task
        );
        Err(ApiError::new(ApiErrorKind::NotFound, message))
    }

    /// Returns true if no later leader can have served a reader, whose cursor would be ahead of the hub.
    fn holds_lease(&self) -> bool {
        self.lease.upgrade().is_some_and(|lease| lease.holds())
    }

    fn with_hub<T>(
        &self,
        work: impl FnOnce(&mut live_output::Hub, clock::Instant) -> T,
    ) -> Result<T, ApiError> {
        self.output.with_hub(work).ok_or_else(|| not_leading(&self.node))
    }

    /// Runs a handler in the loop. It stores nothing, so the caller can repeat it after any error.
    async fn consult<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Driver, Now, Reply<Result<T, ApiError>>) + Send + 'static,
    ) -> Result<T, ApiError> {
        let event = |reply| Event::with_reply(Class::Report, reply, run);
        self.call(&self.events, CONSULT_DEADLINE, event).await.unwrap_or_else(|_| {
            // The loop drops its requests when the term ends.
            self.with_hub(|_, _| ())?;
            Err(ApiError::new(ApiErrorKind::Full, "the leader is overloaded; try again later"))
        })
    }
}
