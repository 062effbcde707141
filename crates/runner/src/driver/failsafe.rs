//! Failsafe mode (ADR 25): while no leader responds, the promises of all nodes on the roster extend running attempts.

use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, LogLimiter};
use promises::Renewal;
use proto::AttemptId;
use proto::failsafe::Subject;

use super::{Driver, Job};
use crate::options::Options;

/// The number of heartbeat intervals without a leader's response after which the runner requests promises.
const SILENT_HEARTBEATS: u32 = 2;
/// Denials within this time are attributed to a stopped or restarted node, and later ones to a slow node.
const PROMPT_DENIAL: Duration = Duration::from_millis(750);
/// The interval at which a persistent denial is logged again.
const DENIAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The runner's state in failsafe mode.
#[derive(Debug)]
pub(super) struct Failsafe {
    /// The time of the next request for promises, unless a leader responds before.
    request_at: Instant,
    /// The time of the latest request.
    requested_at: Instant,
    /// The duration of the latest grant or promise.
    authority: Duration,
    /// True if the node was alone on the roster when the runner last checked.
    is_alone: bool,
    /// Set from the first request for promises until a leader responds.
    outage: Option<Outage>,
}

/// The logging state since the last response of a leader.
#[derive(Debug)]
struct Outage {
    was_promised: bool,
    denials: LogLimiter,
}

impl Failsafe {
    pub(super) fn new(options: &Options, now: Instant) -> Self {
        Self {
            request_at: now + silence_max(options),
            requested_at: now,
            authority: Duration::ZERO,
            is_alone: is_alone(options),
            outage: None,
        }
    }

    pub(super) const fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Returns true if promises have extended attempts since a leader last responded.
    pub(super) fn was_promised(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.was_promised)
    }
}

impl Driver {
    /// Returns the time at which [`request_promises`](Self::request_promises) must be called.
    pub(super) fn promises_due_at(&self) -> Option<Instant> {
        (self.options.failsafe.is_some() && !self.live.is_empty()).then_some(self.failsafe.request_at)
    }

    /// Brings the first request forward if an adopted attempt is about to lapse.
    pub(super) fn request_promises_in_time(&mut self) {
        if let Some(lapse_at) = self.deadlines_due_at {
            self.failsafe.request_at = self.failsafe.request_at.min(lapse_at - silence_max(&self.options));
        }
    }

    /// Requests promises for the running attempts, at intervals while no leader responds. A node that is alone
    /// renews their deadline itself, even if it passed while the machine was suspended.
    pub(super) fn request_promises(&mut self, now: Instant) {
        if self.promises_due_at().is_none_or(|at| now < at) {
            return;
        }
        let Some(access) = self.options.failsafe.clone() else { return };
        self.failsafe.requested_at = now;
        self.failsafe.request_at = now + self.renewal().interval;
        if !self.failsafe.is_alone {
            // Another node may have taken over, and may have left the roster since.
            self.lapse_attempts(now);
        }
        let extendable = self.live.iter().filter(|(_, live)| live.deadline.is_extendable());
        let attempts: Vec<AttemptId> = extendable.map(|(attempt, _)| *attempt).collect();
        if attempts.is_empty() {
            return;
        }
        self.failsafe.outage.get_or_insert_with(|| {
            tracing::info!(attempts = attempts.len(), "no leader is responding; requesting promises");
            Outage { was_promised: false, denials: LogLimiter::new(DENIAL_LOG_INTERVAL) }
        });
        let renewed = access.ledger.lock().renew_alone(now);
        self.set_alone(renewed.is_some());
        if let Some(until) = renewed {
            return self.promised(&attempts, until);
        }
        let subjects = vec![Subject::Attempts(self.options.node.clone())];
        // Requests may overlap. Their number is bounded, because each returns within 2 s.
        self.spawn_job("promise request", async move {
            let result = match access.promisers.request_promises(subjects, attempts.clone()).await.pop() {
                Some(promise) => promise.map_err(|denial| denial.reason),
                None => Err("the response was incomplete".to_owned()),
            };
            Job::Promises { attempts, result }
        });
    }

