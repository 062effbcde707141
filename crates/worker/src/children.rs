//! The futures and subprocesses that a handler starts.
//!
//! **Invariant:** both are parts of the attempt's [`Scope`]. They are stopped when it ends, and the attempt
//! counts as running until they are gone.

mod process_group;

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};

use executor::{Executor, Lease, Scope};
use futures::FutureExt;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use lifecycle::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;

/// Starts the futures and subprocesses of one attempt. Dropping it stops them, which only a test relies on.
#[derive(Debug)]
pub(crate) struct Children {
    /// A test has none. Its futures run on its own runtime, whose clock may be paused.
    executor: Option<Executor>,
    /// The ID of the process group, once the handler has needed one.
    group: Mutex<Option<i32>>,
    ended: CancellationToken,
}

impl Children {
    pub(crate) fn new(scope: &Scope, executor: Option<Executor>) -> Self {
        Self { executor, group: Mutex::default(), ended: scope.ended.clone() }
    }

    /// Returns the ID of the attempt's process group.
    pub(crate) fn process_group(&self, scope: &Scope) -> io::Result<i32> {
        let mut group = self.group.lock();
        // The token comes first, so that the attempt cannot be reported between the check and the start.
        let running = scope.parts.token();
        if scope.ended.is_cancelled() {
            return Err(io::Error::other("cannot start a subprocess: the attempt has ended"));
        }
        match *group {
            Some(id) => Ok(id),
            None => Ok(*group.insert(process_group::start(scope.clone(), running)?)),
        }
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        scope: &Scope,
        lease: Arc<dyn Lease>,
        future: BoxFuture<'static, T>,
    ) -> Spawned<T> {
        let (sender, result) = oneshot::channel();
        let (abort, registration) = AbortHandle::new_pair();
        let part = Box::pin(async move {
            let outcome = match Abortable::new(AssertUnwindSafe(future).catch_unwind(), registration).await {
                Ok(Ok(output)) => Ok(output),
                Ok(Err(panic)) => {
                    let message = executor::panic_message(&*panic);
                    Err(Failure::retryable(format!("a spawned future panicked: {message}")))
                }
                Err(_) => Err(aborted()),
            };
            drop(sender.send(outcome));
        });
        if let Some(executor) = &self.executor {
            executor.spawn_part(scope, lease, part);
        } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            scope.parts.spawn_on(scope.ended.clone().run_until_cancelled_owned(part), &runtime);
        }
        Spawned { result, abort }
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

/// The handle of a future that was started with [`Context::spawn`](crate::Context::spawn).
///
/// Awaiting it returns the future's output, or an error if the future has panicked or was aborted. If the
/// handle is dropped, the future continues until the attempt ends.
#[derive(Debug)]
pub struct Spawned<T> {
    result: oneshot::Receiver<Result<T, Failure>>,
    abort: AbortHandle,
}

impl<T> Spawned<T> {
    /// Drops the future at its next await point. Await the handle to wait for that.
    pub fn abort(&self) {
        self.abort.abort();
    }
}

impl<T> Future for Spawned<T> {
    type Output = Result<T, Failure>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        self.result.poll_unpin(context).map(|result| result.unwrap_or_else(|_| Err(aborted())))
    }
}

fn aborted() -> Failure {
    Failure::retryable("a spawned future was aborted")
}
