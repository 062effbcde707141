//! The attempts of a session, from their start until the leader has acknowledged their end.
//!
//! ```text
//!  start ──► download ──► handler ──► upload ──► end ──► acknowledged
//!                                       ▲─────────┘ `upload` in a response
//! ```
//!
//! Only large values are transferred. That happens on the executor. A download needs the attempt's lease, but
//! an upload outlasts it, like any other end.

mod ended;
mod running;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::values::Transfers;
use clock::{Instant, SharedClock};
use executor::{Aborter, Executor, Interruption, Scope};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use lifecycle::Mutex;
use proto::worker::{
    ENTRIES_MAX, RESULT_BYTES_MAX, SLOTS_MAX, SyncRequest, SyncResponse, WorkerEnd, WorkerOutcome,
    WorkerStart,
};
use proto::{AttemptId, TaskId};

use self::ended::{Ended, declined_end, failed_end, plain_end, unavailable_end};
use self::running::{Lease, Limits, Mark, Running, Upload, UploadLease};
pub(crate) use self::running::{REPORT_INTERVAL, lease_margin};
use crate::budget::{Budget, REPORT_BYTES_MAX, end_bytes};
use crate::context::Shared;
use crate::declines::Declines;
use crate::download::Downloads;
use crate::failure::{Raised, Retry, task_error};
use crate::handler::{Handlers, Returned};
use crate::monitor::Status;
use crate::output::{Outbox, Output};
use crate::upload::{Content, Uploads, extra_slots};

/// The number of times that a result is uploaded. Every change of leader can require another upload.
const UPLOAD_ROUNDS_MAX: u32 = 8;

/// The time for which a task waits after a download has failed temporarily, or for an earlier upload.
const TRANSFER_DELAY: Duration = Duration::from_secs(5);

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
    ends: Vec<Ended>,
    declines: Declines,
    downloads: Arc<Downloads>,
    uploads: Uploads,
    outbox: Arc<Outbox>,
    /// The counters, and the number of stuck attempts at the latest check.
    counts: Status,
}

impl Attempts {
    pub(crate) fn new(
        handlers: Handlers,
        executor: Executor,
        transfers: Transfers,
        outbox: Arc<Outbox>,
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
            downloads: Arc::new(Downloads::new(transfers.clone())),
            uploads: Uploads::new(transfers),
            outbox,
            counts: Status::default(),
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        self.ends.len()
    }

    /// Returns the part of the worker's status that concerns its attempts.
    pub(crate) fn status(&self) -> Status {
        Status {
            running: self.running(),
            stuck: self.counts.stuck.min(self.running()),
            unreported: self.unacknowledged(),
            ..self.counts.clone()
        }
    }

    /// Adds the attempts to a request. Without a budget, the request only renews the lease. The first end is
    /// added even if it exceeds the budget.
    pub(crate) fn describe(&mut self, request: &mut SyncRequest, budget: Option<Budget>, now: Instant) {
        let entries_max = if budget.is_some() { ENTRIES_MAX } else { 0 };
        let bytes_max = budget.map_or(0, Budget::bytes);
        let mut bytes = 0;
        for Ended { end, .. } in &self.ends {
            bytes += end_bytes(end);
            if request.ends.len() < entries_max && (bytes <= bytes_max || request.ends.is_empty()) {
                request.ends.push(end.clone());
            } else {
                request.holding.push(end.attempt);
            }
        }
        // Results that wait for room in the task log must not keep the others from being sent.
        self.ends.rotate_left(request.ends.len());
        if request.slots > 0 {
            request.slots = SLOTS_MAX.min(request.slots + self.extra_slots());
        }
        let mut due = Vec::new();
        for (attempt, running) in &mut self.running {
            request.holding.push(*attempt);
            if running.is_transferring() {
                request.transferring.push(*attempt);
            }
            running.sent = None;
            if running.is_stuck(now) && request.problems.is_empty() {
                request.problems.push(format!(
                    "{} cannot be stopped, because its handler blocks a thread or a subprocess does not \
                     exit; it retains its slot and locks",
                    running.shared
                ));
            }
            if running.has_report(now) {
                due.push(running);
            }
        }
        due.sort_unstable_by_key(|running| running.delivered.at);
        let reports_max = entries_max.min(bytes_max / REPORT_BYTES_MAX);
        request.reports = due.into_iter().take(reports_max).map(|running| running.report(now)).collect();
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
        let ended: HashSet<AttemptId> = self.ends.iter().map(|ended| ended.end.attempt).collect();
        let acknowledged: HashSet<AttemptId> = response.acknowledged.into_iter().collect();
        self.ends.retain(|ended| !acknowledged.contains(&ended.end.attempt));
        // The next response repeats the uploads and the starts that are skipped.
        let has_lease = now + self.lease.margin() < self.lease.expiry;
        if has_lease && !response.upload.is_empty() {
            self.upload_again(&response.upload);
        }
        for attempt in response.cancel {
            if let Some(running) = self.running.get_mut(&attempt) {
                running.cancel(response.lost.contains(&attempt), now);
            } else if !ended.contains(&attempt) {
                self.ends.push(Ended::declined(attempt));
            }
        }
        if has_lease && !response.starts.is_empty() {
            let uploading: HashSet<TaskId> = self.uploading().map(|(attempt, _)| attempt.task).collect();
            for start in response.starts {
                if self.running.contains_key(&start.attempt) || ended.contains(&start.attempt) {
                    continue;
                }
                if uploading.contains(&start.attempt.task) {
                    let message = "the worker is still uploading the result of an earlier attempt";
                    self.ends.push(Ended::unstarted(declined_end(start.attempt, TRANSFER_DELAY, message)));
                } else {
                    self.start(start, now);
                }
            }
        }
    }