    /// Processes the response to a request for promises that was sent while `attempts` were running.
    pub(super) fn on_promises_reply(&mut self, attempts: &[AttemptId], result: Result<Instant, String>) {
        let now = self.options.clock.now();
        // A leader may have abandoned an attempt whose deadline has passed, before the nodes promised.
        self.enforce_deadlines(now);
        match result {
            Ok(until) => {
                self.failsafe.authority = until.since(now);
                self.failsafe.request_at = self.failsafe.request_at.min(now + self.renewal().interval);
                self.promised(attempts, until);
            }
            Err(denial) => self.denied(attempts, &denial.into(), now),
        }
    }

    /// Records that a leader has renewed the grant for `fence`, in response to the heartbeat that was sent at `sent`.
    pub(super) fn leader_responded(&mut self, sent: Instant, fence: Duration) {
        self.failsafe.authority = fence;
        let request_at = sent + silence_max(&self.options) + self.renewal().offset;
        self.failsafe.request_at = self.failsafe.request_at.max(request_at);
        if self.failsafe.outage.take().is_some() {
            tracing::info!("a leader is responding again; no longer requesting promises");
        }
        self.set_alone(is_alone(&self.options));
    }

    /// Notifies all attempts whether suspended time counts toward their deadline.
    pub(super) fn set_alone(&mut self, is_alone: bool) {
        if std::mem::replace(&mut self.failsafe.is_alone, is_alone) != is_alone {
            self.live.values_mut().for_each(|live| live.deadline.set_alone(is_alone));
        }
    }

    fn renewal(&self) -> Renewal {
        let ledger = self.options.failsafe.as_ref().map(|access| access.ledger.lock());
        let roster = ledger.as_ref().and_then(|ledger| ledger.roster()).map(|(_, peers)| peers);
        Renewal::of(&self.options.node, roster, self.options.heartbeat, self.failsafe.authority)
    }

    fn promised(&mut self, attempts: &[AttemptId], until: Instant) {
        let mut extended = 0_usize;
        for attempt in attempts {
            if let Some(live) = self.live.get_mut(attempt).filter(|live| live.deadline.is_extendable()) {
                live.deadline.promise(until);
                live.denial = None;
                extended += 1;
            }
        }
        self.deadlines_changed();
        if let Some(outage) = self.failsafe.outage.as_mut().filter(|it| !it.was_promised && extended > 0) {
            outage.was_promised = true;
            tracing::warn!(attempts = extended, "running attempts continue in failsafe mode");
        }
    }

    fn denied(&mut self, attempts: &[AttemptId], denial: &Arc<str>, now: Instant) {
        let Some(outage) = &mut self.failsafe.outage else { return };
        // A large cluster renews rarely, so the retries become more frequent as the deadline approaches. A slow denial
        // may be caused by overload, which they would only increase.
        let is_prompt = now.since(self.failsafe.requested_at) < PROMPT_DENIAL;
        if let Some(lapse_at) = self.deadlines_due_at.filter(|_| is_prompt) {
            let retry_at = now + (lapse_at.since(now) / 3).max(self.options.heartbeat);
            self.failsafe.request_at = self.failsafe.request_at.min(retry_at);
        }
        if outage.denials.due(now).is_some() {
            tracing::warn!("failsafe mode cannot extend running attempts: {denial}");
        }
        for attempt in attempts {
            if let Some(live) = self.live.get_mut(attempt) {
                live.denial = Some(Arc::clone(denial));
            }
        }
    }
}

fn silence_max(options: &Options) -> Duration {
    options.heartbeat * SILENT_HEARTBEATS
}

fn is_alone(options: &Options) -> bool {
    options.failsafe.as_ref().is_some_and(|access| access.ledger.lock().is_alone())
}
