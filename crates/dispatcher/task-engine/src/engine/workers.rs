//! Applies the requests of workers to the fleet, the attempts and the tasks. [`Workers`] has the rules for
//! sessions.
//!
//! ```text
//!  request ─▶ begin_sync ─▶ dispatch ─▶ begin_response ─▶ commit ─▶ response
//!             lease, reports, assigns   starts, cancellations,
//!             outcomes        attempts  acknowledgments
//! ```
//!
//! **Invariant:** a worker is assigned attempts only while one of its requests is open.

mod hosted;
mod outcomes;
mod responses;
mod window;

use std::collections::BTreeSet;

use attempts::{Budget, OpenSync, Sent, WorkerId};
use placement::{Now, Occupancy, Seat};
use proto::api::ApiError;
use proto::level::Feature;
use proto::task::AttemptEnd;
use proto::worker::SyncRequest;
use proto::{AttemptId, NodeId};
use task_store::Schedule;

use super::Engine;
use crate::effect::Effect;
use crate::log_space::LogState;
use crate::start_conditions::quotas::kind_exhausted;
use crate::workers::admission::{Admission, name_in_use};
use crate::workers::requests::{Accepted, Closed, Presence};
use crate::workers::{WorkerSync, Workers};

impl Engine {
    /// Returns the sessions of workers.
    #[inline]
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// Checks that a schedule can be removed.
    ///
    /// # Errors
    /// A worker declares it, or may do so once it has reached this leader.
    pub fn check_undeclared(&self, now: Now, schedule: &Schedule) -> Result<(), ApiError> {
        self.workers.check_undeclared(now, schedule, &self.fleet, self.fences.serving_for(now))
    }

    /// Returns true if a short delay of the request does not reduce throughput: no task can be waiting for
    /// its outcomes, and the worker's attempts and the queued tasks of its kinds together need at most half
    /// of its slots. Decisions count even if they have slots of their own, which can only prevent a delay.
    pub fn can_postpone(&self, request: &SyncRequest) -> bool {
        let SyncRequest { kinds, slots, holding, ends, .. } = request;
        let queued = || kinds.iter().map(|kind| self.db.backlog_of(kind).queued).sum::<u64>();
        !ends.is_empty()
            && (holding.len() + ends.len()) as u64 + queued() <= u64::from(slots / 2)
            && !ends.iter().any(|end| self.may_unblock(end.attempt))
    }

    /// Returns true if an attempt's outcome may unblock a dependent, or a task that waits for a lock or a
    /// quota.
    fn may_unblock(&self, attempt: AttemptId) -> bool {
        let Some(task) = self.db.get(attempt.task) else { return false };
        let has_locks = self.attempts.get(attempt).is_some_and(|open| !open.keys.is_empty());
        let is_limited = has_locks || kind_exhausted(&self.fleet, &task.spec.kind).is_some();
        self.db.is_input(attempt.task) || task.is_in_workflow() || is_limited && self.queue.len() > 0
    }

    /// Handles a worker's request, and leaves it open. The caller responds once [`Workers::due`] returns the
    /// worker.
    ///
    /// # Errors
    /// The request is superseded, the cluster's level is too low, or there are too many sessions.
    pub fn begin_sync(&mut self, now: Now, mut sync: WorkerSync, log: LogState) -> Result<(), ApiError> {
        let begun = self.open_sync(now, &mut sync, log);
        self.effects.extend(sync.bodies.into_values().map(Effect::DeleteBody));
        begun
    }

