//! Runs a function of the application only while this node leads.
//!
//! ```text
//!  old leader   ── leadership ──┤ cancelled … dropped … HangPolicy ┤
//!                               ├────────── STOP_WITHIN ───────────┤
//!  new leader                      ├────────── STOP_WITHIN ───────────┼ drift ┼── function ──▶
//! ```
//!
//! The leases of two leaders never overlap. The function's own lease lasts [`STOP_WITHIN`] longer than its
//! leader's, and the next leader waits for that long. Application code therefore never delays an election.
//! Like the leader's lease, this assumes that only taskd deletes its znodes and closes its sessions.

use std::error::Error;
use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use clock::{Backoff, Instant, ManualClock, SharedClock};
use coord::{LeaseFlag, Term};
use executor::{Executor, Interruption, Scope};
use futures::future::BoxFuture;
use lifecycle::Mutex;
use proto::{ClusterId, Epoch, FencingToken};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use worker::{Children, Spawned};

use crate::node_state::StateWatch;

/// The time after the end of a leadership by which its function has stopped. Nodes of all releases rely on
/// this value.
const STOP_WITHIN: Duration = Duration::from_secs(2);
/// The allowance for clocks that run at different rates.
const DRIFT: Duration = Duration::from_millis(100);
/// The time between cancelling the function and dropping its future.
const GRACE: Duration = Duration::from_secs(1);
/// The interval at which a leader checks its lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest delay before a failed function is restarted. A run of this length resets the delay.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);

/// A node's leadership, as the function of [`Builder::while_leader`](crate::Builder::while_leader) sees it.
/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Leadership {
    token: FencingToken,
    lease: LeaseFlag,
    scope: Scope,
    children: Arc<Children>,
}

impl Leadership {
    /// Returns the fencing token. Its epoch increases with every new leader, so shared storage can reject
    /// the writes of an earlier one.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Waits until the function must stop. Its future is dropped at most one second later.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn cancelled(&self) {
        self.scope.cancelled.cancelled().await;
    }

    /// Returns true if the function must stop, or has returned. Code that blocks must check this at least
    /// once a second.
    pub fn is_cancelled(&self) -> bool {
        if !self.lease.holds() {
            self.scope.cancelled.cancel();
        }
        self.scope.cancelled.is_cancelled()
    }

    /// Returns a token that is cancelled when the function must stop, for libraries that accept one.
    pub fn cancellation(&self) -> CancellationToken {
        self.scope.cancelled.child_token()
    }

    /// Runs `work` on a thread, and returns its result or resumes its panic. Unlike with Tokio's
    /// `spawn_blocking`, the function counts as running until `work` has returned.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop `work`.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.scope.blocking(work).await
    }

    /// Runs `future` concurrently, in the current span. Unlike with `tokio::spawn`, it is dropped when the
    /// function returns or is dropped, and the function counts as running until then.
    pub fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Spawned<T> {
        self.children.spawn(&self.scope, Box::pin(future.in_current_span()))
    }

    /// Returns a command whose processes end with the function, as those of
    /// [`Context::command`](worker::Context::command) end with an attempt.
    ///
    /// # Errors
    /// The function has ended, or `/bin/sh` cannot be started.
    pub fn command(&self, program: impl AsRef<OsStr>) -> io::Result<Command> {
        self.children.command(&self.scope, program.as_ref())
    }

    /// Returns a leadership of epoch 1 that lasts until `cancelled`, for calling a function without a node.
    pub fn for_test(cancelled: CancellationToken) -> Self {
        let scope = Scope { cancelled, ..Scope::default() };
        Self {
            token: FencingToken { cluster: ClusterId::from_u128(0), epoch: Epoch(1) },
            lease: LeaseFlag::fixed_for_tests(
                Instant::from_nanos(u64::MAX),
                Arc::new(ManualClock::default()),
            ),
            children: Arc::new(Children::for_test(&scope)),
            scope,
        }
    }
}

/// The way in which one run of the function has ended.
enum Ended {
    Completed,
    Cancelled,
    Failed(String),
}

/// The application's function.
pub(crate) struct Function {
    name: &'static str,
    prepare: Box<dyn Fn(Leadership) -> BoxFuture<'static, Ended> + Send + Sync>,
}

