//! Runs an application's futures on separate threads, and enforces their leases.
//!
//! Application code can block, panic or ignore a cancellation. Its owner cancels it well before its
//! [`Lease`] expires. The last two steps are taken here, even if the owner has stopped or hangs:
//!
//! ```text
//!  ──── cancelled by its owner ──── future dropped ──── overrun reported ──── lease expires ──▶
//!                                      −500 ms              −250 ms
//! ```
//!
//! **Invariant:** a future that blocks its thread delays neither the runtime nor another future (`pool`).
//!
//! **Invariant:** no poll begins after the lease has expired, even if the process was suspended.
//!
//! **Invariant:** code counts as running until its future is dropped and the other parts of its [`Scope`]
//! have stopped, and is monitored for that long (`monitor`).

mod monitor;
mod pool;
mod scope;
mod terminate;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use clock::{Instant, SharedClock};
use futures::future::{AbortHandle, Abortable, BoxFuture};
use tokio::sync::oneshot;

use crate::monitor::Monitor;
use crate::pool::Pool;
pub use crate::scope::{Scope, on_thread};
pub use crate::terminate::terminate;

/// The time before the expiry of its lease at which a future is dropped.
pub const DROP_MARGIN: Duration = Duration::from_millis(500);

/// The permission to run some code. Its text names that code in messages.
pub trait Lease: Display + Send + Sync {
    /// Returns the time from which the same work may run elsewhere. Must not block.
    fn expiry(&self, now: Instant) -> Instant;
}

/// Receives a description of code that cannot be stopped before its lease expires.
pub type OnOverrun = Box<dyn Fn(&str) + Send + Sync>;

/// The reason why a future has not returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// The future has panicked with this message.
    Panicked(String),
    /// The future was aborted, or its lease was about to expire.
    Dropped,
}

/// Runs futures. Its threads exit once it is dropped and their code has stopped. They are not joined,
/// because that code may never stop.
#[derive(Clone, Debug)]
pub struct Executor {
    pool: Arc<Pool>,
    monitor: Arc<Monitor>,
    clock: SharedClock,
}

impl Executor {
    /// Starts an executor whose futures use the timers and sockets of the current Tokio runtime.
    ///
    /// # Errors
    /// A thread cannot be started, or there is no current runtime.
    pub fn start(clock: SharedClock, on_overrun: OnOverrun) -> io::Result<Self> {
        let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        let pool = Arc::new(Pool::start(runtime)?);
        let monitor = Arc::new(Monitor::start(Arc::clone(&clock), on_overrun)?);
        Ok(Self { pool, monitor, clock })
    }

    /// Returns the time until `lease` expires.
    pub fn time_left(&self, lease: &dyn Lease) -> Duration {
        let now = self.clock.now();
        lease.expiry(now).since(now)
    }

    /// Starts `future`. However it ends, `scope` is then cancelled and ended.
    pub fn spawn<T: Send + 'static>(
        &self,
        scope: Scope,
        lease: Arc<dyn Lease>,
        mut future: BoxFuture<'static, T>,
    ) -> Execution<T> {
        let (sender, result) = oneshot::channel();
        let (abort, registration) = AbortHandle::new_pair();
        let aborter = Aborter { abort, scope: scope.clone() };
        let running = scope.parts.token();
        self.monitor.watch(Arc::clone(&lease), aborter.clone());
        let clock = Arc::clone(&self.clock);
        self.pool.spawn(async move {
            let guarded = poll_fn(|context| {
                let now = clock.now();
                if now + DROP_MARGIN >= lease.expiry(now) {
                    return Poll::Ready(Err(Interruption::Dropped));
                }
                match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
                    Ok(poll) => poll.map(Ok),
                    Err(panic) => Poll::Ready(Err(Interruption::Panicked(panic_message(&*panic).to_owned()))),
                }
            });
            let abort = registration.handle();
            let result = Abortable::new(guarded, registration).await;
            // A future that was aborted during its last poll may have returned with its work incomplete.
            let result = result.ok().filter(|_| !abort.is_aborted()).unwrap_or(Err(Interruption::Dropped));
            scope.cancelled.cancel();
            scope.ended.cancel();
            // The panic hook reports a destructor's panic.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
            drop(running);
            let _ = sender.send(result);
        });
        Execution { result, aborter }
    }

    /// Starts `future` as a further part of a scope that [`spawn`](Self::spawn) has received with the same
    /// lease. It is dropped when the scope ends, or if it panics.
    pub fn spawn_part(&self, scope: &Scope, lease: Arc<dyn Lease>, mut future: BoxFuture<'static, ()>) {
        let running = scope.parts.token();
        let scope = scope.clone();
        let clock = Arc::clone(&self.clock);
        self.pool.spawn(async move {
            let mut ended = pin!(scope.ended.cancelled());
            let guarded = poll_fn(|context| {
                let now = clock.now();
                if now + DROP_MARGIN >= lease.expiry(now) {
                    // Even if the lease is renewed after all, the work of the scope is incomplete.
                    scope.cancelled.cancel();
                    return Poll::Ready(());
                }
                if ended.as_mut().poll(context).is_ready() {
                    return Poll::Ready(());
                }
                catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))).unwrap_or(Poll::Ready(()))
            });
            guarded.await;
            let _ = catch_unwind(AssertUnwindSafe(|| drop(future)));
            drop(running);
        });
    }
}

/// A running future. Dropping this value aborts it.
#[derive(Debug)]
pub struct Execution<T> {
    result: oneshot::Receiver<Result<T, Interruption>>,
    aborter: Aborter,
}

impl<T> Execution<T> {
    /// Returns a handle that aborts the future.
    pub fn aborter(&self) -> Aborter {
        self.aborter.clone()
    }

    /// Waits until the future has ended. Other parts of its scope may still be running.
    pub async fn returned(mut self) -> Result<T, Interruption> {
        (&mut self.result).await.unwrap_or(Err(Interruption::Dropped))
    }

    /// Waits until no code of the future's scope is running.
    pub async fn stopped(self) -> Result<T, Interruption> {
        let parts = self.aborter.scope.parts.clone();
        let result = self.returned().await;
        parts.close();
        parts.wait().await;
        result
    }
}

impl<T> Drop for Execution<T> {
    fn drop(&mut self) {
        self.aborter.abort();
    }
}

/// Aborts a future.
#[derive(Clone, Debug)]
pub struct Aborter {
    abort: AbortHandle,
    scope: Scope,
}

impl Aborter {
    /// Cancels and ends the future's scope, and drops the future at its next await point. Does not wait.
    pub fn abort(&self) {
        self.abort.abort();
        self.scope.cancelled.cancel();
        self.scope.ended.cancel();
    }
}

/// Returns the message of a panic.
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
