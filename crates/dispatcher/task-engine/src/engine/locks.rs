//! Locks and limits: those that tasks declare, and the implicit ones of schedules and jobs.
//!
//! Every attempt of a schedule's task holds an implicit lock, regardless of the policy, which can change while the attempt runs.
//! Only tasks of a schedule that limits overlaps wait for that lock. It is derived from the task's origin and is not stored.

use proto::AttemptId;
use proto::job::JobName;
use proto::schedule::{Overlap, ScheduleName, ScheduleSpec};
use proto::task::Limit;
use task_store::{Schedule, Task, TaskEvent, unique_key};

use super::Engine;
use super::unique::unique_lock_key;

const JOB_KEY_PREFIX: &str = "\u{1}job ";

impl Engine {
    /// Returns the lock for which the task has to wait, because its schedule forbids overlaps and another run has an open attempt.
    pub(super) fn overlap_lock(&self, task: &Task) -> Option<Limit> {
        let name = &task.spec.origin.as_deref().filter(|_| !is_fresh_trigger(task))?.schedule;
        let backfill_runs = || {
            let key = lock_key(name);
            self.waiting.holders(&key).any(|it| self.db.get(it.task).is_some_and(Task::is_backfill))
        };
        let forbids = |it: &&Schedule| match it.spec.overlap {
            Overlap::Allow => false,
            Overlap::Forbid => !is_reboot(&it.spec),
            // A tick does not replace the run of a backfill, so the two wait for each other.
            Overlap::Replace => task.is_backfill() || backfill_runs(),
        };
        let own = self.db.schedule(name).filter(forbids).and_then(|_| self.held(lock_key(name)));
        own.or_else(|| self.renamed_schedule_lock(task))
    }

    /// Returns the lock with this key if it has a holder.
    pub(super) fn held(&self, key: String) -> Option<Limit> {
        let is_held = self.waiting.holders(&key).next().is_some();
        is_held.then_some(Limit { key, max: 1 })
    }

    /// Returns true if other tasks wait for a lock or limit of this task or of its run, whether declared or implicit.
    pub(super) fn is_locked(&self, task: &Task) -> bool {
        let schedule = self.origin_of(task).and_then(|origin| self.db.schedule(&origin.schedule));
        !task.spec.rules().limits.is_empty()
            || unique_key(&self.db.run_of(task).unwrap_or(task).spec).or(unique_key(&task.spec)).is_some()
            || schedule.is_some_and(|schedule| schedule.spec.overlap != Overlap::Allow)
            || self.db.run_of(task).is_some_and(|run| self.run_limits(run).iter().any(|it| it.max < u32::MAX))
    }

