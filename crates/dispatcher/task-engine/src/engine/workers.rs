//! External workers. A worker is never called: it sends a request, and the response carries its assignments.
//!
//! ```text
//!  request ─▶ begin_sync ─▶ dispatch ─▶ begin_response ─▶ commit ─▶ response
//!             lease, reports, assigns   starts, cancellations,
//!             outcomes        attempts  acknowledgments
//! ```
//!
//! Attempts, locks, quotas and the fence work as for nodes, with the session in place of a node's incarnation. ADR 22 has the
//! rationale.
//!
//! **Invariant:** a worker is assigned attempts only while one of its requests is open.
//!
//! **Invariant:** the absence of an attempt from a request proves nothing unless the worker is leaving, because the request may
//! be an old one that was delayed.

mod hosted;
pub(crate) mod outcomes;
mod responses;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{OpenSync, Sent, WorkerId};
use coord::log::BodyRef;
use placement::{Now, Seat};
use proto::api::{ApiError, ApiErrorKind};
use proto::finding::{Finding, finding};
use proto::level::Feature;
use proto::progress::{AttemptReport, Checkpoint, Progress};
use proto::runner::Capacity;
use proto::task::TaskSpec;
use proto::worker::{SYNC_WAIT_MS_MAX, SyncRequest, WorkerReport};
use proto::{AttemptId, NodeId};

use super::Engine;
use super::log_space::LogState;
use crate::effect::Effect;
use crate::errors::superseded;
use crate::start_conditions::quotas::kind_exhausted;

/// The end of the kind of Celery's ticks. Workers remove these schedules without an operator.
const BEAT_KIND_SUFFIX: &str = ".taskd.beat";

/// Divisor of the lease for the longest wait, so that a worker can retry several times before its lease expires.
const WAITS_PER_LEASE: u32 = 4;

/// Number of problems that are retained for each worker, and that the status shows.
const PROBLEMS_MAX: usize = 8;

/// Maximum number of relay sessions of one caller.
const RELAYS_MAX: usize = 500;

/// Maximum number of outboxes that the relays of one caller report.
const OUTBOXES_MAX: usize = 50;

/// A worker's request that has passed validation.
#[derive(Debug)]
pub struct WorkerSync {
    /// The session.
    pub id: WorkerId,
    /// The authenticated caller.
    pub principal: Option<Box<str>>,
    /// The request as the worker sent it.
    pub request: SyncRequest,
    /// The large results that have been stored separately.
    pub bodies: BTreeMap<AttemptId, BodyRef>,
    /// The attempts whose large results the log has rejected.
    pub rejected: BTreeSet<AttemptId>,
}

