//! The calls that submit, read and change tasks.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, ListFilter, Submission, Submitted, TaskPage, Why};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::failures::GroupScope;
use proto::runner::{OutputChunk, RunnerError};
use proto::task::{TaskSpec, TaskView};
use proto::{NodeId, TaskId};
use task_engine::{InView, Incomplete, Unmet};
use task_store::{Fingerprint, unique_key};

use super::{CALL_DEADLINE, Handle, kib, spec_bytes};
use crate::changes::{Entry, FeedEvent};
use crate::core::Located;
use crate::driver::{BulkRequest, Class, Driver, Event};

/// Time limit for a bulk request. A request that changes tasks runs to completion even if its caller has disconnected.
const BULK_DEADLINE: Duration = Duration::from_secs(120);

/// Upper bound on the time for which a caller can wait for a change of tasks.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Upper bound on the bytes of output in one response.
const OUTPUT_BYTES_MAX: u32 = 1024 * 1024;

impl Handle {
    /// Submits tasks. Returns a response for each task, once the accepted tasks are stored durably.
    ///
    /// # Errors
    /// With [`ApiErrorKind::NoLeader`] or [`ApiErrorKind::Full`], no task was queued. With [`ApiErrorKind::Unknown`], the tasks
    /// may have been queued. To find out, submit the tasks again with the same IDs; this never creates a second task.
    pub async fn submit(&self, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError> {
        let (room, left) = self.reserve(share(&tasks), "queued").await?;
        let class = Class::Submit(tasks.len());
        self.request(class, left, move |driver, now, reply| driver.submit(now, tasks, room, reply)).await
    }

    /// Returns one task. `id` may be abbreviated as long as it matches only one task. A large payload is empty after the task has
    /// succeeded, except for a worker task.
    ///
    /// # Errors
    /// No task or several tasks match `id`, or this node is not the leader.
    pub async fn show(&self, id: String) -> Result<TaskView, ApiError> {
        let view = self.query(move |driver, _| {
            let Incomplete { response, mut bodies } = driver.core.engine.show(&id)?;
            let response = driver.as_recorded(response);
            bodies.retain(|(position, _)| *position == InView::Payload || response.state.is_final());
            Ok(Incomplete { response, bodies })
        });
        crate::bodies::read_view(view.await?, &self.log).await
    }

    /// Returns whether each submission differs from the existing task with its ID, or `None` where that is unknown.
    ///
    /// # Errors
    /// There are too many tasks, or this node is not the leader.
    pub async fn compare_tasks(&self, tasks: Vec<Submission>) -> Result<Vec<Option<bool>>, ApiError> {
        if tasks.len() > proto::BATCH_TASKS_MAX {
            let message =
                format!("cannot compare {} tasks: the limit is {}", tasks.len(), proto::BATCH_TASKS_MAX);
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        // Releases before 0.3.0 did not name a task after its `ref`, so a task that was stored without a name is the same task.
        let unnamed = tasks
            .iter()
            .map(|task| (task.id, Fingerprint::of(&TaskSpec { name: None, ..task.spec.clone() })));
        let fingerprints: Vec<_> =
            tasks.iter().map(|task| (task.id, Fingerprint::of(&task.spec))).chain(unnamed).collect();
        let results = self.query(move |driver, _| {
            Ok(fingerprints.into_iter().map(|(id, task)| driver.core.db().differs(id, task)).collect())
        });
        let mut results: Vec<Option<bool>> = results.await?;
        let unnamed = results.split_off(tasks.len());
        // A unique task is expected to differ from the submissions that were merged into it.
        let is_comparable = |task: &Submission| unique_key(&task.spec).is_none();
        Ok(results
            .into_iter()
            .zip(unnamed)
            .map(|(differs, unnamed)| if unnamed == Some(false) { unnamed } else { differs })
            .zip(&tasks)
            .map(|(differs, task)| differs.filter(|_| is_comparable(task)))
            .collect())
    }

    /// Returns a page of tasks, newest first.
    ///
    /// # Errors
    /// The filter's cursor is malformed, or this node is not the leader.
    pub async fn list(&self, filter: ListFilter) -> Result<TaskPage, ApiError> {
        let page = self.query(move |driver, _| Ok(driver.rows(driver.core.db().list(&filter)?)));
        Ok(crate::bodies::read_previews(page.await?, &self.log).await)
    }

    /// Explains why a task is in its present state, for example what it waits for.
    ///
    /// # Errors
    /// See [`show`](Self::show).
    pub async fn why(&self, id: String) -> Result<Why, ApiError> {
        self.query(move |driver, now| {
            Ok(driver.core.why(now, driver.core.db().find(&id)?, !driver.parts.lease.holds()))
        })
        .await
    }

    /// Cancels a task. Returns the task once the cancellation is stored durably.
    ///
    /// # Errors
    /// The task has already finished in another way, or there is one of the errors of [`show`](Self::show). With
    /// [`ApiErrorKind::Unknown`], the task may have been cancelled.
    pub async fn cancel(&self, id: String) -> Result<TaskView, ApiError> {
        self.execute(Class::Change, Driver::reply, move |driver, now| driver.core.engine.cancel(now, &id))
            .await
    }

    /// Cancels a task unless it is running. The response includes a large payload if it can be read.
    pub(crate) async fn cancel_waiting(&self, id: String) -> Result<TaskView, ApiError> {
        let view = self.change(move |driver, now| driver.core.engine.cancel_waiting(now, &id)).await?;
        if !view.spec.payload.is_empty() {
            return Ok(view);
        }
        let spec = self.show(view.id.to_string()).await.map(|shown| shown.spec);
        Ok(TaskView { spec: spec.unwrap_or(view.spec), ..view })
    }

    /// Requeues a task that has finished unsuccessfully.
    ///
    /// # Errors
    /// The task has not finished or has succeeded, the condition of a dependency is not met, the queue is full, or there is one
    /// of the errors of [`show`](Self::show). With [`ApiErrorKind::Unknown`], the task may have been queued.
    pub async fn retry(&self, id: String) -> Result<TaskView, ApiError> {
        let permit = self.permit.clone();
        self.execute(Class::Change, Driver::reply, move |driver, now| {
            driver.core.engine.authorize_retry(permit.as_deref(), &id)?;
            driver.core.retry(now, &id)
        })
        .await
    }

    /// Requeues a task that has finished unsuccessfully, together with all tasks that were cancelled because they depend on it.
    /// Returns the IDs of these tasks, beginning with that of the task itself.
    ///
    /// # Errors
    /// There is nothing to queue, there are too many tasks, or there is one of the errors of [`retry`](Self::retry).
    pub async fn retry_with_dependents(&self, id: String) -> Result<Vec<TaskId>, ApiError> {
        self.requeue(id, true, Unmet::Reject).await
    }

    /// Retries a task even if the conditions of its finished dependencies are not met. Returns the task's ID, followed by those
    /// of the restored dependents if `with_dependents` is set.
    ///
    /// # Errors
    /// See [`retry_with_dependents`](Self::retry_with_dependents).
    pub async fn retry_ignoring_dependencies(
        &self,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, ApiError> {
        self.requeue(id, with_dependents, Unmet::Ignore).await
    }

    async fn requeue(&self, id: String, dependents: bool, unmet: Unmet) -> Result<Vec<TaskId>, ApiError> {
        let permit = self.permit.clone();
        self.execute(Class::Change, Driver::reply, move |driver, now| {
            driver.core.requeue(now, &id, dependents, unmet, permit.as_deref())
        })
        .await
    }

    /// Waits until one of the tasks has changed since the given revision, or has finished. The wait times out after `timeout`,
    /// which is capped at one minute. Returns the current state of the tasks.
    ///
    /// # Errors
    /// One of the tasks does not exist, too many callers are waiting, or this node is not the leader.
    pub async fn watch(
        &self,
        tasks: Vec<(TaskId, u64)>,
        timeout: Duration,
    ) -> Result<Vec<TaskView>, ApiError> {
        let timeout = timeout.min(WAIT_MAX);
        self.request(Class::Any, timeout + CALL_DEADLINE, move |driver, now, reply| {
            driver.watch(now, tasks, timeout, reply)
        })
        .await
    }

    /// Returns the changes that follow the one with the ID `after`, or else those that are retained. If there are none yet, waits
    /// for the next one for at most `timeout`, which is capped at one minute.
    ///
    /// # Errors
    /// Too many callers are waiting, or this node is not the leader.
    pub async fn changes(&self, after: Option<String>, timeout: Duration) -> Result<Changes, ApiError> {
        let timeout = timeout.min(WAIT_MAX);
        self.request(Class::Any, timeout + CALL_DEADLINE, move |driver, now, reply| {
            driver.follow(now, after.as_deref(), timeout, reply)
        })
        .await
    }

    /// Adds the move of a virtual IP to the change feed. `message` is the message, and `at_ms` its Unix time in milliseconds. If
    /// the dispatcher is overloaded, the event is dropped.
    pub fn vip_moved(&self, at_ms: u64, node: NodeId, message: String) {
        let entry = Entry { at_ms, event: FeedEvent::Vip(node, message) };
        let _ = self.events.try_send(Event::new(Class::Any, move |driver, _| driver.journal.add([entry])));
    }

    /// Cancels or retries all tasks that match a filter, or only counts them. Returns once all changes are stored durably.
    ///
    /// # Errors
    /// The filter can match no task, more tasks match than expected, or this node is not the leader. With
    /// [`ApiErrorKind::Unknown`], the request may have been executed, partly or completely.
    pub async fn bulk(&self, order: BulkOrder) -> Result<BulkDone, ApiError> {
        self.run_bulk(BulkRequest::new(order, Unmet::Reject), None).await
    }

    /// Like [`bulk`](Self::bulk), but retries tasks even if the conditions of their finished dependencies are not met.
    ///
    /// # Errors
    /// See [`bulk`](Self::bulk).
    pub async fn bulk_ignoring_dependencies(&self, order: BulkOrder) -> Result<BulkDone, ApiError> {
        self.run_bulk(BulkRequest::new(order, Unmet::Ignore), None).await
    }

    /// Like [`bulk`](Self::bulk), for the tasks of one failure group.
    ///
    /// # Errors
    /// See [`bulk`](Self::bulk).
    pub async fn bulk_group(&self, order: BulkOrder, scope: GroupScope) -> Result<BulkDone, ApiError> {
        self.run_bulk(BulkRequest { scope: Some(scope), ..BulkRequest::new(order, Unmet::Reject) }, None)
            .await
    }

    pub(super) async fn run_bulk(
        &self,
        request: BulkRequest,
        selected: Option<Vec<TaskId>>,
    ) -> Result<BulkDone, ApiError> {
        let permit = self.permit.clone();
        self.request(Class::Change, BULK_DEADLINE, move |driver, now, reply| {
            driver.take_bulk(now, request, selected, permit, reply);
        })
        .await
    }

    /// Reads part of an attempt's output from the node on which the attempt ran, or the log of a worker's
    /// attempt from the buffers. Attempt 0 selects the newest.
    ///
    /// # Errors
    /// The attempt does not exist or has no output, or its node does not respond.
    pub async fn output(
        &self,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError> {
        let located =
            self.query(move |driver, now| driver.core.locate(now, &driver.tracker, &id, attempt)).await?;
        let bytes_max = bytes_max.min(OUTPUT_BYTES_MAX);
        let (node, address, attempt) = match located {
            Located::Node { node, address, attempt } => (node, address, attempt),
            Located::Buffer(query) => return self.read_log(&query, offset, bytes_max),
        };
        match self.clients.output(&node, &address, attempt, offset, bytes_max).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(removed @ RunnerError::OutputRemoved { .. })) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "node {node} no longer has the output of attempt {}: {removed} (see \
                     tasks.output_retention_age)",
                    attempt.number
                ),
            )),
            Ok(Err(RunnerError::NoSuchAttempt)) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "output of attempt {} not found on node {node}; it may have been removed",
                    attempt.number
                ),
            )),
            Ok(Err(error)) => Err(ApiError::new(ApiErrorKind::Internal, format!("node {node}: {error}"))),
            Err(reason) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "cannot fetch the output of attempt {} from node {node}: {reason}; try again when \
                     the node is reachable",
                    attempt.number
                ),
            )),
        }
    }
}

/// Returns the size of the submissions in KiB, as it counts toward [`SUBMISSIONS_KIB_MAX`](super::SUBMISSIONS_KIB_MAX).
fn share(tasks: &[Submission]) -> u32 {
    kib(tasks.iter().map(|task| spec_bytes(&task.spec)).sum())
}
