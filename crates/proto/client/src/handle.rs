//! Submits tasks, and provides a handle to wait for a task, read its output or cancel it.

use std::time::Duration;

use clock::{Backoff, Jitter};
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Submission, Submitted, Why};
use proto::task::{TaskState, TaskView};
use proto::value::Reference;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::submit::too_few;
use super::{CALL_DEADLINE, CallError, Client, Task, values};

/// The maximum duration of one long poll for a task's changes.
const POLL: Duration = Duration::from_secs(10);
/// The time without any response after which waiting for a task fails. It allows for several failovers.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// The delays before the next call if no node responded. An application may wait for many tasks, each with its own calls.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(1));
/// The amount of output that one call requests, in bytes.
const CHUNK_BYTES: u32 = 256 * 1024;
/// The maximum size of output that can be read in full, in bytes.
const OUTPUT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The error returned when submitting a task fails.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The cluster rejected the task, so it was not queued. The message explains what to change or whether to retry later.
    #[error("task rejected: {}", .0.message)]
    Refused(ApiError),
    /// The response was lost, so the task may have been accepted. Submitting a clone of the task is safe, because the clone has
    /// the same ID and cannot be queued twice.
    #[error("the task may or may not have been accepted ({}); resubmit it with the same ID", .0.message)]
    Unknown(ApiError),
    /// No node could be reached, so the task was not queued.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The error returned when a task's result cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ResultError {
    /// The task finished unsuccessfully.
    #[error("task {} {}", .0.id, how(.0))]
    Ended(Box<TaskView>),
    /// The task has not finished yet. Call [`wait`](Handle::wait) first.
    #[error("task {id} has no result yet: its state is {state}")]
    NotYet {
        /// The ID of the task.
        id: TaskId,
        /// The current state of the task.
        state: TaskState,
    },
    /// The output cannot be deserialized into the requested type.
    #[error("cannot deserialize the output of task {id}")]
    Output {
        /// The ID of the task.
        id: TaskId,
        /// The deserialization error.
        #[source]
        source: serde_json::Error,
    },
    /// The output is too large to read in full. Read it in chunks with [`Client::output`].
    #[error("the output of task {id} exceeds {OUTPUT_BYTES_MAX} bytes")]
    TooLong {
        /// The ID of the task.
        id: TaskId,
    },
    /// No node responded, or the output could not be read from the node that stores it.
    #[error(transparent)]
    Call(#[from] CallError),
}

fn how(task: &TaskView) -> String {
    let why = task.note.clone().or_else(|| task.last_end().map(ToString::to_string));
    why.map_or_else(
        || format!("finished in state {}", task.state),
        |why| format!("finished in state {}: {why}", task.state),
    )
}

/// A handle for waiting on a task and reading its result. Dropping the handle does not affect the task.
#[derive(Clone, Copy, Debug)]
pub struct Handle<'c> {
    client: &'c Client,
    id: TaskId,
}

impl Client {
    /// Submits a task. Once this method succeeds, the task is stored durably and survives the loss of any node.
    ///
    /// If no node responds or the cluster has no leader, the submission is retried with the same ID until
    /// [`Task::submit_within`] elapses. The payload of a worker task can have up to 32 MiB if the cluster has
    /// storage for large values.
    ///
    /// # Errors
    /// See [`SubmitError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the task may or may not have been accepted. Submit a clone to ensure that it is.
    pub async fn submit(&self, task: Task) -> Result<Handle<'_>, SubmitError> {
        let within = task.within;
        let results = self
            .submit_all(vec![Submission { id: task.id, spec: task.spec }], within)
            .await
            .map_err(into_submit_error)?;
        let submitted = results.into_iter().next().ok_or_else(|| SubmitError::Unknown(too_few()))?;
        self.handle(submitted)
    }

    /// Submits a batch of tasks, which is much faster than submitting them individually.
    ///
    /// Each task is accepted or rejected independently. A task must come after any tasks in the batch that it depends on. The
    /// longest [`Task::submit_within`] applies to the whole batch.
    ///
    /// # Errors
    /// Returns an error only if the outcome of every task is unknown. Errors for individual tasks are reported in the returned
    /// list, which has the same order as the tasks.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the tasks may have been accepted. Submit clones to ensure that all of them are.
    pub async fn submit_batch(
        &self,
        tasks: impl IntoIterator<Item = Task>,
    ) -> Result<Vec<Result<Handle<'_>, SubmitError>>, SubmitError> {
        let mut within = Duration::ZERO;
        let tasks: Vec<Submission> = tasks
            .into_iter()
            .map(|task| {
                within = within.max(task.within);
                Submission { id: task.id, spec: task.spec }
            })
            .collect();
        let results = self.submit_all(tasks, within).await.map_err(into_submit_error)?;
        Ok(results.into_iter().map(|submitted| self.handle(submitted)).collect())
    }

    /// Returns a handle to the task with the given ID, without checking that the task exists.
    pub const fn task(&self, id: TaskId) -> Handle<'_> {
        Handle { client: self, id }
    }

    fn handle(&self, submitted: Submitted) -> Result<Handle<'_>, SubmitError> {
        match submitted {
            Submitted::Accepted { id } | Submitted::Existing { id, .. } => Ok(self.task(id)),
            Submitted::Refused(error) if error.kind == ApiErrorKind::Unknown => {
                Err(SubmitError::Unknown(error))
            }
            Submitted::Refused(error) => Err(SubmitError::Refused(error)),
        }
    }
}

/// Converts a failed call into a submission error. If only the response was lost, the task may have been accepted.
fn into_submit_error(error: CallError) -> SubmitError {
    match error {
        CallError::NoAnswer { .. } => {
            SubmitError::Unknown(ApiError::new(ApiErrorKind::Unknown, error.to_string()))
        }
        other => SubmitError::Call(other),
    }
}

