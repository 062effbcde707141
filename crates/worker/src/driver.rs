//! The worker's loop. It implements the rules of `docs/reference/worker-protocol.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::CallError;
use client::values::Transfers;
use clock::{Backoff, Instant, Jitter, LogLimiter, SharedClock};
use executor::Executor;
use futures::future::{BoxFuture, OptionFuture};
use proto::worker::{ENTRIES_MAX, SyncRequest, SyncResponse};
use tokio::sync::watch;

use crate::attempts::{Attempts, REPORT_INTERVAL, lease_margin};
use crate::budget::{Budget, request_bytes};
use crate::error::Error;
use crate::handler::Handlers;
use crate::monitor::{Monitor, Publisher, Status};
use crate::output::Outbox;

/// The interval at which the limits of running attempts are checked.
const TICK: Duration = Duration::from_millis(50);
/// The longest wait for work.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time after a report for which requests wait only for [`REPORT_INTERVAL`], so that further reports
/// need not replace them.
const REPORTING: Duration = REPORT_INTERVAL.saturating_mul(2);
/// The longest time for a response, in addition to the wait, unless the request exceeds the [`Budget`].
const TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// The time for which the next request waits for new attempts, so that short ones share it.
const LINGER: Duration = Duration::from_millis(1);
/// The pause after a response that has acknowledged none of the request's ends.
const UNACKNOWLEDGED_PAUSE: Duration = Duration::from_millis(100);
/// The delays after failed requests.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The time for which a stopping worker without attempts tries to notify the leader.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Sends a request of the session. The future must complete soon after the given timeout.
pub type Link = Box<dyn Fn(SyncRequest, Duration) -> Response + Send>;

type Response = BoxFuture<'static, Result<SyncResponse, CallError>>;

/// The settings of a worker.
#[derive(Debug)]
pub struct Options {
    /// The name for display.
    pub name: String,
    /// The labels that tasks can require.
    pub labels: BTreeMap<String, String>,
    /// The maximum number of concurrent attempts.
    pub slots: u32,
    /// The time between cancelling a handler and dropping its future, unless its task sets another.
    pub stop_grace: Duration,
    /// The handlers.
    pub handlers: Handlers,
    /// The clock for leases and timeouts.
    pub clock: SharedClock,
    /// Receives the worker's status.
    pub monitor: Monitor,
}

impl Options {
    /// Checks that a leader would accept the settings.
    ///
    /// # Errors
    /// A kind is invalid or has two handlers, or a limit of the protocol is exceeded.
    pub fn check(&self) -> Result<(), Error> {
        let request = self.request();
        if let Some([kind, _]) = request.kinds.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Error::invalid(format!("the kind {kind} has more than one handler")));
        }
        request.check().map_err(Error::invalid)
    }

    /// Returns the part that all requests share.
    fn request(&self) -> SyncRequest {
        SyncRequest {
            name: self.name.clone(),
            kinds: self.handlers.kinds(),
            labels: self.labels.clone(),
            slots: self.slots,
            references: true,
            single_process: true,
            // This SDK declares no schedules, so its workers must not prevent the pause of one.
            app: Some(Box::default()),
            ..SyncRequest::default()
        }
    }
}

/// The attempts that a worker holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of attempts whose code is running, or that transfer values.
    pub running: usize,
    /// The number of attempts whose end no leader has acknowledged.
    pub unacknowledged: usize,
}

/// The loop's policy for new and running attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Running,
    Draining,
    Stopping { since: Instant, cancel_at: Instant, drop_at: Instant, exit_at: Instant },
}

/// The request that awaits its response.
struct Pending {
    response: Response,
    sent: Instant,
    /// True if the request waits for work. Only such a request may be replaced.
    waits: bool,
    leaving: bool,
    ends: usize,
    has_reports: bool,
    /// The size that counts against the budget.
    bytes: usize,
    /// The time for which the leader may delay the response.
    wait: Duration,
}

pub(crate) struct Driver {
    link: Link,
    clock: SharedClock,
    template: SyncRequest,
    attempts: Attempts,
    outbox: Arc<Outbox>,
    publisher: Publisher,
    mode: Mode,
    pending: Option<Pending>,
    /// The duration of the latest lease.
    lease: Duration,
    /// The earliest time of the next request.
    send_at: Instant,
    /// The number of running attempts at which the next request need not [linger](LINGER) any longer.
    lingers_above: Option<usize>,
    tick_at: Instant,
    /// The time of the latest report of a running attempt, as of the latest tick.
    reported_at: Option<Instant>,
    /// True if the latest request has failed.
    has_failed: bool,
    /// True if the next request only renews the lease, because a large one has used up much of it.
    sends_minimal: bool,
    budget: Budget,
    /// True once a leader knows that the worker is leaving.
    has_left: bool,
    backoff: Backoff,
    warnings: LogLimiter,
    /// True if a failure has been logged since the latest response.
    has_warned: bool,
}

