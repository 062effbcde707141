//! The parts of one piece of work.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Bounds the blocking threads of the process. It allows one for each slot of the largest worker.
static THREADS: Semaphore = Semaphore::const_new(4_096);

/// A future, and the work that it has started. Clones refer to the same scope.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Requests that all parts stop.
    pub cancelled: CancellationToken,
    /// Set once the future has returned or is aborted. The parts that can be killed are then killed.
    pub ended: CancellationToken,
    /// Counts the parts that are running.
    pub parts: TaskTracker,
}

impl Scope {
    /// Runs `work` on a blocking thread, in the current span, as part of this scope. Resumes its panic.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop `work`.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        on_thread(self.parts.token(), work).await.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Runs `work` on a new thread, and drops `guard` afterwards. Tokio's blocking pool is not used, because a
/// full one would stall the disk access of a node and the connections of a worker.
///
/// # Errors
/// `work` has panicked, or the thread cannot be started.
pub async fn on_thread<T: Send + 'static>(
    guard: impl Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> thread::Result<T> {
    let permit = THREADS.acquire().await;
    let runtime = tokio::runtime::Handle::try_current().ok();
    let span = tracing::Span::current();
    let (sender, result) = oneshot::channel();
    let started = thread::Builder::new().name("taskd-blocking".to_owned()).spawn(move || {
        let _entered = runtime.as_ref().map(tokio::runtime::Handle::enter);
        drop(sender.send(catch_unwind(AssertUnwindSafe(|| span.in_scope(work)))));
        drop((guard, permit));
    });
    if let Err(error) = started {
        return Err(Box::new(format!("cannot start a thread: {error}")));
    }
    result.await.unwrap_or_else(|error| Err(Box::new(error.to_string())))
}
