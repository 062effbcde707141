//! The calls of workers, and of clients that wait for results.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::WorkerId;
use proto::api::{ApiError, ApiErrorKind};
use proto::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WAIT_MS_MAX, WAIT_TASKS_MAX, WaitRequest, WaitResponse,
    WorkerList, WorkerStart,
};
use task_engine::WorkerSync;

use super::{CALL_DEADLINE, CallFailure, Handle, immediately};
use crate::driver::{Class, Event};
use crate::event::not_leading;
use crate::storage::BodyFailure;

impl Handle {
    /// Handles a worker's request. Returns once there is work or the request's wait is over, and everything in the response is
    /// stored durably.
    ///
    /// # Errors
    /// The request is invalid or superseded, or this node is not the leader. After any error, the worker can safely send a new
    /// request.
    pub async fn worker_sync(
        &self,
        session: Session,
        mut request: SyncRequest,
    ) -> Result<SyncResponse, ApiError> {
        let invalid = |message| ApiError::new(ApiErrorKind::Invalid, message);
        request.check().map_err(invalid)?;
        request.kinds.sort_unstable();
        request.kinds.dedup();
        if let Some(relay) = &mut request.relay {
            // The name reaches terminals and metrics. The kinds come from outbox rows, so an invalid one must not fail the
            // request.
            relay.outbox.retain(|c| !text::is_hidden(c));
            relay.stalled_reason.iter_mut().for_each(|reason| {
                *reason = text::excerpt(reason, 256).replace(text::is_hidden, " ");
            });
            relay.kinds.retain(|kind| proto::operate::check_kind(kind).is_ok());
        }
        let id = WorkerId::new(&session, &request.name)
            .ok_or_else(|| invalid("invalid worker name".to_owned()))?;
        let sync = Box::new(WorkerSync {
            id,
            principal: session.principal,
            request,
            bodies: BTreeMap::new(),
            rejected: BTreeSet::new(),
            uploads: BTreeSet::new(),
        });
        let event = |reply| {
            Event::with_reply(Class::Report, reply, |driver, now, reply| {
                driver.receive_sync(now, sync, reply)
            })
        };
        // Like a heartbeat, the request renews a lease, so it must not wait behind submissions.
        let response = match self.call(&self.reports, CALL_DEADLINE, event).await {
            Ok(response) => response?,
            Err(CallFailure::NotTaken) => return Err(not_leading(&self.node)),
            Err(CallFailure::Unanswered) => {
                let message = "the leader did not respond; send a new request";
                return Err(ApiError::new(ApiErrorKind::Unknown, message));
            }
        };
        let (response, missing) = crate::bodies::read_sync(response, &self.log).await;
        for attempt in missing {
            // If the channel is full, the next response detects the missing payload again.
            let _ = self.reports.try_send(Event::new(Class::Any, move |driver, now| {
                driver.core.engine.fail_unsendable(now, attempt, BodyFailure::Missing.to_string());
            }));
        }
        Ok(response)
    }

    /// Returns the start that a workflow's next decision would receive now.
    pub(super) async fn replay(&self, id: String) -> Result<Box<WorkerStart>, ApiError> {
        let incomplete = self.query(move |driver, _| driver.core.next_replay(&id)).await?;
        let (mut response, _) = crate::bodies::read_sync(incomplete, &self.log).await;
        let message = "the arguments of the workflow cannot be read from the task log; try again";
        response.starts.pop().map(Box::new).ok_or_else(|| ApiError::new(ApiErrorKind::Unknown, message))
    }

    /// Lists the workers and the backlog of worker tasks.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn workers(&self) -> Result<WorkerList, ApiError> {
        self.execute(Class::Any, immediately, move |driver, now| Ok(driver.core.workers(now, true))).await
    }

    /// Waits until one of the tasks has finished or is unknown, and returns the results of all finished ones.
    ///
    /// # Errors
    /// There are too many tasks or waiting callers, or this node is not the leader.
    pub async fn wait(&self, request: WaitRequest, access: ResultAccess) -> Result<WaitResponse, ApiError> {
        let WaitRequest { ids, wait_ms, .. } = request;
        if !(1..=WAIT_TASKS_MAX).contains(&ids.len()) {
            let message = format!("expected 1 to {WAIT_TASKS_MAX} task IDs, got {}", ids.len());
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        let timeout = Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
        let event = |reply| {
            Event::with_reply(Class::Any, reply, move |driver, now, reply| {
                driver.wait(now, ids, timeout, access, reply)
            })
        };
        match self.call(&self.events, timeout + CALL_DEADLINE, event).await {
            Ok(results) => crate::bodies::read_results(results?, &self.log).await,
            // The call changes nothing, so the node can repeat it with the next leader.
            Err(_) => Err(not_leading(&self.node)),
        }
    }
}
