//! Runs the work of an application's services on the [`executor`], which enforces their deadlines.

use std::fmt;
use std::io;
use std::sync::{Arc, OnceLock};

use clock::Instant;
use executor::{DROP_MARGIN, Executor, Interruption, Scope};
use proto::AttemptId;
use proto::task::AttemptEnd;

use crate::in_process::{InProcessWork, panicked};
use crate::loss::Loss;
use crate::options::Options;
use crate::service::Right;
use crate::store::Store;

/// Starts the executor, unless all services are built in.
pub(crate) fn start_executor(options: &Options) -> io::Result<Option<Executor>> {
    if options.services.kinds().iter().all(|kind| options.services.is_built_in(kind)) {
        return Ok(None);
    }
    let policy = options.exit_policy.clone();
    let on_overrun = move |what: &str| match &policy {
        Some(policy) => policy.call(what),
        None => tracing::error!("{what} could not be stopped before the fence deadline"),
    };
    Executor::start(Arc::clone(&options.clock), Box::new(on_overrun)).map(Some)
}

/// The deadline of an attempt. It remains valid after the runner has stopped.
pub(crate) struct AttemptLease {
    pub(crate) attempt: AttemptId,
    pub(crate) kind: String,
    pub(crate) right: Right,
    /// The deadline of an attempt that has lapsed.
    pub(crate) final_deadline: Arc<OnceLock<Instant>>,
    /// Keeps the directory locked. A new runner in this process would report the attempt as terminated.
    pub(crate) _store: Store,
}

impl executor::Lease for AttemptLease {
    fn expiry(&self, now: Instant) -> Instant {
        self.right.until(now, DROP_MARGIN).or_else(|| self.final_deadline.get().copied()).unwrap_or(now)
    }
}

impl fmt::Display for AttemptLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {} ({})", self.attempt, self.kind)
    }
}

/// Returns a future that runs `work` on the executor. Dropping it aborts the work.
pub(crate) fn on_executor(
    executor: Executor,
    scope: Scope,
    lease: AttemptLease,
    work: InProcessWork,
) -> InProcessWork {
    Box::pin(async move {
        let attempt = lease.attempt;
        match executor.spawn(scope, Arc::new(lease), work).returned().await {
            Ok(result) => result,
            Err(Interruption::Panicked(message)) => Err(panicked(attempt, &message)),
            Err(Interruption::Dropped) => Err(AttemptEnd::Lost { reason: Loss::FenceExpired.to_string() }),
        }
    })
}
