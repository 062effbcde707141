//! Outcomes of attempts: their effect on the task's retries, and the task's next state.

use std::time::Duration;

use attempts::retry::{self, FAULTS_MAX, Next};
use attempts::{Budget, Open, Sent, attempt_id};
use placement::{Now, Occupancy, Timer};
use proto::placement::NODE_LABEL;
use proto::task::{Attempt, AttemptEnd, LostPolicy, TaskSpec, TaskState, poll};
use proto::{AttemptId, NodeId};
use rand::RngExt;
use task_store::{EndCause, Spared, Task, Transition};

use super::Engine;
use crate::effect::Effect;
use crate::start_conditions::quotas::kind_key;

/// Time for which a node receives no further tasks after it failed to run one, long enough for the node to report its fault.
const HOLD_UNHEALTHY: Duration = Duration::from_secs(1);

/// Maximum length of an attempt's outcome when a task's note quotes it, in bytes.
const REASON_BYTES_MAX: usize = 400;

/// Delay of an outcome, in milliseconds, above which the attempt's finish time is derived from its duration.
const LATE_MS: u64 = 5_000;

impl Engine {
    /// Corrects the finish time that was just recorded for an attempt if its outcome has arrived late, as after an outage. The
    /// task's own times do not change.
    pub(super) fn backdate_end(&mut self, now: Now, attempt: AttemptId, started_ms: u64, took_ms: u64) {
        let kept = self.db.get(attempt.task).and_then(|task| task.attempt(attempt.number));
        let Some(kept) = kept.filter(|kept| kept.ended_ms == Some(now.wall_ms)) else { return };
        // The node's clock may be behind the leader's.
        let ended_ms = kept.assigned_ms.max(started_ms).saturating_add(took_ms);
        if now.wall_ms.saturating_sub(ended_ms) > LATE_MS {
            self.db.change(attempt.task, |task| {
                if let Some(kept) = task.attempts.iter_mut().find(|kept| kept.number == attempt.number) {
                    kept.ended_ms = Some(ended_ms);
                }
            });
        }
    }

    /// Finishes an attempt that is known never to have run. Its task is queued again without consuming a retry. The attempt's
    /// number is not reused.
    pub(crate) fn never_started(&mut self, now: Now, attempt: AttemptId, why: &str) {
        self.finish_attempt(now, attempt, EndCause::NeverStarted.to_end(Some(why)), Budget::Free);
    }

    /// Records the outcome of an attempt, and decides what happens to its task. Call this only if the attempt is no longer
    /// running, or if the task's policy allows two attempts to overlap.
    pub fn finish_attempt(&mut self, now: Now, attempt: AttemptId, end: AttemptEnd, budget: Budget) {
        // Saves a pending checkpoint, unless the outcome included a newer one.
        self.close_checkpoint(attempt, None);
        let open = self.close(now, attempt);
        let Some(task) = self.db.get(attempt.task) else { return };
        if budget == Budget::Free
            && open.is_some()
            && let Some(key) = self.start_conditions.refund_start(now, task, attempt.number)
        {
            self.dispatch_due |= self.queue.release(&key);
        }
        let present = task.attempt_count == attempt.number
            && matches!(task.state(), TaskState::Running | TaskState::Cancelling);
        if present && task.reboots() && may_have_rebooted(&end, budget) {
            self.await_reboot(now, attempt, end);
        } else if present {
            let overdue = open.as_ref().is_some_and(|open| open.overdue);
            let retry_after_ms = open.as_ref().and_then(|open| open.retry_after_ms);
            let moved = open.filter(|open| budget == Budget::Counts && self.is_moved(open, &end));
            let (end, budget) = match moved {
                Some(open) => (drained_end(&open.node), Budget::Moved),
                None => (end, budget),
            };
            self.finish_current_attempt(now, attempt, end, budget, overdue, retry_after_ms);
        } else if end.is_success() && task.state() != TaskState::Succeeded && !task.reboots() {
            self.record_late_success(now, attempt, end);
        } else if open.is_some() {
            self.db.change(attempt.task, |task| task.end_attempt(attempt.number, end, now.wall_ms));
        }
    }