impl Function {
    pub(crate) fn new<F, E>(function: impl Fn(Leadership) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        let name = std::any::type_name::<F>().trim_end_matches("::{{closure}}");
        let function = Arc::new(function);
        let prepare = move |leadership: Leadership| {
            let function = Arc::clone(&function);
            let span = tracing::info_span!("leader", epoch = leadership.token.epoch.0);
            let run = async move {
                let cancelled = leadership.scope.cancelled.clone();
                match function(leadership).await {
                    _ if cancelled.is_cancelled() => Ended::Cancelled,
                    Ok(()) => Ended::Completed,
                    Err(error) => Ended::Failed(text::with_causes(&*error.into())),
                }
            };
            lifecycle::boxed(run.instrument(span))
        };
        Self { name, prepare: Box::new(prepare) }
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// The lease of one run of the function.
struct RunLease {
    name: &'static str,
    leader: LeaseFlag,
    /// The latest time at which this node was known to lead.
    led_at: Mutex<Instant>,
}

impl executor::Lease for RunLease {
    fn expiry(&self, now: Instant) -> Instant {
        let mut led_at = self.led_at.lock();
        if self.leader.holds() {
            *led_at = now.max(*led_at);
        }
        *led_at + STOP_WITHIN
    }
}

impl fmt::Display for RunLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the leader service {}", self.name)
    }
}

/// Starts and stops one function.
pub(super) struct LeaderService {
    pub(super) function: Function,
    pub(super) node_state: StateWatch,
    pub(super) executor: Executor,
    pub(super) clock: SharedClock,
    /// The grace period of the node's shutdown, once that has begun.
    pub(super) stopping: watch::Receiver<Option<Duration>>,
}

impl LeaderService {
    /// Runs until the node stops, and no code of the function is running.
    pub(super) async fn run(mut self) {
        while self.stopping.borrow().is_none() {
            if let Some(term) = self.term() {
                self.serve(&term).await;
                continue;
            }
            tokio::select! {
                () = self.node_state.changed() => {}
                Ok(()) = self.stopping.changed() => {}
            }
        }
    }

    /// Returns the term in which this node is serving as the leader, unless it is stopping.
    fn term(&self) -> Option<Term> {
        let state = self.node_state.0.borrow();
        let (epoch, _) = state.dispatcher.as_ref().filter(|_| self.stopping.borrow().is_none())?;
        match &state.view.as_ref()?.role {
            quorum::Role::Elected(term) | quorum::Role::Suspended(term) if term.token.epoch == *epoch => {
                Some(term.clone())
            }
            _ => None,
        }
    }

    fn is_current(&self, term: &Term) -> bool {
        self.term().is_some_and(|current| current.token == term.token)
    }

    /// Keeps the function running while the lease of `term` holds, until the term is over.
    async fn serve(&self, term: &Term) {
        let service = self.function.name;
        let mut start_at = Some(self.clock.now() + STOP_WITHIN + DRIFT);
        let mut backoff = Backoff::new(Duration::from_secs(1), RESTART_DELAY_MAX);
        while self.is_current(term) {
            let started = self.clock.now();
            if start_at.is_none_or(|at| started < at) || !term.lease.holds() {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            tracing::info!(service, epoch = term.token.epoch.0, "leader service started");
            match self.run_once(term, started).await {
                Ended::Cancelled => tracing::info!(service, "leader service stopped"),
                Ended::Completed => {
                    tracing::info!(service, "leader service completed");
                    start_at = None;
                }
                Ended::Failed(error) => {
                    if self.clock.now().since(started) >= RESTART_DELAY_MAX {
                        backoff.reset();
                    }
                    let restart_in = backoff.next_delay();
                    tracing::error!(service, error, ?restart_in, "leader service failed");
                    start_at = Some(self.clock.now() + restart_in);
                }
            }
        }
    }

    /// Calls the function, and waits until all of its code has stopped.
    async fn run_once(&self, term: &Term, led_at: Instant) -> Ended {
        let scope = Scope::default();
        let lease =
            RunLease { name: self.function.name, leader: term.lease.clone(), led_at: Mutex::new(led_at) };
        let lease = Arc::new(lease);
        let leadership = Leadership {
            token: term.token,
            lease: term.lease.clone(),
            scope: scope.clone(),
            children: Arc::new(Children::new(&scope, self.executor.clone(), lease.clone())),
        };
        let execution = self.executor.spawn(scope, lease, (self.function.prepare)(leadership.clone()));
        let aborter = execution.aborter();
        let enforce = async {
            while self.is_current(term) && !leadership.is_cancelled() {
                sleep(CHECK_INTERVAL).await;
            }
            leadership.scope.cancelled.cancel();
            let grace = self.stopping.borrow().map_or(GRACE, |grace| grace.min(GRACE));
            sleep(grace).await;
            aborter.abort();
            std::future::pending().await
        };
        let result = tokio::select! {
            result = execution.stopped() => result,
            never = enforce => never,
        };
        result.unwrap_or_else(|interruption| match interruption {
            Interruption::Panicked(message) => Ended::Failed(format!("the function panicked: {message}")),
            Interruption::Dropped => Ended::Cancelled,
        })
    }
}
