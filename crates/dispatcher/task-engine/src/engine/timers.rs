//! Timers and periodic checks: expiry of delays and run timeouts, abandonment of silent runners' attempts, and purging.

use std::time::Duration;

use attempts::{Sent, WorkerId, attempt_id};
use clock::Instant;
use placement::{Now, Share, Timer};
use proto::level::Feature;
use proto::task::TaskState;
use proto::{AttemptId, TaskId};
use task_store::{TaskEvent, Transition};

use super::Engine;
use crate::effect::Effect;
use crate::values::Values;
use crate::values::starts::need_of;

/// Upper bound on the number of finished tasks that are purged in one turn.
const EXPIRE_MAX: usize = 2_048;

/// Upper bound on the number of timers that are handled in one turn. It also bounds the notices about their
/// outcomes.
const FIRED_MAX: usize = 1_024;

/// Time for which the leader waits after an attempt's run timeout before it terminates the attempt. The runner has usually done
/// so by then.
const OVERDUE_MARGIN: Duration = Duration::from_secs(10);

impl Engine {
    /// Queues a task after a pause.
    pub(super) fn delay_start(&mut self, id: TaskId, now: Now, pause: Duration) {
        if pause.is_zero() {
            self.enqueue(now, id);
        } else {
            self.waiting.delay(id, now.at + pause);
        }
    }

    /// Queues a task whose delay or backoff has ended.
    pub(super) fn queue_delayed(&mut self, now: Now, id: TaskId) {
        if self.db.get(id).is_some_and(|task| task.state() == TaskState::Scheduled) {
            self.db.change(id, |task| task.transition(Transition::Queue));
        }
        self.enqueue(now, id);
    }

    pub(super) fn enqueue(&mut self, now: Now, id: TaskId) {
        if let Some(run) = self.db.get(id).filter(|task| task.run.is_some()) {
            // A run needs no slot. The queue timeout of a task on all nodes applies to each node.
            if run.spec.rules().job.is_some() || run.spec.rules().workflow {
                self.set_queue_deadline(now, id);
            }
            self.db.publish(TaskEvent::RunReady(id));
        } else if let Some(task) = self.db.get(id) {
            let (need, place) = (need_of(&self.db, task), self.place(task));
            // An interrupted task has had its turn, and must not be overtaken by the tasks that wait for its locks.
            match Share::of(&task.spec, &need, self.settings.priority_ageing)
                .filter(|_| !task.was_interrupted())
            {
                Some(share) => self.queue.insert_fair(need, place, id, share, now.wall_ms),
                None => self.queue.insert(need, place, id),
            }
            self.hook_slots.enqueue(task);
            self.start_conditions.queued(task);
            self.suspects.queued(task);
            self.dispatch_due = true;
            self.set_queue_deadline(now, id);
            self.check_placement(now, id);
        }
    }

    /// Removes a task from the queue, and clears its timers.
    pub(crate) fn stop_waiting(&mut self, id: TaskId) {
        self.waiting.clear_queue_deadline(id);
        self.unblock(id);
        self.hook_slots.dequeue(id);
        self.workers.clear_affinity(id);
        self.db.get(id).into_iter().for_each(|task| self.start_conditions.dequeued(task));
        if self.waiting.end_delay(id) {
            return;
        }
        if let Some(task) = self.db.get(id) {
            let place = self.place(task);
            self.queue.remove(place);
            // A node may have been reserved for the task.
            self.dispatch_due |= self.fleet.is_gathering();
        }
    }

    /// Sets the timer after which the leader itself terminates an attempt, in case its runner does not do so after the run timeout.
    pub(super) fn set_run_deadline(&mut self, now: Instant, attempt: AttemptId) {
        let timeout = self.db.get(attempt.task).and_then(|task| {
            Some(task.attempt_timeout_ms()?.saturating_add(task.spec.rules().stop_grace_ms.unwrap_or(0)))
        });
        if let (Some(timeout), Some(_)) = (timeout, self.attempts.get(attempt)) {
            let at = now + Duration::from_millis(timeout) + OVERDUE_MARGIN;
            self.attempts.set_overdue_at(attempt, Some(at));
            self.waiting.set_timer(at, Timer::Overdue(attempt));
        }
    }