    /// Blocks a step whose command may have begun a reboot, even if it is being cancelled. It never runs again, and its run
    /// finishes it.
    fn await_reboot(&mut self, now: Now, attempt: AttemptId, end: AttemptEnd) {
        let run = self.db.get(attempt.task).and_then(|task| self.db.run_of(task)?.run.as_deref());
        let is_abandoned = run.is_some_and(|record| record.skips_cleanup);
        self.db.change(attempt.task, |task| {
            task.end_attempt(attempt.number, end, now.wall_ms);
            match is_abandoned {
                true => task.finish(TaskState::Cancelled, now.wall_ms),
                false => task.transition(Transition::Block),
            }
        });
    }

    fn finish_current_attempt(
        &mut self,
        now: Now,
        attempt: AttemptId,
        end: AttemptEnd,
        budget: Budget,
        overdue: bool,
        retry_after_ms: Option<u64>,
    ) {
        let jitter = self.rng.random::<f64>();
        let next = self.db.change(attempt.task, |task| {
            let before = (task.failed, task.lost);
            let (end, budget, retry_after_ms) = match task.repeat_check(&end, now.wall_ms) {
                Some(pause_ms) => (EndCause::Snoozed.to_end(None), Budget::Snoozed, Some(pause_ms)),
                None => (end, budget, retry_after_ms),
            };
            let known = |attempt: &Attempt| attempt.end.as_ref().is_some_and(AttemptEnd::is_success);
            let next = if task.attempts.iter().any(known) {
                // The success of an earlier attempt was acknowledged while this one ran.
                Next::Final(TaskState::Succeeded)
            } else {
                match (next(task, &end, budget, overdue, jitter), &end) {
                    (Next::Pause(ms), AttemptEnd::Failed { .. }) => Next::Pause(retry_after_ms.unwrap_or(ms)),
                    (Next::Queue, _) if budget == Budget::Free => {
                        retry_after_ms.map_or(Next::Queue, Next::Pause)
                    }
                    (next, _) => next,
                }
            };
            let end = budget.recorded_end(end, (task.failed, task.lost) != before);
            if budget == Budget::Free {
                drop_never_started(task, attempt.number);
            }
            if matches!(next, Next::Final(_)) || !matches!(end, AttemptEnd::Lost { .. }) {
                // The process has survived a whole attempt, or no further attempt follows.
                task.suspicion = None;
            }
            task.end_attempt(attempt.number, end, now.wall_ms);
            let has_begun = !matches!(budget, Budget::Free | Budget::NodeFailed { began: false });
            if has_begun && !matches!(next, Next::Final(_)) {
                pin_setup(task, attempt.number);
            }
            match next {
                Next::Final(state) => {
                    task.finish(state, now.wall_ms);
                    if state == TaskState::Dead && matches!(budget, Budget::NodeFailed { .. }) {
                        task.note = Some(node_faults_note(task).into());
                    }
                    if state == TaskState::Succeeded {
                        return (next, task.take_body());
                    }
                }
                Next::Pause(ms) if budget == Budget::Snoozed => {
                    task.transition(if ms == 0 { Transition::Queue } else { Transition::Delay });
                    task.not_before_ms = Some(now.wall_ms.saturating_add(ms));
                }
                // A declined task retains its age and its position in the queue.
                Next::Pause(_) if budget == Budget::Free => task.transition(Transition::Queue),
                Next::Queue => task.transition(Transition::Queue),
                Next::Pause(ms) => {
                    task.transition(Transition::BackOff);
                    task.not_before_ms = Some(now.wall_ms.saturating_add(ms));
                }
            }
            (next, None)
        });
        let Some((next, body)) = next else { return };
        self.effects.extend(body.map(Effect::DeleteBody));
        match next {
            Next::Final(_) => {}
            Next::Queue => self.enqueue(now, attempt.task),
            Next::Pause(ms) => {
                self.delay_start(attempt.task, now, Duration::from_millis(ms));
                self.set_queue_deadline(now, attempt.task);
            }
        }
    }