impl CallError {
    /// Returns `true` if the same call may succeed later, for example after a failover.
    pub fn is_transient(&self) -> bool {
        self.kind().is_none_or(|kind| {
            matches!(kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown | ApiErrorKind::Internal)
        })
    }
}

impl Handle<'_> {
    /// Returns the ID of the task.
    pub const fn id(&self) -> TaskId {
        self.id
    }

    /// Returns the current state of the task, including its attempts and progress.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn status(&self) -> Result<TaskView, CallError> {
        self.client.show(&self.id.to_string()).await
    }

    /// Explains why the task is in its current state and how to change that state.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn why(&self) -> Result<Why, CallError> {
        self.client.why(&self.id.to_string()).await
    }

    /// Waits until the task finishes, successfully or not (see [`state`](TaskView::state)). Continues waiting across leader
    /// changes.
    ///
    /// # Errors
    /// Returns an error if the task does not exist or no node responds for two minutes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait(&self) -> Result<TaskView, CallError> {
        loop {
            if let Some(task) = self.wait_for(Duration::from_secs(3_600)).await? {
                return Ok(task);
            }
        }
    }

    /// Waits up to `timeout` for the task to finish. Returns `None` if the timeout elapses first.
    ///
    /// # Errors
    /// Returns an error if the task does not exist or no node responds for two minutes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, timeout: Duration) -> Result<Option<TaskView>, CallError> {
        self.follow(timeout, |_| {}).await
    }

    /// Like [`wait_for`](Self::wait_for), but also calls `on_change` each time the task changes, for example when it reports
    /// progress.
    ///
    /// # Errors
    /// Returns an error if the task does not exist or no node responds for two minutes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn follow(
        &self,
        timeout: Duration,
        mut on_change: impl FnMut(&TaskView),
    ) -> Result<Option<TaskView>, CallError> {
        let deadline = Instant::now() + timeout;
        let (mut revision, mut responded_at) = (0, Instant::now());
        let mut backoff = BACKOFF.jittered(Jitter::random());
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.client.watch(vec![(self.id, revision)], left.min(POLL)).await {
                Ok(views) => {
                    responded_at = Instant::now();
                    backoff.reset();
                    let unknown = || proto::message::task_not_found(self.id);
                    let view = views.into_iter().find(|view| view.id == self.id).ok_or_else(unknown)?;
                    revision = view.revision;
                    on_change(&view);
                    if view.state.is_final() {
                        return Ok(Some(view));
                    }
                }
                Err(error)
                    if error.is_transient()
                        && responded_at.elapsed() < SILENCE_MAX + POLL + CALL_DEADLINE =>
                {
                    tokio::time::sleep(backoff.next_delay().min(left)).await;
                }
                Err(error) => return Err(error),
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
        }
    }

    /// Requests cancellation of the task. Its processes may keep running briefly; call [`wait`](Self::wait) to wait until they
    /// have exited.
    ///
    /// # Errors
    /// Returns a [conflict](ApiErrorKind::Conflict) if the task has already finished. See [`CallError`] for other errors.
    pub async fn cancel(&self) -> Result<TaskView, CallError> {
        self.client.cancel(&self.id.to_string()).await
    }

    /// Requeues the task if it finished unsuccessfully.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn retry(&self) -> Result<TaskView, CallError> {
        self.client.retry(&self.id.to_string()).await
    }

    /// Returns the output that the latest attempt has produced so far, up to 8 MiB. Output is retained for a limited time after
    /// the attempt finishes.
    ///
    /// # Errors
    /// Returns an error if the node that ran the attempt does not respond or has removed the output. A run of a job, or
    /// on all nodes, has no output of its own and returns [`ApiErrorKind::NotFound`].
    pub async fn output(&self) -> Result<Vec<u8>, ResultError> {
        let mut output: Vec<u8> = Vec::new();
        let mut offset = 0;
        loop {
            let chunk = self.client.output(&self.id.to_string(), 0, offset, CHUNK_BYTES).await?;
            offset = chunk.offset + chunk.bytes.len() as u64;
            let last = chunk.bytes.is_empty() || chunk.complete;
            output.extend(chunk.bytes);
            if output.len() > OUTPUT_BYTES_MAX {
                return Err(ResultError::TooLong { id: self.id });
            }
            if last {
                return Ok(output);
            }
        }
    }

    /// Returns the result of the task, deserialized from its output. Empty output is treated as `null`, which deserializes to
    /// `()`. If a run, a step or a worker has returned a [`result`](TaskView::result), that is deserialized instead.
    /// A large result is downloaded, whereas the task's view has only its reference.
    ///
    /// # Errors
    /// See [`ResultError`].
    pub async fn result<T: DeserializeOwned>(&self) -> Result<T, ResultError> {
        let task = self.status().await?;
        match task.state {
            TaskState::Succeeded => {}
            state if state.is_final() => return Err(ResultError::Ended(Box::new(task))),
            state => return Err(ResultError::NotYet { id: self.id, state }),
        }
        let has_no_output = task.spec.rules().worker || proto::job::is_run(&task.spec);
        let output = match task.result {
            Some(result) => match Reference::parse(&result).filter(|_| task.spec.rules().worker) {
                Some(reference) => Box::pin(values::download(self.client, &reference)).await?,
                None => result.into_bytes(),
            },
            None if has_no_output => Vec::new(),
            None => self.output().await?,
        };
        let output = if output.is_empty() { b"null" } else { output.as_slice() };
        serde_json::from_slice(output).map_err(|source| ResultError::Output { id: self.id, source })
    }
}
