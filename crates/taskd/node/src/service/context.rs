//! The context that an attempt's handler receives along with the payload.

use std::sync::Arc;
use std::time::Duration;

use proto::progress::{Checkpoint, CheckpointTooLarge, Progress};
use proto::{AttemptId, Epoch, FencingToken, NodeId, TaskId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::TaskError;

/// A handle to one attempt of a task, passed to the [`Service`](super::Service) that executes it. Provides cancellation,
/// progress reporting and checkpoints. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Context {
    task: Arc<runner::Task>,
    deadline: Option<Instant>,
}

/// The fencing token of an attempt. Shared storage can reject a write whose token is lower than the highest token it has seen.
///
/// Tokens increase with every new leader and with every retry of a task. Tokens of different tasks under the same leader are
/// unordered, so storage that such tasks share under a lock must track which attempt holds the lock instead. Never compare
/// tokens from different clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, displaydoc::Display)]
#[displaydoc("{leader} {attempt}")]
pub struct Token {
    /// Identifies the leader that started the attempt: cluster and epoch.
    pub leader: FencingToken,
    /// Identifies the attempt: task and number.
    pub attempt: AttemptId,
}

impl Token {
    /// Returns the epoch of the leader that started the attempt. The epoch increases with every new leader.
    pub const fn epoch(&self) -> Epoch {
        self.leader.epoch
    }
}

/// An error saving a checkpoint. The previous checkpoint remains valid.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The value cannot be serialized as JSON.
    #[error("cannot serialize the checkpoint as JSON")]
    Json(#[source] serde_json::Error),
    /// The checkpoint is too large.
    #[error(transparent)]
    TooLarge(#[from] CheckpointTooLarge),
}

impl Context {
    pub(super) fn begin(task: runner::Task) -> Self {
        let deadline = task.run_timeout.map(|timeout| Instant::now() + timeout);
        Self { task: Arc::new(task), deadline }
    }

    /// Returns the task ID.
    pub fn task(&self) -> TaskId {
        self.task.attempt.task
    }

    /// Returns the attempt number, starting at 1.
    pub fn attempt(&self) -> u32 {
        self.task.attempt.number
    }

    /// Returns the ID of the node that runs the attempt.
    pub fn node(&self) -> &NodeId {
        &self.task.node
    }

    /// Returns the fencing token.
    pub fn token(&self) -> Token {
        Token { leader: self.task.token, attempt: self.task.attempt }
    }

    /// Waits until the attempt must stop, for example because the task was cancelled.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cancelled(&self) {
        self.task.cancelled.cancelled().await;
    }

    /// Returns `true` if the attempt must stop. Check this in loops, including in blocking code.
    pub fn is_cancelled(&self) -> bool {
        self.task.cancelled.is_cancelled()
    }

    /// Returns an error if the attempt must stop, for use with `?`.
    ///
    /// # Errors
    /// Fails if the attempt must stop. The handler's result is then ignored.
    pub fn check(&self) -> Result<(), TaskError> {
        if self.is_cancelled() { Err(TaskError::retryable("interrupted")) } else { Ok(()) }
    }

    /// Returns a token that is cancelled when the attempt must stop, for libraries that accept one. Cancelling the token does
    /// not cancel the task.
    pub fn cancellation(&self) -> CancellationToken {
        self.task.cancelled.clone()
    }

    /// Returns the instant at which the attempt times out, or `None` if it has no timeout.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns how long this node may continue to run the attempt without contact with a leader.
    ///
    /// Do not start a write to shared storage that could take longer, because the task may then be running on another node. The
    /// time is renewed about once a second, up to `tasks.fence_after` plus the task's disconnect tolerance.
    pub fn right_left(&self) -> Duration {
        self.task.right.left()
    }

    /// Reports progress as a percentage (at most 100) and a line of text (truncated to 256 bytes). Safe to call frequently: only
    /// the latest report is sent, about once a second.
    pub fn progress(&self, percent: impl Into<Option<u8>>, message: impl AsRef<str>) {
        self.task.reports.progress(Progress::new(percent.into(), Some(message.as_ref())));
    }

    /// Saves a checkpoint from which the next attempt can resume. The checkpoint is serialized as JSON and limited to 4 KiB.
    ///
    /// Returns immediately. Only the latest checkpoint is sent, about once a second and when the attempt finishes, so a
    /// checkpoint can be lost if the node fails right after this call.
    ///
    /// # Errors
    /// Fails if the checkpoint is too large or cannot be serialized as JSON.
    pub fn checkpoint<T: Serialize + ?Sized>(&self, checkpoint: &T) -> Result<(), SaveError> {
        let bytes = serde_json::to_vec(checkpoint).map_err(SaveError::Json)?;
        self.task.reports.checkpoint(Checkpoint::new(bytes)?);
        Ok(())
    }

    /// Returns the last checkpoint saved by an earlier attempt of this task, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the checkpoint cannot be deserialized as `T`, for example because a different version of the service wrote it.
    /// The error is permanent; ignore it to start from the beginning instead.
    pub fn last_checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, TaskError> {
        let Some(checkpoint) = &self.task.checkpoint else { return Ok(None) };
        serde_json::from_slice(checkpoint.as_bytes()).map(Some).map_err(|error| {
            TaskError::permanent(format!("cannot read the checkpoint of an earlier attempt: {error}"))
        })
    }

    /// Runs `work` on a thread where blocking is allowed. The attempt counts as running until `work` returns, even if the caller
    /// stops waiting, so `work` should check [`is_cancelled`](Self::is_cancelled) regularly.
    ///
    /// # Errors
    /// Fails if `work` returns an error or panics.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop `work`.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, TaskError> + Send + 'static,
    ) -> Result<T, TaskError> {
        executor::on_thread(self.task.holds.hold(), work).await.unwrap_or_else(|panic| {
            let message = executor::panic_message(&*panic);
            Err(TaskError::retryable(format!("a blocking operation crashed: {message}")))
        })
    }
}