    /// Stops the attempts whose lease is about to expire, or that have exceeded a time limit.
    pub(crate) fn enforce_limits(&mut self, now: Instant) {
        self.running.values_mut().for_each(|running| running.enforce_limits(&self.lease, now));
        self.counts.stuck = self.running.values().filter(|running| running.is_stuck(now)).count();
    }

    /// Returns the time at which [`Self::enforce_limits`] last found a new report of a running attempt.
    pub(crate) fn reported_at(&self) -> Option<Instant> {
        let marks = self.running.values().map(|running| running.progressed);
        marks.filter(|mark| mark.count > 0).map(|mark| mark.at).max()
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

    fn uploading(&self) -> impl Iterator<Item = (AttemptId, Upload)> {
        self.running.iter().filter_map(|(attempt, running)| Some((*attempt, running.upload?)))
    }

    fn extra_slots(&self) -> u32 {
        let mut sizes = Vec::new();
        let mut other_bytes = self.ends.iter().map(Ended::retained_bytes).sum();
        for (_, upload) in self.uploading() {
            // The leader counts no slot for a lost attempt.
            if upload.is_lost {
                other_bytes += upload.bytes;
            } else {
                sizes.push(upload.bytes);
            }
        }
        extra_slots(sizes, other_bytes)
    }

    fn start(&mut self, start: WorkerStart, now: Instant) {
        let attempt = start.attempt;
        let limits = Limits::of(&start, self.stop_grace);
        let scope = Scope::default();
        let shared = Arc::new(Shared {
            attempt,
            kind: start.kind.clone(),
            clock: Arc::clone(&self.clock),
            expiry: Mutex::new(self.lease.expiry_with(limits.tolerance)),
            reports: Mutex::default(),
            output: Output::new(attempt, Arc::clone(&self.outbox)),
            started: OnceLock::new(),
        });
        let downloads = Arc::clone(&self.downloads);
        let executor = self.executor.clone();
        let prepared = self.handlers.prepare(start, Arc::clone(&shared), scope.clone(), executor, downloads);
        let Some(future) = prepared else {
            return self.ends.push(Ended::declined(attempt));
        };
        let running = Running {
            cancelled: scope.cancelled.clone(),
            aborter: self.execute(attempt, shared.clone(), scope, future),
            shared,
            worker: Arc::clone(&self.lease.worker),
            limits,
            upload: None,
            stop: None,
            progressed: Mark { count: 0, at: now },
            delivered: Mark::default(),
            sent: None,
            is_counted: false,
        };
        self.running.insert(attempt, running);
    }

    fn execute(
        &self,
        attempt: AttemptId,
        lease: Arc<dyn executor::Lease>,
        scope: Scope,
        future: BoxFuture<'static, Returned>,
    ) -> Aborter {
        let execution = self.executor.spawn(scope, lease, future);
        let aborter = execution.aborter();
        self.executions.push(Box::pin(async move { (attempt, execution.stopped().await) }));
        aborter
    }

    /// Continues an attempt with the upload of its result.
    fn upload(&mut self, mut running: Running, content: Content) {
        let round = running.upload.map_or(1, |upload| upload.round + 1);
        let is_lost = running.upload.is_some_and(|upload| upload.is_lost);
        running.upload = Some(Upload { bytes: content.bytes(), round, is_lost });
        running.stop.take_if(|stop| stop.outcome == WorkerOutcome::Lost);
        let uploads = self.uploads.clone();
        let shared = Arc::clone(&running.shared);
        let future = async move {
            if round > UPLOAD_ROUNDS_MAX {
                let message =
                    format!("the leader has accepted none of {UPLOAD_ROUNDS_MAX} uploads of the result");
                return Returned::permanent(&message);
            }
            match uploads.store(&shared, content).await {
                Ok((reference, value)) => Returned::Uploaded { reference: reference.text(), value },
                Err(message) => Returned::permanent(&message),
            }
        };
        let lease = Arc::new(UploadLease(Arc::clone(&running.shared)));
        running.aborter = self.execute(running.shared.attempt, lease, Scope::default(), Box::pin(future));
        self.running.insert(running.shared.attempt, running);
    }

    /// Takes back the ends that the leader accepts only after an upload.
    fn upload_again(&mut self, attempts: &[AttemptId]) {
        let is_requested = |ended: &mut Ended| ended.can_upload() && attempts.contains(&ended.end.attempt);
        let requested: Vec<_> = self.ends.extract_if(.., is_requested).collect();
        for (mut running, content) in requested.into_iter().filter_map(Ended::into_upload) {
            running.resume(&self.lease);
            self.upload(running, content);
        }
    }

    fn finish(&mut self, (attempt, result): Finished) {
        let Some(mut running) = self.running.remove(&attempt) else { return };
        let started = running.shared.started.get().copied();
        let mut uploaded = None;
        let mut end = match result {
            Ok(Returned::Result(Some(text))) if text.len() > RESULT_BYTES_MAX => {
                return self.upload(running, Content::Text(text));
            }
            Ok(Returned::Uploaded { reference, value }) => {
                uploaded = Some(value);
                WorkerEnd { result: Some(reference), ..plain_end(attempt, WorkerOutcome::Succeeded) }
            }
            Ok(Returned::Unavailable(message)) => unavailable_end(attempt, TRANSFER_DELAY, &message),
            Ok(Returned::Result(result)) => {
                WorkerEnd { result, ..plain_end(attempt, WorkerOutcome::Succeeded) }
            }
            Ok(Returned::Error(raised)) => failed_end(attempt, raised),
            Ok(Returned::Mismatch(message)) => match self.declines.delay(attempt.task, self.clock.now()) {
                Some(delay) => declined_end(attempt, delay, &message),
                None => failed_end(attempt, Raised::new(Retry::WithBackoff, &message)),
            },
            Err(Interruption::Panicked(message)) if running.stop.is_none() => failed_end(
                attempt,
                Raised::new(Retry::WithBackoff, &format!("the handler panicked: {message}")),
            ),
            // The attempt was stopped during a download, so it has had no effect.
            Ok(Returned::Interrupted) | Err(_) if started.is_none() => {
                plain_end(attempt, WorkerOutcome::Declined)
            }
            // Without a request, only an expiring lease interrupts a handler.
            Ok(Returned::Interrupted) | Err(_) => {
                let outcome = running.stop.map_or(WorkerOutcome::Lost, |stop| stop.outcome);
                let error =
                    (outcome == WorkerOutcome::Lost).then(|| task_error("the worker's lease expired"));
                WorkerEnd { error, ..plain_end(attempt, outcome) }
            }
        };
        if end.outcome != WorkerOutcome::Declined {
            end.started_ms = started.map(|started| started.wall_ms);
        }
        if end.outcome != WorkerOutcome::Succeeded {
            end.checkpoint.clone_from(&running.shared.reports.lock().checkpoint);
        }
        running.shared.output.finish(&mut end);
        // An end that the leader has returned for an upload was counted the first time.
        if !running.is_counted {
            self.counts.count(&end);
        }
        running.is_counted = true;
        if matches!(end.outcome, WorkerOutcome::Released | WorkerOutcome::Cancelled) {
            tracing::info!(target: "taskd_worker", outcome = ?end.outcome, "{} was stopped", running.shared);
        } else if end.outcome != WorkerOutcome::Succeeded && !end.snoozed {
            let error = end.error.as_ref().map(|error| error.message.as_str());
            tracing::warn!(target: "taskd_worker", outcome = ?end.outcome, error, "{} did not succeed", running.shared);
        }
        self.ends.push(Ended::new(end, running, uploaded));
    }
}