    fn open_sync(&mut self, now: Now, sync: &mut WorkerSync, log: LogState) -> Result<(), ApiError> {
        let admission =
            self.workers.check_request(sync, &self.attempts, || self.require(Feature::Workers))?;
        let id = &sync.id.clone();
        let is_new = matches!(admission, Admission::New { .. });
        if let Admission::New { slots_used } = admission {
            let decisions = self.attempts.decisions_on(&id.name, id.incarnation);
            if !self.fleet.add_worker(&id.name, id.incarnation, Occupancy { slots: slots_used, decisions }) {
                return Err(name_in_use(id));
            }
        }
        let Some(accepted) = self.workers.accept(now, sync, admission) else { return Ok(()) };
        let Accepted {
            capacity,
            decision_slots,
            versions,
            holding,
            transferring,
            reports,
            ends,
            is_leaving,
            until,
        } = accepted;
        self.suspects.responded(&id.name);
        if self.workers.get(&id.name).is_some_and(|worker| worker.is_single_process) {
            self.fleet.single_process_heard(&id.name, is_new, now.at);
        }
        let withdrawals = self.fences.renew_lease(now, id);
        self.write_withdrawals(now, &id.name, withdrawals);
        self.fleet.offer_worker(&id.name, now.at, capacity);
        self.fleet.observe_size(&id.name, transferring.len(), now.at);
        self.fleet.set_decision_slots(&id.name, decision_slots, now.at);
        self.fleet.set_versions(&id.name, versions);
        if let Some(host) = sync.principal.as_deref().and_then(proto::worker::host_of) {
            self.share_drain(now, &host, &id.name);
        }
        self.reports(now, &id.name, id.incarnation, &holding, reports);
        for (attempt, is_transferring) in self.workers.set_transferring(&id.name, transferring) {
            self.set_transferring(now, id, attempt, is_transferring);
        }

        let mut open = OpenSync { holding: holding.into_iter().collect(), until, ..OpenSync::default() };
        for end in ends {
            let attempt = end.attempt;
            if log != LogState::Stalled && self.worker_end(now, sync, end) {
                open.acknowledged.push(attempt);
            } else {
                open.holding.insert(attempt);
                open.upload.extend(sync.uploads.take(&attempt));
                open.until = now.at;
            }
        }
        self.fleet.set_accepts_references(&id.name, self.workers.accepts_references(now, &id.name));
        let has_updates =
            log != LogState::Stalled && self.reconcile_worker(now, id, &open.holding, is_leaving);
        self.fences.reconciled(&id.name);
        self.workers.open(&id.name, open, has_updates);
        let seat = match log {
            _ if is_leaving => Seat::Absent,
            LogState::Stalled => Seat::Connected,
            LogState::Writable => Seat::Waiting,
        };
        self.fleet.set_seat(&id.name, seat, now.at);
        Ok(())
    }

    /// Compares the attempts that a worker holds with its assignments. Returns true if there are updates to
    /// send to the worker.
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
            match Presence::of(sent, holding.contains(&attempt), is_leaving) {
                Presence::Running => self.attempts.runs(attempt),
                Presence::IdInUse => self.never_started(now, attempt, "the attempt ID was in use"),
                Presence::Missing => has_starts = true,
                Presence::Dropped => {
                    let reason = format!("worker {} left without reporting the attempt", id.name);
                    // The worker is running, so it has not crashed.
                    self.finish_attempt(now, attempt, AttemptEnd::Lost { reason }, Budget::Counts);
                }
                Presence::NeverStarted => self.never_started(now, attempt, "the worker is shutting down"),
            }
        }
        has_starts || self.workers.has_new_cancellations(id, holding, &self.db, &self.attempts)
    }

    /// Closes a request whose sender has disconnected, and requeues the attempts that no response has
    /// contained.
    pub fn abandon_sync(&mut self, now: Now, name: &NodeId) {
        let Some(Closed { id, .. }) = self.close_sync(now, name) else { return };
        for attempt in self.attempts.on(name, id.incarnation) {
            if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent) {
                self.never_started(now, attempt, "the worker disconnected");
            }
        }
    }

    fn close_sync(&mut self, now: Now, name: &NodeId) -> Option<Closed> {
        let closed = self.workers.close(name)?;
        if !closed.is_leaving {
            self.fleet.set_seat(name, Seat::Connected, now.at);
        }
        Some(closed)
    }

    /// Marks silent workers as absent, and removes those whose leases have expired. Ends the trials and
    /// reservations of suspects when they are due.
    pub(super) fn expire_sessions(&mut self, now: Now) {
        for id in self.suspects.expire(now, &self.db, &self.attempts) {
            let place = self.db.get(id).map(|task| self.place(task));
            self.db.change(id, |task| task.suspicion.iter_mut().for_each(|it| it.reserved_until_ms = None));
            // The task's requirements may have changed.
            if place.and_then(|place| self.queue.remove(place)).is_some() {
                self.enqueue(now, id);
            }
        }
        for key in self.suspects.free_locks(&self.db, self.fleet.has_trials()) {
            self.recheck_lock(&key);
        }
        self.fleet.expire_trials(now.at);
        // Silence during this leader's own outage is no evidence of a failure.
        let knows_workers = self.workers.are_all_known(self.fences.serving_for(now));
        self.fleet.set_knows_workers(knows_workers);
        for (name, silence) in self.workers.silent(now) {
            self.fleet.set_seat(&name, Seat::Absent, now.at);
            if knows_workers && self.fences.may_requeue_from_worker(now, &name) {
                let attempts = self.attempts.on_node(&name).collect();
                self.requeue_now(now, attempts, "the worker stopped responding");
            }
            if self.workers.expire(&name, silence, &self.attempts) {
                self.fleet.remove_worker(&name);
            }
        }
    }
}