    /// Returns the first exhausted lock or limit, or `None` if all have room.
    pub(super) fn exhausted<'a>(&self, limits: &'a [Limit]) -> Option<&'a Limit> {
        let full = |limit: &&Limit| self.waiting.holders(&limit.key).len() >= limit.max as usize;
        limits.iter().find(full)
    }

    /// Makes an attempt hold the locks and limits of its task. Returns their keys.
    pub(super) fn acquire_locks(&mut self, attempt: AttemptId) -> Vec<String> {
        let Some(task) = self.db.get(attempt.task) else { return Vec::new() };
        let limits = task.spec.rules().limits.iter().map(|limit| limit.key.clone());
        let keys: Vec<String> = limits.chain(schedule_lock_key(task)).chain(unique_lock_key(task)).collect();
        for key in &keys {
            self.waiting.hold(key, attempt);
        }
        self.track_removed_keys(attempt.task);
        keys
    }

    /// Releases the locks and limits of a finished attempt, so that tasks that wait for these keys can start.
    pub(super) fn release_locks(&mut self, attempt: AttemptId, keys: &[String]) {
        for key in keys {
            self.waiting.release(key, attempt);
            if self.removed_keys.contains(key) && self.waiting.holders(key).len() == 0 {
                self.removed_keys.remove(key);
            }
            self.recheck_lock(key);
        }
    }

    /// Injects a bug for tests: releases the locks and limits of an attempt that may still run.
    pub fn unlock_early(&mut self, attempt: AttemptId) {
        if let Some(keys) = self.attempts.get(attempt).map(|open| open.keys.clone()) {
            self.release_locks(attempt, &keys);
        }
    }

    /// Returns the locks and limits of a whole run. Those of a task on all nodes apply to each node instead.
    pub(super) fn run_limits(&self, task: &Task) -> Vec<Limit> {
        let rules = task.spec.rules();
        let Some(name) = &rules.job else {
            return if rules.workflow { rules.limits.clone() } else { Vec::new() };
        };
        // The limit protects a resource, so the current definition applies. The run's own applies once the job has been removed.
        let max = match self.jobs.get(name) {
            Some((job, _)) => job.concurrency,
            None => self.definition(task.id()).and_then(|own| own.job.concurrency),
        };
        let limit = Limit { key: concurrency_key(name), max: max.unwrap_or(u32::MAX) };
        let locks = task.run.iter().flat_map(|run| &run.locks).map(|key| Limit { key: key.clone(), max: 1 });
        rules.limits.iter().cloned().chain(locks).chain([limit]).collect()
    }

    /// Returns the keys of all locks that a run holds while it is active.
    pub fn run_keys(&self, task: &Task) -> Vec<String> {
        let declared = self.run_limits(task).into_iter().map(|limit| limit.key);
        declared.chain(schedule_lock_key(task)).chain(unique_lock_key(task)).collect()
    }

    /// Returns the first lock or limit that keeps a queued run from starting.
    pub fn run_lock(&self, task: &Task) -> Option<Limit> {
        self.exhausted(&self.run_limits(task))
            .cloned()
            .or_else(|| self.renamed_job_lock(task))
            .or_else(|| self.overlap_lock(task))
            .or_else(|| self.unique_lock(task))
            // The timeout of a workflow must not begin while none of its decisions can start.
            .or_else(|| {
                self.kind_exhausted(&task.spec.kind).filter(|it| it.max == 0 && task.spec.rules().workflow)
            })
    }

    /// Makes the tasks and runs that wait for a lock check it again.
    pub(super) fn recheck_lock(&mut self, key: &str) {
        self.dispatch_due |= self.queue.release(key);
        self.db.publish(TaskEvent::LockReleased(key.to_owned()));
    }
}

/// Returns the key of a schedule's implicit lock.
pub fn lock_key(schedule: &ScheduleName) -> String {
    format!("\u{1}schedule {schedule}")
}

/// Returns the key of the lock that the task's attempts hold for its schedule, or `None` if no schedule created the task.
fn schedule_lock_key(task: &Task) -> Option<String> {
    task.spec.origin.as_deref().map(|origin| lock_key(&origin.schedule))
}

/// Returns true if the task was triggered and has neither started nor been retried. Such a task ignores the overlap policy.
fn is_fresh_trigger(task: &Task) -> bool {
    task.regular_origin().is_some_and(|origin| origin.triggered)
        && task.attempt_count == 0
        && !task.was_retried()
}

/// Returns the key under which the runs of a job are counted. It contains a control character, so no lock has it.
pub(super) fn concurrency_key(job: &JobName) -> String {
    format!("{JOB_KEY_PREFIX}{job}")
}

/// Returns the name of the job whose runs are counted under this key.
pub(super) fn limited_job(key: &str) -> Option<&str> {
    key.strip_prefix(JOB_KEY_PREFIX)
}

/// Returns true for a `@reboot` schedule, whose runs are on different nodes and therefore never wait for each other.
pub(super) fn is_reboot(spec: &ScheduleSpec) -> bool {
    spec.cron.trim().eq_ignore_ascii_case("@reboot")
}
