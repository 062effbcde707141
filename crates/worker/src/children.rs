//! The futures and subprocesses that a handler starts.
//!
//! **Invariant:** both are parts of the attempt's [`Scope`]. They are stopped when it ends, and the attempt
//! counts as running until they are gone.

mod mark;
mod process_group;

use std::ffi::OsStr;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::task::{self, Poll};
use std::{fmt, io};

use executor::{Executor, Lease, Scope};
use futures::FutureExt;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use lifecycle::Mutex;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use self::process_group::Group;
use crate::failure::Failure;

/// Starts the futures and subprocesses of one attempt, or of one run of a leader service. Dropping it stops
/// them, which only a test relies on.
pub struct Children {
    /// A test has none. Its futures run on its own runtime, whose clock may be paused.
    host: Option<Host>,
    /// The process group, once the handler has needed one.
    group: Mutex<Option<Group>>,
    ended: CancellationToken,
}

/// The executor that runs a scope, and the scope's lease.
#[derive(Clone)]
struct Host {
    executor: Executor,
    lease: Arc<dyn Lease>,
}

impl Children {
    /// Creates the children of a scope that `executor` runs under `lease`.
    pub fn new(scope: &Scope, executor: Executor, lease: Arc<dyn Lease>) -> Self {
        Self { host: Some(Host { executor, lease }), group: Mutex::default(), ended: scope.ended.clone() }
    }

    /// Creates the children of a scope that has no lease.
    pub fn for_test(scope: &Scope) -> Self {
        Self { host: None, group: Mutex::default(), ended: scope.ended.clone() }
    }

    /// Returns a command in the scope's process group.
    ///
    /// # Errors
    /// The scope has ended, or the group cannot be created.
    pub fn command(&self, scope: &Scope, program: &OsStr) -> io::Result<Command> {
        let Group { id, mark } = self.process_group(scope)?;
        let mut command = Command::new(program);
        command.process_group(id).stdin(Stdio::null());
        mark.apply(command.as_std_mut());
        Ok(command)
    }

    fn process_group(&self, scope: &Scope) -> io::Result<Group> {
        let mut group = self.group.lock();
        // The token comes first, so that the attempt cannot be reported between the check and the start.
        let running = scope.parts.token();
        if scope.ended.is_cancelled() {
            return Err(io::Error::other("cannot start a subprocess: its attempt or leadership has ended"));
        }
        match *group {
            Some(group) => Ok(group),
            None => Ok(*group.insert(process_group::start(scope.clone(), self.host.clone(), running)?)),
        }
    }

    /// Starts `future` as a part of the scope.
    pub fn spawn<T: Send + 'static>(&self, scope: &Scope, future: BoxFuture<'static, T>) -> Spawned<T> {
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
        if let Some(Host { executor, lease }) = &self.host {
            executor.spawn_part(scope, Arc::clone(lease), part);
        } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            scope.parts.spawn_on(scope.ended.clone().run_until_cancelled_owned(part), &runtime);
        }
        Spawned { result, abort }
    }
}

impl fmt::Debug for Children {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Children").field("group", &self.group).finish_non_exhaustive()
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
