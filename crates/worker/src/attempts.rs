//! The attempts of a session, from their start until the leader has acknowledged their end.

mod running;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, SharedClock};
use executor::{Executor, Interruption, Scope};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use lifecycle::Mutex;
use proto::AttemptId;
use proto::worker::{
    ENTRIES_MAX, SYNC_RESULTS_BYTES_MAX, SyncRequest, SyncResponse, WorkerEnd, WorkerOutcome, WorkerStart,
};

use self::running::{Lease, Limits, Mark, Running};
use crate::context::Shared;
use crate::declines::Declines;
use crate::failure::{Raised, Retry, task_error};
use crate::handler::{Handlers, Returned};

/// The space in a request that an end needs besides its result, if it has an error or a checkpoint.
const DETAILS_BYTES_MAX: usize = 10 * 1024;

/// An attempt none of whose code is running.
type Finished = (AttemptId, Result<Returned, Interruption>);

pub(crate) struct Attempts {
    handlers: Handlers,
    executor: Executor,
    clock: SharedClock,
    stop_grace: Duration,
    lease: Lease,
    running: HashMap<AttemptId, Running>,
    executions: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The unacknowledged ends, in the order in which they are sent.
    ends: Vec<WorkerEnd>,
    declines: Declines,
}

impl Attempts {
    pub(crate) fn new(
        handlers: Handlers,
        executor: Executor,
        clock: SharedClock,
        stop_grace: Duration,
    ) -> Self {
        Self {
            handlers,
            executor,
            clock,
            stop_grace,
            lease: Lease::default(),
            running: HashMap::new(),
            executions: FuturesUnordered::new(),
            ends: Vec::new(),
            declines: Declines::default(),
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        self.ends.len()
    }

    /// Adds the attempts to a request. A `minimal` request only renews the lease.
    pub(crate) fn describe(&mut self, request: &mut SyncRequest, minimal: bool, now: Instant) {
        let entries_max = if minimal { 0 } else { ENTRIES_MAX };
        let mut bytes = 0;
        for end in &self.ends {
            let has_details = end.error.is_some() || end.checkpoint.is_some();
            bytes += if has_details { DETAILS_BYTES_MAX } else { end.result.as_ref().map_or(0, String::len) };
            if request.ends.len() < entries_max && bytes <= SYNC_RESULTS_BYTES_MAX {
                request.ends.push(end.clone());
            } else {
                request.holding.push(end.attempt);
            }
        }
        // Results that wait for room in the task log must not keep the others from being sent.
        self.ends.rotate_left(request.ends.len());
        let mut due = Vec::new();
        for (attempt, running) in &mut self.running {
            request.holding.push(*attempt);
            running.sent = None;
            if running.is_stuck(now) && request.problems.is_empty() {
                request.problems.push(format!(
                    "{} cannot be stopped, because its handler blocks a thread; it retains its slot and locks",
                    running.shared
                ));
            }
            if running.has_report(now) {
                due.push(running);
            }
        }
        due.sort_unstable_by_key(|running| running.delivered.at);
        request.reports = due.into_iter().take(entries_max).map(|running| running.report(now)).collect();
    }

    /// Applies the response to the latest request, which was sent at `sent`.
    pub(crate) fn apply(&mut self, response: SyncResponse, sent: Instant, now: Instant) {
        if *self.lease.worker != response.worker {
            self.lease = Lease { worker: response.worker.into(), ..Lease::default() };
        }
        self.lease.duration = Duration::from_millis(response.lease_ms);
        self.lease.expiry = sent + self.lease.duration;
        if response.from_leader {
            self.lease.granted = Some(self.lease.expiry);
        }
        for running in self.running.values_mut() {
            running.renew(&self.lease, now);
            running.delivered = running.sent.take().unwrap_or(running.delivered);
            if response.registered {
                running.delivered.count = 0;
            }
        }
        let ended: HashSet<AttemptId> = self.ends.iter().map(|end| end.attempt).collect();
        let acknowledged: HashSet<AttemptId> = response.acknowledged.into_iter().collect();
        self.ends.retain(|end| !acknowledged.contains(&end.attempt));
        for attempt in response.cancel {
            if let Some(running) = self.running.get_mut(&attempt) {
                running.stop(WorkerOutcome::Cancelled, now, Duration::MAX);
            } else if !ended.contains(&attempt) {
                self.ends.push(plain_end(attempt, WorkerOutcome::Declined));
            }
        }
        // The next response repeats the starts that are skipped.
        if now + self.lease.margin() < self.lease.expiry {
            for start in response.starts {
                if !self.running.contains_key(&start.attempt) && !ended.contains(&start.attempt) {
                    self.start(start, now);
                }
            }
        }
    }

    /// Stops the attempts whose lease is about to expire, or that have exceeded a time limit.
    pub(crate) fn enforce_limits(&mut self, now: Instant) {
        self.running.values_mut().for_each(|running| running.enforce_limits(&self.lease, now));
    }

    /// Stops all attempts, so that their tasks run elsewhere without using up a retry.
    pub(crate) fn release_all(&mut self, now: Instant, grace_max: Duration) {
        self.running.values_mut().for_each(|running| running.stop(WorkerOutcome::Released, now, grace_max));
    }

    /// Waits until at least one attempt has finished, and records the ends. Cancel safe.
    pub(crate) async fn finish_next(&mut self) {
        let Some(first) = self.executions.next().await else { return std::future::pending().await };
        self.finish(first);
        while let Some(Some(finished)) = self.executions.next().now_or_never() {
            self.finish(finished);
        }
    }

    fn start(&mut self, start: WorkerStart, now: Instant) {
        let attempt = start.attempt;
        let limits = Limits::of(&start, self.stop_grace, now);
        let scope = Scope::default();
        let shared = Arc::new(Shared {
            attempt,
            kind: start.kind.clone(),
            clock: Arc::clone(&self.clock),
            expiry: Mutex::new(self.lease.expiry_with(limits.tolerance)),
            reports: Mutex::default(),
        });
        let Some(future) = self.handlers.prepare(start, Arc::clone(&shared), scope.clone()) else {
            return self.ends.push(plain_end(attempt, WorkerOutcome::Declined));
        };
        let cancelled = scope.cancelled.clone();
        let execution = self.executor.spawn(scope, shared.clone(), future);
        let running = Running {
            shared,
            cancelled,
            aborter: execution.aborter(),
            worker: Arc::clone(&self.lease.worker),
            limits,
            started_ms: self.clock.wall().0,
            stop: None,
            progressed: Mark { count: 0, at: now },
            delivered: Mark::default(),
            sent: None,
        };
        self.running.insert(attempt, running);
        self.executions.push(Box::pin(async move { (attempt, execution.stopped().await) }));
    }

    fn finish(&mut self, (attempt, result): Finished) {
        let Some(running) = self.running.remove(&attempt) else { return };
        let mut end = match result {
            Ok(Returned::Result(result)) => {
                WorkerEnd { result, ..plain_end(attempt, WorkerOutcome::Succeeded) }
            }
            Ok(Returned::Error(raised)) => failed_end(attempt, raised),
            Ok(Returned::Mismatch(message)) => match self.declines.delay(attempt.task, self.clock.now()) {
                Some(delay) => WorkerEnd {
                    outcome: WorkerOutcome::Declined,
                    ..failed_end(attempt, Raised::new(Retry::After(delay), &message))
                },
                None => failed_end(attempt, Raised::new(Retry::WithBackoff, &message)),
            },
            Err(Interruption::Panicked(message)) if running.stop.is_none() => failed_end(
                attempt,
                Raised::new(Retry::WithBackoff, &format!("the handler panicked: {message}")),
            ),
            // Without a request, only an expiring lease interrupts a handler.
            Ok(Returned::Interrupted) | Err(_) => {
                let outcome = running.stop.map_or(WorkerOutcome::Lost, |stop| stop.outcome);
                let error =
                    (outcome == WorkerOutcome::Lost).then(|| task_error("the worker's lease expired"));
                WorkerEnd { error, ..plain_end(attempt, outcome) }
            }
        };
        if end.outcome != WorkerOutcome::Declined {
            end.started_ms = Some(running.started_ms);
        }
        if end.outcome != WorkerOutcome::Succeeded {
            end.checkpoint.clone_from(&running.shared.reports.lock().checkpoint);
        }
        if matches!(end.outcome, WorkerOutcome::Released | WorkerOutcome::Cancelled) {
            tracing::info!(target: "taskd_worker", outcome = ?end.outcome, "{} was stopped", running.shared);
        } else if end.outcome != WorkerOutcome::Succeeded && !end.snoozed {
            let error = end.error.as_ref().map(|error| error.message.as_str());
            tracing::warn!(target: "taskd_worker", outcome = ?end.outcome, error, "{} did not succeed", running.shared);
        }
        self.ends.push(end);
    }
}

fn failed_end(attempt: AttemptId, Raised { error, retry }: Raised) -> WorkerEnd {
    WorkerEnd {
        error: Some(error),
        permanent: retry == Retry::Never,
        snoozed: matches!(retry, Retry::Snooze(_)),
        retry_after_ms: match retry {
            Retry::After(delay) | Retry::Snooze(delay) => Some(proto::millis(delay)),
            Retry::WithBackoff | Retry::Never => None,
        },
        ..plain_end(attempt, WorkerOutcome::Failed)
    }
}

fn plain_end(attempt: AttemptId, outcome: WorkerOutcome) -> WorkerEnd {
    WorkerEnd {
        attempt,
        outcome,
        result: None,
        error: None,
        permanent: false,
        retry_after_ms: None,
        checkpoint: None,
        started_ms: None,
        snoozed: false,
        isolate: false,
        log: None,
        decision: None,
        decided: None,
    }
}
