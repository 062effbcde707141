//! Take hooks with `retry`, which are repeated until they succeed.
//!
//! **Invariant:** such a hook runs only while the node may have the addresses. It checks the end of the lease
//! itself, so a late driver cannot let it start. It shares the queue of the service's scripts, so its process
//! is gone before it runs again and before a release hook starts.

use std::sync::Arc;
use std::time::Duration;

use addresses::guard;
use addresses::program::{self, Limits};
use clock::{Instant, SharedClock};
use ipnet::IpNet;
use lifecycle::Mutex;
use proto::vip::ServiceName;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::{FAILURE_BYTES_MAX, HookRunner, Origin, Run, account, named};
use crate::config::Hook;
use crate::options::Options;

/// The pause after the first failure. It doubles up to `PAUSE_MAX`, to respect the rate limits of an API.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a hook, as a clause whose subject is the hook. `None` once it has succeeded.
type Progress = Arc<Mutex<Option<String>>>;

/// The retried hooks of one held service. Dropping them kills the running one and cancels the others.
#[derive(Debug)]
pub(crate) struct RetriedHooks {
    hooks: Vec<(Hook, Progress)>,
    /// False if scripts are disabled on this node.
    may_run: bool,
    /// The end of the node's authority over the addresses.
    until: watch::Sender<Instant>,
}

impl RetriedHooks {
    pub(crate) fn new(hooks: Vec<Hook>, may_run: bool) -> Self {
        let state = match may_run {
            true => "has not succeeded yet",
            false => "cannot run: scripts are disabled on this node (vip.scripts)",
        };
        let hooks = hooks.into_iter().map(|hook| (hook, Arc::new(Mutex::new(Some(state.to_owned())))));
        Self { hooks: hooks.collect(), may_run, until: watch::Sender::default() }
    }

    /// Queues the hooks. They wait for [`permit_until`](Self::permit_until).
    pub(crate) fn start(
        &self,
        runner: &mut HookRunner,
        service: &ServiceName,
        addresses: &[IpNet],
        options: &Options,
        guard: &guard::Handle,
    ) {
        for (hook, progress) in self.hooks.iter().filter(|_| self.may_run) {
            let retry = Retry {
                clock: Arc::clone(&options.clock),
                guard: guard.clone(),
                until: self.until.subscribe(),
                progress: Arc::clone(progress),
                changed: Arc::clone(&runner.idle),
            };
            let user = options.script_user.clone();
            let run = Run::of_script(service, hook, addresses, user, options.withheld_variables.clone());
            runner.enqueue(service, Origin::Service, Run { retry: Some(retry), ..run });
        }
    }

    /// Returns true if the hooks were created with these arguments.
    pub(crate) fn matches<'a>(&self, hooks: impl Iterator<Item = &'a Hook>, may_run: bool) -> bool {
        self.may_run == may_run && self.hooks.iter().map(|(hook, _)| hook).eq(hooks)
    }

    /// Sets the time at which a running hook is killed, and after which none starts.
    pub(crate) fn permit_until(&self, until: Instant) {
        self.until.send_replace(until);
    }

    /// Describes the first hook that has not succeeded, with its last error.
    pub(crate) fn pending(&self) -> Option<String> {
        self.hooks.iter().find_map(|(hook, progress)| {
            let state = format!("{} {}", named(&hook.script), progress.lock().as_ref()?);
            Some(text::excerpt(&state, FAILURE_BYTES_MAX))
        })
    }
}

/// The queue's side of one retried hook.
#[derive(Clone, Debug)]
pub(super) struct Retry {
    clock: SharedClock,
    guard: guard::Handle,
    until: watch::Receiver<Instant>,
    progress: Progress,
    /// Wakes the driver, which publishes the progress.
    changed: Arc<Notify>,
}

impl Retry {
    /// Repeats `run` until it succeeds or its [`RetriedHooks`] are dropped.
    pub(super) async fn until_success(&self, service: &ServiceName, run: &Run) {
        let mut pause = PAUSE_MIN;
        while self.await_permission().await {
            let Some(result) = self.attempt(service, run).await else { continue };
            *self.progress.lock() =
                result.as_ref().err().map(|error| format!("has not succeeded yet: it {error}"));
            self.changed.notify_one();
            let hook = named(&run.argv);
            let Err(error) = result else { return tracing::info!(%service, "{hook} succeeded") };
            tracing::warn!(%service, "{hook} {error}; retrying in {} s", pause.as_secs());
            drop(timeout(pause, self.await_revocation()).await);
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Runs the hook once, and waits until its processes are gone. Returns `None` if the permission ended
    /// first.
    async fn attempt(&self, service: &ServiceName, run: &Run) -> Option<Result<(), String>> {
        let account = tokio::select! {
            biased;
            () = self.await_revocation() => return None,
            account = account(run.user.clone()) => account,
        };
        let account = match account {
            Ok(account) => account,
            Err(error) => return Some(Err(error)),
        };
        let stop = Box::pin(self.await_revocation());
        let limits = Limits { timeout: run.timeout, guard: &self.guard, service };
        let result =
            program::run_until(account.as_ref(), &run.argv, &run.env(), &run.withheld, limits, stop).await?;
        Some(result.map_err(|error| error.to_string()))
    }

    /// Waits until the hook may run. Returns false if it never may again.
    async fn await_permission(&self) -> bool {
        let mut until = self.until.clone();
        let is_permitted = until.wait_for(|until| *until > self.clock.now()).await.is_ok();
        is_permitted && until.has_changed().is_ok()
    }

    /// Waits until the hook may no longer run.
    async fn await_revocation(&self) {
        let mut until = self.until.clone();
        loop {
            let remaining = until.borrow_and_update().since(self.clock.now());
            if remaining.is_zero() {
                return;
            }
            tokio::select! {
                changed = until.changed() => if changed.is_err() { return },
                () = sleep(remaining) => {}
            }
        }
    }
}