impl Engine {
    /// Checks a task that is marked for workers.
    ///
    /// # Errors
    /// The cluster's level is too low, or a worker cannot run such a task.
    pub(super) fn check_worker_task(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        self.require(Feature::Workers)?;
        let invalid = |message: String| ApiError::new(ApiErrorKind::Invalid, message);
        proto::operate::check_kind(&spec.kind).map_err(invalid)?;
        if spec.kind == task_spec::EXEC {
            return Err(invalid("workers do not run commands: specify a kind, or omit worker".to_owned()));
        }
        if !spec.rules().after.is_empty() && !self.db.has_room_for_inputs(&spec.kind) {
            let message =
                "too many dependencies of worker tasks are pending; nothing was queued. Try again later";
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        match str::from_utf8(&spec.payload) {
            Ok(_) => Ok(()),
            Err(error) => Err(invalid(format!("the payload of a worker task must be UTF-8: {error}"))),
        }
    }

    /// Returns true if a short delay of the request does not reduce throughput: no task can be waiting for its outcomes, and the
    /// worker's attempts and the queued tasks of its kinds together need at most half of its slots.
    pub fn can_postpone(&self, request: &SyncRequest) -> bool {
        let SyncRequest { kinds, slots, holding, ends, .. } = request;
        let queued = || kinds.iter().map(|kind| self.db.backlog_of(kind).queued).sum::<u64>();
        !ends.is_empty()
            && (holding.len() + ends.len()) as u64 + queued() <= u64::from(slots / 2)
            && !ends.iter().any(|end| self.may_unblock(end.attempt))
    }

    /// Returns true if an attempt's outcome may unblock a dependent, or a task that waits for a lock or a quota.
    fn may_unblock(&self, attempt: AttemptId) -> bool {
        let Some(task) = self.db.get(attempt.task) else { return false };
        let has_locks = self.attempts.get(attempt).is_some_and(|open| !open.keys.is_empty());
        let is_limited = has_locks || kind_exhausted(&self.fleet, &task.spec.kind).is_some();
        self.db.is_input(attempt.task) || task.is_in_workflow() || is_limited && self.queue.len() > 0
    }

    /// Handles a worker's request, and leaves it open. The caller responds once [`due_syncs`](Self::due_syncs) returns the worker.
    ///
    /// # Errors
    /// The request is superseded, the cluster's level is too low, or there are too many sessions.
    pub fn begin_sync(&mut self, now: Now, mut sync: WorkerSync, log: LogState) -> Result<(), ApiError> {
        let begun = self.admit_worker(now, &sync).map(|()| self.open_sync(now, &mut sync, log));
        self.effects.extend(sync.bodies.into_values().map(Effect::DeleteBody));
        begun
    }

    fn admit_worker(&mut self, now: Now, sync: &WorkerSync) -> Result<(), ApiError> {
        let WorkerSync { id, principal, request, .. } = sync;
        let taken = || {
            let message = format!("the worker name {} is in use; start a new session", id.name);
            Err(ApiError::new(ApiErrorKind::Invalid, message))
        };
        let known = self.sessions.get(&id.name);
        match known {
            Some(worker) if worker.incarnation != id.incarnation => return taken(),
            Some(worker) if worker.seq >= request.seq => return Err(superseded()),
            Some(_) => {}
            None => self.require(Feature::Workers)?,
        }
        let reported = known.and_then(|worker| worker.relay.as_ref()).map(|relay| &relay.outbox);
        if let (Some(relay), Some(caller)) = (&request.relay, principal.as_deref())
            && reported != Some(&relay.outbox)
        {
            self.check_relay_room(caller, &relay.outbox)?;
        }
        let is_new = known.is_none();
        let kinds = request.kinds.len().max(request.versions.len()).max(request.schedules.len());
        // After a leader change, the lease of a session with attempts must be renewed regardless of the limits.
        let used = if is_new { self.attempts.slots_on(&id.name, id.incarnation) } else { 0 };
        if used == 0 && !self.sessions.has_room(&id.name, principal.as_deref(), kinds) {
            let message =
                "too many worker sessions, or too many kinds in the sessions of this caller; try again later";
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        if is_new {
            if !self.fleet.add_worker(&id.name, id.incarnation, used) {
                return taken();
            }
            tracing::debug!(target: "dispatcher::workers", worker = %id.name, "worker connected");
            self.sessions.insert(id, principal.clone(), now.at);
        }
        self.sessions.set_kinds(&id.name, kinds);
        Ok(())
    }

    /// Checks that a schedule can be removed.
    ///
    /// # Errors
    /// A worker declares it, or may do so once it has reached this leader.
    pub fn check_undeclared(&self, now: Now, schedule: &task_store::Schedule) -> Result<(), ApiError> {
        let name = schedule.name();
        let message = if let Some(worker) = self.declarer_of(now, schedule) {
            format!(
                "the connected worker {worker} declares the schedule {name}: remove it from the \
                 application, or run taskd schedule pause {name}"
            )
        } else if schedule.spec.task.kind.ends_with(BEAT_KIND_SUFFIX) && !self.knows_workers(now) {
            format!("a worker that declares the schedule {name} may still be reconnecting; try again shortly")
        } else {
            return Ok(());
        };
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }

    /// Returns true if every worker has had the time to reach this leader.
    fn knows_workers(&self, now: Now) -> bool {
        self.fences.serving_for(now) > self.worker_silence_max()
    }

    /// Returns a connected worker that declares a schedule. Only workers of its owner or of its kind count.
    fn declarer_of(&self, now: Now, schedule: &task_store::Schedule) -> Option<&NodeId> {
        let task = &schedule.spec.task;
        let runs_kind = |name| self.fleet.get(name).is_some_and(|it| it.capacity.kinds.contains(&task.kind));
        self.sessions
            .iter()
            .filter(|(_, worker)| {
                !worker.is_leaving && now.at.since(worker.seen) <= self.worker_silence_max()
            })
            .filter(|(_, worker)| worker.schedules.contains(schedule.name()))
            .find_map(|(name, worker)| (worker.principal == task.owner || runs_kind(name)).then_some(name))
    }

    /// Keeps one caller from displacing the relays of others in the worker list and the metrics.
    fn check_relay_room(&self, caller: &str, outbox: &str) -> Result<(), ApiError> {
        let own = self.sessions.iter().filter(|(_, worker)| worker.principal.as_deref() == Some(caller));
        let relays =
            own.filter(|(_, worker)| !worker.is_leaving).filter_map(|(_, worker)| worker.relay.as_ref());
        let names: Vec<&str> = relays.map(|relay| &*relay.outbox).chain([outbox]).collect();
        if names.len() > RELAYS_MAX || names.iter().collect::<BTreeSet<_>>().len() > OUTBOXES_MAX {
            let message =
                format!("a caller can have at most {RELAYS_MAX} relays, for {OUTBOXES_MAX} outboxes");
            return Err(ApiError::new(ApiErrorKind::Full, message));
        }
        Ok(())
    }

    fn open_sync(&mut self, now: Now, sync: &mut WorkerSync, log: LogState) {
        let SyncRequest {
            seq,
            kinds,
            labels,
            slots,
            holding,
            reports,
            ends,
            wait_ms,
            leaving,
            problems,
            relay,
            workflows,
            versions,
            schedules,
            ..
        } = std::mem::take(&mut sync.request);
        let id = &sync.id.clone();
        let Some(worker) = self.sessions.get_mut(&id.name) else { return };
        (worker.seq, worker.seen) = (seq, now.at);
        worker.problems = problems.iter().take(PROBLEMS_MAX).map(|text| one_line(text)).collect();
        worker.relay = relay;
        worker.runs_workflows = workflows;
        worker.schedules = schedules;
        worker.is_leaving |= leaving;
        let is_leaving = worker.is_leaving;
        let withdrawals = self.fences.renew_lease(now, id);
        self.write_withdrawals(now, &id.name, withdrawals);
        let capacity = Capacity { slots, kinds, labels, ..Capacity::default() };
        self.fleet.offer_worker(&id.name, now.at, capacity);
        self.fleet.set_versions(&id.name, versions);
        if let Some(host) = sync.principal.as_deref().and_then(proto::worker::host_of) {
            self.share_drain(now, &host, &id.name);
        }
        let reports = reports.into_iter().map(attempt_report).collect();
        self.reports(now, &id.name, id.incarnation, &holding, reports);

        let mut open = OpenSync {
            holding: holding.into_iter().collect(),
            acknowledged: Vec::new(),
            until: now.at + Duration::from_millis(wait_ms).min(self.wait_max()),
        };
        for end in ends {
            let attempt = end.attempt;
            if log != LogState::Stalled && self.worker_end(now, sync, end) {
                open.acknowledged.push(attempt);
            } else {
                open.holding.insert(attempt);
                open.until = now.at;
            }
        }
        let has_updates =
            log != LogState::Stalled && self.reconcile_worker(now, id, &open.holding, is_leaving);
        self.fences.reconciled(&id.name);
        self.sessions.open(&id.name, open);
        if has_updates {
            self.sessions.wake(&id.name);
        }
        let seat = match log {
            _ if is_leaving => Seat::Absent,
            LogState::Stalled => Seat::Connected,
            LogState::Writable => Seat::Waiting,
        };
        self.fleet.set_seat(&id.name, seat, now.at);
    }

    /// Compares the attempts that a worker holds with its assignments. Returns true if there are updates to send to the worker.
    fn reconcile_worker(
        &mut self,
        now: Now,
        id: &WorkerId,
        holding: &BTreeSet<AttemptId>,
        is_leaving: bool,
    ) -> bool {
        let mut has_starts = false;
        for attempt in self.attempts.on(&id.name, id.incarnation) {
            let sent = self.attempts.get(attempt).map(|open| open.sent);
            if holding.contains(&attempt) && sent == Some(Sent::Unsent) {
                // The worker holds an attempt of an earlier task with the same ID.
                self.never_started(now, attempt, "the attempt ID was in use");
            } else if holding.contains(&attempt) {
                self.attempts.runs(attempt);
            } else if is_leaving && sent == Some(Sent::Accepted) {
                self.abandon(now, attempt, format!("worker {} left without reporting the attempt", id.name));
            } else if is_leaving {
                self.never_started(now, attempt, "the worker is shutting down");
            } else {
                has_starts = true;
            }
        }
        let was_notified =
            |attempt| self.sessions.get(&id.name).is_some_and(|it| it.cancelling.contains(attempt));
        has_starts || holding.iter().any(|attempt| !self.is_wanted(id, *attempt) && !was_notified(attempt))
    }

    /// Returns the workers whose open requests need a response now.
    pub fn due_syncs(&self, now: Now) -> BTreeSet<NodeId> {
        self.sessions.due(now.at)
    }

    /// Closes a request whose sender has disconnected, and requeues the attempts that no response has contained.
    pub fn abandon_sync(&mut self, now: Now, name: &NodeId) {
        let Some((id, _)) = self.close_sync(now, name) else { return };
        for attempt in self.attempts.on(name, id.incarnation) {
            if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent) {
                self.never_started(now, attempt, "the worker disconnected");
            }
        }
    }

    fn close_sync(&mut self, now: Now, name: &NodeId) -> Option<(WorkerId, OpenSync)> {
        let open = self.sessions.close(name)?;
        let worker = self.sessions.get(name)?;
        if !worker.is_leaving {
            self.fleet.set_seat(name, Seat::Connected, now.at);
        }
        Some((WorkerId { name: name.clone(), incarnation: worker.incarnation }, open))
    }

    /// Marks silent workers as absent, and removes those whose leases have expired.
    pub(super) fn expire_sessions(&mut self, now: Now) {
        // Silence during this leader's own outage is no evidence of a failure.
        let knows_workers = self.knows_workers(now);
        self.fleet.set_knows_workers(knows_workers);
        for (name, silence) in self.sessions.silent(now.at, self.worker_silence_max()) {
            self.fleet.set_seat(&name, Seat::Absent, now.at);
            // A node may have obtained a promise for the worker.
            if knows_workers && self.fences.promised_until(now, &name).is_none() {
                let attempts = self.attempts.on_node(&name).collect();
                self.requeue_now(now, attempts, "the worker stopped responding");
            }
            if silence > self.settings.fence_after && self.attempts.on_node(&name).next().is_none() {
                self.sessions.remove(&name);
                self.fleet.remove_worker(&name);
            }
        }
    }

    fn wait_max(&self) -> Duration {
        Duration::from_millis(SYNC_WAIT_MS_MAX).min(self.settings.fence_after / WAITS_PER_LEASE)
    }

    /// Returns the time after its latest request for which a worker counts as connected.
    pub fn worker_silence_max(&self) -> Duration {
        self.wait_max() + self.fleet.fresh
    }

    /// Returns the distinct problems that the connected workers report.
    pub fn worker_problems(&self) -> Vec<Finding> {
        // Problems are taken round-robin, so that one application cannot hide those of another.
        let all = (0..PROBLEMS_MAX).flat_map(|index| {
            let connected = self.sessions.iter().filter(|(_, worker)| !worker.is_leaving);
            connected.filter_map(move |(name, worker)| Some((name, worker, worker.problems.get(index)?)))
        });
        let (mut seen, hint) = (BTreeSet::new(), "correct the application, and restart its workers");
        all.filter(|(.., text)| seen.insert(*text))
            .take(PROBLEMS_MAX)
            .map(|(name, worker, text)| match worker.relay {
                Some(_) => finding(
                    format!("relay {name} reports: {text}"),
                    Some("check the relay's log".to_owned()),
                    None,
                ),
                None => finding(format!("worker {name} reports: {text}"), Some(hint.to_owned()), None),
            })
            .collect()
    }
}

/// Shortens a worker's text and removes its control characters, because it reaches terminals and logs.
pub(crate) fn one_line(text: &str) -> String {
    text::excerpt(text, 512).replace(char::is_control, " ")
}

fn attempt_report(report: WorkerReport) -> AttemptReport {
    AttemptReport {
        attempt: report.attempt,
        progress: Progress { percent: report.percent, message: report.message },
        checkpoint: report.checkpoint.and_then(|text| Checkpoint::new(text).ok()),
        left: None,
    }
}