    /// Records the success of an attempt that had been abandoned as lost. The task becomes `succeeded` and never runs again,
    /// because the leader is about to acknowledge the report as durable.
    ///
    /// A newer attempt that has been sent may already be running, even if that is not confirmed. It is allowed to finish, because
    /// terminating it halfway could destroy the result. The task then succeeds regardless of that attempt's outcome.
    fn record_late_success(&mut self, now: Now, attempt: AttemptId, end: AttemptEnd) {
        let Some(task) = self.db.get(attempt.task) else { return };
        let newer = attempt_id(task.id(), task.attempt_count);
        let runs = !task.state().is_final()
            && self.attempts.get(newer).is_some_and(|open| open.sent != Sent::Unsent);
        if runs {
            self.db.change(attempt.task, |task| {
                if let Some(kept) = task.attempts.iter_mut().find(|kept| kept.number == attempt.number) {
                    (kept.end, kept.ended_ms) = (Some(end), Some(now.wall_ms));
                }
            });
            return;
        }
        match task.state() {
            TaskState::Queued | TaskState::Retrying | TaskState::Scheduled => self.stop_waiting(task.id()),
            _ => {
                if self.attempts.set_ending(newer) {
                    self.effects.push(Effect::Cancel(newer));
                }
            }
        }
        let body = self.db.change(attempt.task, |task| {
            if let Some(kept) = task.attempts.iter_mut().find(|kept| kept.number == attempt.number) {
                (kept.end, kept.ended_ms) = (Some(end), Some(now.wall_ms));
            }
            task.finish(TaskState::Succeeded, now.wall_ms);
            task.take_body()
        });
        self.effects.extend(body.flatten().map(Effect::DeleteBody));
    }

    /// Removes a finished attempt from memory, and frees its slots, locks and limits.
    fn close(&mut self, now: Now, attempt: AttemptId) -> Option<Open> {
        let open = self.attempts.remove(attempt)?;
        if let Some(at) = open.overdue_at {
            self.waiting.clear_timer(at, Timer::Overdue(attempt));
        }
        self.release_locks(attempt, &open.keys);
        if let Some(task) = self.db.get(attempt.task) {
            let has_quota = self.fleet.ended(&task.spec.kind, task.spread(), &open.node);
            if has_quota {
                self.dispatch_due |= self.queue.release(&kind_key(&task.spec.kind));
            }
        }
        if open.is_suspect {
            self.fleet.suspect_ended(&open.node, attempt.task, now.at);
        }
        self.hook_closed(now, attempt, &open.node);
        let freed = Occupancy { slots: open.slots, decisions: open.is_decision.into() };
        self.fleet.free_slots(attempt, &open.node, open.incarnation, freed, now.at);
        self.dispatch_due = true;
        Some(open)
    }

    /// Suspends assignments to a node for a second, because it has just failed to run a task.
    pub(super) fn hold_unhealthy(&mut self, now: Now, node: &NodeId) {
        self.fleet.hold(node, now.at + HOLD_UNHEALTHY, now.at);
    }

    /// Records an attempt as lost, for the given reason.
    pub(super) fn abandon(&mut self, now: Now, attempt: AttemptId, reason: String) {
        if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent) {
            self.never_started(now, attempt, &reason);
        } else if let Some(verdict) = self.suspects.judge(now, attempt, &self.db, &self.attempts) {
            self.db.change(attempt.task, |task| task.suspicion = Some(Box::new(verdict.suspicion)));
            let is_culprit = verdict.budget == Budget::Counts && verdict.suspicion.is_accused;
            if is_culprit {
                for (id, suspicion) in self.suspects.bystanders(attempt.task, &self.db) {
                    self.db.change(id, |task| task.suspicion = Some(Box::new(suspicion)));
                }
            }
            let reason = reason + if is_culprit { "; this task is the likely cause of a crash" } else { "" };
            self.finish_attempt(now, attempt, AttemptEnd::Lost { reason }, verdict.budget);
        } else {
            self.finish_attempt(now, attempt, AttemptEnd::Lost { reason }, Budget::Counts);
        }
    }
}

/// Returns true unless a command has certainly not started, or has reported a failure.
fn may_have_rebooted(end: &AttemptEnd, budget: Budget) -> bool {
    match (budget, end) {
        (Budget::Free | Budget::NodeFailed { began: false }, _) => false,
        (Budget::NodeFailed { began: true }, _) => true,
        // A shell reports a signal as an exit code above 127.
        (
            _,
            AttemptEnd::Exited { code: 1..=127 } | AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. },
        ) => false,
        _ => true,
    }
}

