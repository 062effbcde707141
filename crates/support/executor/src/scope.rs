//! The parts of one piece of work.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A future, and the threads that it has started. Clones refer to the same scope.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Requests that all parts stop.
    pub cancelled: CancellationToken,
    /// Counts the parts that are running.
    pub parts: TaskTracker,
}

impl Scope {
    /// Runs `work` on a blocking thread, in the current span, as part of this scope. Resumes its panic.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop `work`.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let running = self.parts.token();
        let span = tracing::Span::current();
        // The token is dropped after an unclaimed result, whose destructor can have effects.
        let finished = lifecycle::spawn_blocking(move || (span.in_scope(work), running));
        match finished.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok((result, _running)) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, which drops the caller too.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}