impl Driver {
    pub(crate) fn new(
        options: Options,
        executor: Executor,
        link: Link,
        transfers: Transfers,
        outbox: Arc<Outbox>,
    ) -> Self {
        let template = options.request();
        let Options { handlers, clock, stop_grace, monitor, .. } = options;
        Self {
            link,
            clock: Arc::clone(&clock),
            template,
            attempts: Attempts::new(handlers, executor, transfers, Arc::clone(&outbox), clock, stop_grace),
            outbox,
            publisher: Publisher(monitor),
            mode: Mode::Running,
            pending: None,
            lease: Duration::MAX,
            send_at: Instant::default(),
            lingers_above: None,
            tick_at: Instant::default(),
            reported_at: None,
            has_failed: false,
            sends_minimal: false,
            budget: Budget::default(),
            has_left: false,
            backoff: BACKOFF.jittered(Jitter::random()),
            warnings: LogLimiter::new(WARNING_INTERVAL),
            has_warned: false,
        }
    }

    /// Checks that a leader accepts the session, without taking any work. Retries for `timeout`.
    pub(crate) async fn register(&mut self, timeout: Duration) -> Result<(), Error> {
        let deadline = self.clock.now() + timeout;
        loop {
            self.template.seq += 1;
            let request = SyncRequest { slots: 0, ..self.template.clone() };
            match (self.link)(request, TIMEOUT_MAX).await.map_err(Error::of_call) {
                Ok(SyncResponse { worker, lease_ms, .. }) => {
                    tracing::info!(target: "taskd_worker", worker, kinds = ?self.template.kinds, "worker started");
                    self.lease = Duration::from_millis(lease_ms);
                    self.publish_lease(self.clock.now());
                    return Ok(());
                }
                Err(error) if error.is_transient() && self.clock.now() < deadline => self.warn(&error),
                Err(error) => return Err(error),
            }
            tokio::time::sleep(self.backoff.next_delay()).await;
        }
    }

    /// Runs until the worker has stopped, and publishes the attempts that it holds. Returns the time that is
    /// left of the shutdown.
    pub(crate) async fn run(
        mut self,
        mut mode: watch::Receiver<Mode>,
        report: watch::Sender<Report>,
    ) -> Duration {
        loop {
            let now = self.clock.now();
            if now >= self.tick_at {
                self.tick(now);
            }
            let held =
                Report { running: self.attempts.running(), unacknowledged: self.attempts.unacknowledged() };
            report.send_replace(held);
            self.publisher.publish(Status { draining: self.is_leaving(), ..self.attempts.status() });
            if let Mode::Stopping { since, exit_at, .. } = self.mode
                && (now >= exit_at
                    || held == Report::default() && (self.has_left || now >= since + LEAVE_TIMEOUT))
            {
                return exit_at.since(now);
            }
            if self.is_request_due(now) {
                self.send(now);
            }
            let ticks = held.running > 0 || matches!(self.mode, Mode::Stopping { .. });
            let timers = [ticks.then_some(self.tick_at), self.pending.is_none().then_some(self.send_at)];
            let timer = timers.into_iter().flatten().min().map(|at| tokio::time::sleep(at.since(now)));
            let response = self.pending.as_mut().map(|pending| &mut pending.response);
            tokio::select! {
                biased;
                Ok(()) = mode.changed() => self.mode = *mode.borrow_and_update(),
                Some(response) = OptionFuture::from(response) => self.receive(response),
                () = self.attempts.finish_next() => {}
                Some(()) = OptionFuture::from(timer) => {}
            }
        }
    }

    fn tick(&mut self, now: Instant) {
        self.tick_at = now + TICK;
        if let Mode::Stopping { cancel_at, drop_at, .. } = self.mode
            && now >= cancel_at
        {
            self.attempts.release_all(now, drop_at.since(now));
        }
        self.attempts.enforce_limits(now);
        self.reported_at = self.attempts.reported_at();
    }

    fn is_leaving(&self) -> bool {
        self.mode != Mode::Running
    }

    fn is_request_due(&self, now: Instant) -> bool {
        match &self.pending {
            None => {
                now >= self.send_at
                    || self.lingers_above.is_some_and(|count| self.attempts.running() <= count)
            }
            Some(pending) => {
                // Replacing a request that is almost due, or late, would only postpone the renewal.
                let delays_report = self.reported_at > Some(pending.sent)
                    && now + REPORT_INTERVAL < pending.sent + pending.wait;
                pending.waits
                    && (self.attempts.unacknowledged() > pending.ends
                        || self.is_leaving() != pending.leaving
                        || delays_report)
            }
        }
    }