/// Restricts a step that has a cleanup to the node of an attempt, so that the cleanup undoes all attempts.
fn pin_setup(task: &mut Task, number: u32) {
    let is_setup = task.step_of().is_some_and(|of| of.has_cleanup) && !task.is_for_worker();
    let Some(node) = task.attempt(number).filter(|_| is_setup).map(|it| it.node.clone()) else { return };
    task.spec.labels.insert(NODE_LABEL.to_owned(), node.to_string());
    if let Some(of) = task.spec.rules.as_mut().and_then(|rules| rules.step.as_mut()) {
        of.node = Some(node);
    }
}

/// Returns the outcome to record for an attempt that was stopped because its node was drained.
fn drained_end(node: &NodeId) -> AttemptEnd {
    AttemptEnd::Lost { reason: format!("terminated because node {node} was drained") }
}

/// Explains that a task was abandoned because several nodes in a row could not run it.
fn node_faults_note(task: &Task) -> String {
    let last = task.attempts.last();
    let end = last.and_then(|attempt| Some(format!("on node {}, {}", attempt.node, attempt.end.as_ref()?)));
    let last = text::shorten(&end.unwrap_or_default(), REASON_BYTES_MAX);
    format!("{FAULTS_MAX} consecutive attempts were lost to node faults; last attempt: {last}")
}

/// Decides whether a task finishes, is requeued or backs off after its newest attempt has finished, and updates its counters.
fn next(task: &mut Task, end: &AttemptEnd, budget: Budget, overdue: bool, jitter: f64) -> Next {
    let spec = &task.spec;
    match (task.state(), end) {
        _ if end.is_success() => Next::Final(TaskState::Succeeded),
        (TaskState::Cancelling, _) => Next::Final(TaskState::Cancelled),
        _ if matches!(budget, Budget::Free | Budget::Bystander) => Next::Queue,
        _ if budget == Budget::Snoozed => {
            task.spared = Spared::default();
            Next::Pause(0)
        }
        // An attempt that may have had effects is not repeated against the policy.
        _ if matches!(budget, Budget::Moved | Budget::NodeFailed { began: true })
            && spec.on_lost == LostPolicy::Fail =>
        {
            Next::Final(TaskState::Lost)
        }
        _ if matches!(budget, Budget::NodeFailed { .. }) => retry::after_fault(&mut task.spared, jitter),
        _ if budget == Budget::Moved => {
            let (retries, on_lost) = (spec.retries, spec.on_lost);
            retry::after_stop(&mut task.spared, jitter).unwrap_or_else(|| {
                task.lost += 1;
                retry::after_loss(retries, task.failed, task.lost, on_lost)
            })
        }
        (_, AttemptEnd::Lost { .. }) => {
            (task.spared, task.lost) = (Spared::default(), task.lost + 1);
            // A decision is retried without limit, so one that crashes its worker has to back off.
            if task.suspends_workflow() {
                return retry::after_failure(spec.retries, task.lost, 0, false, jitter);
            }
            retry::after_loss(spec.retries, task.failed, task.lost, spec.on_lost)
        }
        _ if has_polled_too_long(spec, end, overdue) => {
            task.failed += 1;
            Next::Final(TaskState::TimedOut)
        }
        _ if end.exit_code().is_some_and(|code| spec.rules().permanent_exit_codes.contains(&code)) => {
            task.failed += 1;
            Next::Final(TaskState::Failed)
        }
        (_, AttemptEnd::Refused { .. }) => {
            task.failed += 1;
            Next::Final(TaskState::Failed)
        }
        _ => {
            (task.spared, task.failed) = (Spared::default(), task.failed + 1);
            let timed_out = retry::timed_out(end, overdue);
            retry::after_failure(spec.retries, task.failed, task.lost, timed_out, jitter)
        }
    }
}

/// Returns true if a check that was not snoozed has reported "not yet", or was terminated at the deadline.
fn has_polled_too_long(spec: &TaskSpec, end: &AttemptEnd, overdue: bool) -> bool {
    let was_terminated = retry::timed_out(end, overdue) && !matches!(end, AttemptEnd::NoProgress { .. });
    spec.rules().poll.is_some()
        && (poll::is_not_yet(spec, end) || was_terminated && spec.run_timeout_ms.is_none())
}

/// Removes the record of the attempt before `number` if that attempt never started. Of several such attempts in a row, only the
/// last is kept.
fn drop_never_started(task: &mut Task, number: u32) {
    task.attempts.retain(|attempt| {
        attempt.number + 1 != number
            || attempt.end.as_ref().and_then(EndCause::of) != Some(EndCause::NeverStarted)
    });
}