    /// Stops the run deadline of a worker's attempt while it only transfers values, or restarts it afterward.
    pub(super) fn set_transferring(
        &mut self,
        now: Now,
        id: &WorkerId,
        attempt: AttemptId,
        is_transferring: bool,
    ) {
        let open = self.attempts.get(attempt).filter(|it| it.incarnation == id.incarnation && !it.overdue);
        let Some(overdue_at) = open.map(|open| open.overdue_at) else { return };
        if let Some(at) = overdue_at {
            self.waiting.clear_timer(at, Timer::Overdue(attempt));
            self.attempts.set_overdue_at(attempt, None);
        }
        if !is_transferring {
            self.set_run_deadline(now.at, attempt);
        }
    }

    fn overdue(&mut self, now: Now, attempt: AttemptId) {
        let Some(sent) = self.attempts.get(attempt).map(|open| open.sent) else { return };
        self.attempts.set_overdue_at(attempt, None);
        if sent == Sent::Unsent {
            // The attempt has yet to be sent, so its timeout has not begun.
            self.set_run_deadline(now.at, attempt);
        } else {
            self.attempts.set_overdue(attempt);
            self.request_cancel(now, attempt);
        }
    }

    /// Fires timers, abandons the attempts of silent runners, and reviews the tasks that cannot start.
    pub fn tick(&mut self, now: Now) {
        self.follow_clock(now);
        self.fire_timers(now);
        self.fleet.tick(now.at);
        self.expire_extensions(now);
        self.fence_silent(now);
        self.fail_unplaceable(now);
        self.hook_slots.recheck();
        self.review_holds(now);
        _ = self.large_values(now);
        self.db.pack_tasks();
    }

    /// Purges expired tasks, and schedules the deletion of their payloads and output.
    pub fn purge(&mut self, now: Now) {
        if self.has_pending_completions() {
            return;
        }
        self.db.store_final_states(self.has_feature(Feature::FinalStates));
        self.db.store_last_results(self.has_feature(Feature::LastResults));
        self.enable_archive();
        self.discard_payloads();
        self.review_archive_grace(now);
        let retention = self.log_space.retention().unwrap_or(self.settings.retention);
        let mut outputs = Vec::new();
        let targets = self.values.as_deref().map(Values::purge_targets);
        let early = targets.map(|targets| self.db.purge_for_values(&retention, now.wall_ms, targets));
        for task in early.into_iter().flatten().chain(self.db.expire(&retention, now.wall_ms, EXPIRE_MAX)) {
            if task.spec.kind == task_spec::EXEC {
                let attempts = task.attempts.iter();
                outputs.extend(attempts.map(|it| (it.node.clone(), attempt_id(task.id(), it.number))));
            }
            self.effects.extend(task.bodies().cloned().map(Effect::DeleteBody));
        }
        if !outputs.is_empty() {
            self.effects.push(Effect::DeleteOutputs(outputs));
        }
    }

    /// Handles due timers for one time slice. The rest are left for the next call.
    pub(super) fn fire_timers(&mut self, now: Now) {
        for key in self.start_conditions.take_due_rates(now) {
            self.dispatch_due |= self.queue.release(&key);
        }
        let mut slice = self.settings.time_slices.start(FIRED_MAX);
        while !slice.is_over() {
            let Some(timer) = self.waiting.next_due(now.at) else { return };
            match timer {
                Timer::Due(id) if self.expire_gate(now, id) => {}
                Timer::Due(id) => self.queue_delayed(now, id),
                Timer::QueueDeadline(id) => self.expire_queue_wait(now, id),
                Timer::Overdue(attempt) => self.overdue(now, attempt),
                Timer::RunTimeout(id) => self.stop_run(now, id, true),
                Timer::Drained(key) => self.deadline_passed(key),
            }
            slice.spend(1);
        }
    }
}