    fn send(&mut self, now: Instant) {
        self.template.seq += 1;
        let leaving = self.is_leaving();
        // After a failure, the link may discard the response of a node that sees another caller.
        let is_probe = self.has_failed && self.attempts.running() + self.attempts.unacknowledged() > 0;
        let slots = if leaving || is_probe { 0 } else { self.template.slots };
        let mut request = SyncRequest { slots, leaving, ..self.template.clone() };
        self.attempts.describe(&mut request, (!self.sends_minimal).then_some(self.budget), now);
        if let Some(problem) = request.problems.first()
            && self.warnings.due(now).is_some()
        {
            tracing::warn!(target: "taskd_worker", "{problem}");
        }
        // A request that replaces another must not be replaced in turn, or the lease would never be renewed.
        let is_idle = request.holding.is_empty() && !leaving;
        let is_current = self.attempts.unacknowledged() == 0
            && request.reports.len() < ENTRIES_MAX
            && leaving == self.has_left;
        let waits = !self.has_failed && !self.sends_minimal && (is_idle || is_current);
        let is_reporting = !is_idle && self.reported_at.is_some_and(|at| now < at + REPORTING);
        let wait_max = if is_reporting { REPORT_INTERVAL } else { WAIT_MAX };
        let wait = if waits { wait_max.min(self.lease / 10) } else { Duration::ZERO };
        request.wait_ms = proto::millis(wait);
        let bytes = request_bytes(&request);
        let mut timeout = self.budget.timeout(bytes, self.usual_timeout());
        if self.attempts.running() > 0 {
            // Handlers need a renewal in time. A mere result does not, because a late success is accepted.
            timeout = timeout.min(self.lease / 2);
        }
        self.lingers_above = None;
        self.pending = Some(Pending {
            sent: now,
            waits,
            leaving,
            ends: request.ends.len(),
            has_reports: !request.reports.is_empty(),
            bytes,
            wait,
            response: (self.link)(request, wait + timeout),
        });
    }

    /// Marks the worker as connected until it would cancel its handlers for a lease that begins at `since`.
    fn publish_lease(&self, since: Instant) {
        self.publisher.renew(since + self.lease.saturating_sub(lease_margin(self.lease)), &self.clock);
    }

    fn usual_timeout(&self) -> Duration {
        TIMEOUT_MAX.min(self.lease / 4)
    }

    fn receive(&mut self, response: Result<SyncResponse, CallError>) {
        let Some(pending) = self.pending.take() else { return };
        let now = self.clock.now();
        let had_failed = std::mem::replace(&mut self.has_failed, response.is_err());
        let took = now.since(pending.sent).saturating_sub(pending.wait);
        let usual = self.usual_timeout();
        if self.has_failed {
            self.budget.failed(pending.bytes, pending.ends, took, usual);
            // A renewal can fail because the large request before it still occupies the link.
            self.sends_minimal |= pending.ends > 0 || pending.has_reports;
        } else {
            self.budget.succeeded(pending.bytes, took, usual);
            self.sends_minimal = took > usual && pending.bytes > 0;
        }
        let mut response = match response {
            Ok(response) => response,
            Err(error) => {
                // One request fails at every change of leader.
                if had_failed {
                    self.warn(&Error::of_call(error));
                }
                self.send_at = pending.sent + self.backoff.next_delay();
                return;
            }
        };
        self.backoff.reset();
        if std::mem::take(&mut self.has_warned) {
            tracing::info!(target: "taskd_worker", "the worker is connected");
        }
        self.lease = Duration::from_millis(response.lease_ms);
        self.publish_lease(pending.sent);
        self.has_left = pending.leaving;
        // A new leader sets `registered` only once, possibly in the response that was lost.
        if response.registered || had_failed {
            self.outbox.resend();
        }
        if self.is_leaving() {
            // The leader requeues them when it learns of the shutdown.
            response.starts.clear();
        }
        if !response.starts.is_empty() {
            self.send_at = now + LINGER;
            self.lingers_above = Some(self.attempts.running());
        } else if pending.ends > 0 && response.acknowledged.is_empty() {
            self.send_at = now + UNACKNOWLEDGED_PAUSE;
        } else {
            self.send_at = now;
        }
        self.attempts.apply(response, pending.sent, now);
    }

    fn warn(&mut self, error: &Error) {
        if self.warnings.due(self.clock.now()).is_some() {
            tracing::warn!(target: "taskd_worker", %error, "the worker's request failed; retrying");
            self.has_warned = true;
        }
    }
}
