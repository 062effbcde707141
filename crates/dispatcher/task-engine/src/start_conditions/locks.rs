//! Locks and limits: those that tasks declare, and the implicit ones of schedules and jobs.
//!
//! Every attempt of a schedule's task holds an implicit lock, regardless of the policy, which can change
//! while the attempt runs. Only tasks of a schedule that limits overlaps wait for that lock. It is derived
//! from the task's origin and is not stored.

use std::collections::BTreeSet;

use placement::Fleet;
use proto::job::JobName;
use proto::schedule::{Overlap, ScheduleName, ScheduleSpec};
use proto::task::{Limit, TaskState};
use proto::{AttemptId, TaskId};
use task_store::{Database, Schedule, Task, unique_key};

use super::StartConditions;
use super::quotas::kind_exhausted;
use super::unique::unique_lock_key;
use crate::job_catalog::{Definition, JobCatalog};

const JOB_KEY_PREFIX: &str = "\u{1}job ";

impl StartConditions {
    /// Makes an attempt hold the locks and limits of its task. Returns their keys.
    pub(crate) fn acquire(&mut self, db: &Database, jobs: &JobCatalog, attempt: AttemptId) -> Vec<String> {
        let Some(task) = db.get(attempt.task) else { return Vec::new() };
        let limits = task.spec.rules().limits.iter().map(|limit| limit.key.clone());
        let keys: Vec<String> = limits.chain(schedule_lock_key(task)).chain(unique_lock_key(task)).collect();
        self.add_holder(attempt, &keys);
        self.track_removed_keys(db, jobs, task);
        keys
    }

    /// Makes an active run hold its locks and limits, as [`run_holder`]. Returns their keys.
    pub(crate) fn acquire_for_run(&mut self, db: &Database, jobs: &JobCatalog, run: TaskId) -> Vec<String> {
        let Some(task) = db.get(run) else { return Vec::new() };
        let keys = run_keys(db, jobs, task);
        self.add_holder(run_holder(run), &keys);
        self.track_removed_keys(db, jobs, task);
        keys
    }

    fn add_holder(&mut self, holder: AttemptId, keys: &[String]) {
        for key in keys {
            self.holders.entry(key.clone()).or_default().insert(holder);
        }
    }

    /// Releases the keys of a finished attempt or run. The caller must check the tasks that wait for them
    /// again.
    pub(crate) fn release(&mut self, holder: AttemptId, keys: &[String]) {
        for key in keys {
            let Some(holders) = self.holders.get_mut(key) else { continue };
            holders.remove(&holder);
            if holders.is_empty() {
                self.holders.remove(key);
                self.removed_keys.remove(key);
            }
        }
    }

    /// Returns the attempts and runs that hold the lock or limit `key`.
    pub fn holders(&self, key: &str) -> impl ExactSizeIterator<Item = AttemptId> {
        static NONE: BTreeSet<AttemptId> = BTreeSet::new();
        self.holders.get(key).unwrap_or(&NONE).iter().copied()
    }

    /// Returns the first exhausted lock or limit, or `None` if all have room.
    pub(crate) fn exhausted<'a>(&self, limits: &'a [Limit]) -> Option<&'a Limit> {
        let full = |limit: &&Limit| self.holders(&limit.key).len() >= limit.max as usize;
        limits.iter().find(full)
    }

    /// Returns the lock with this key if it has a holder.
    pub(super) fn held(&self, key: String) -> Option<Limit> {
        let is_held = self.holders(&key).next().is_some();
        is_held.then_some(Limit { key, max: 1 })
    }

    /// Returns the lock for which the task has to wait, because its schedule forbids overlaps and another run
    /// has an open attempt.
    pub(super) fn overlap_lock(&self, db: &Database, jobs: &JobCatalog, task: &Task) -> Option<Limit> {
        task.spec.origin.as_deref().filter(|_| !is_fresh_trigger(task))?;
        self.own_overlap_lock(db, task).or_else(|| self.renamed_schedule_lock(db, jobs, task))
    }

    /// Like [`overlap_lock`](Self::overlap_lock), but ignores the runs of other schedules.
    pub(super) fn own_overlap_lock(&self, db: &Database, task: &Task) -> Option<Limit> {
        let origin = task.spec.origin.as_deref().filter(|_| self.avoids_overlap(db, task))?;
        self.held(lock_key(&origin.schedule))
    }

    /// Returns true if the task must not start while another run of its own schedule has an open attempt.
    pub(super) fn avoids_overlap(&self, db: &Database, task: &Task) -> bool {
        let Some(origin) = task.spec.origin.as_deref().filter(|_| !is_fresh_trigger(task)) else {
            return false;
        };
        let name = &origin.schedule;
        let backfill_runs = || {
            let key = lock_key(name);
            self.holders(&key).any(|it| db.get(it.task).is_some_and(Task::is_backfill))
        };
        let forbids = |it: &Schedule| match it.spec.overlap {
            Overlap::Allow => false,
            Overlap::Forbid => !is_reboot(&it.spec),
            // A tick does not replace the run of a backfill, so the two wait for each other.
            Overlap::Replace => task.is_backfill() || backfill_runs(),
        };
        db.schedule(name).is_some_and(forbids)
    }

    /// Returns the first lock or limit that keeps a queued run from starting.
    pub(crate) fn run_lock(
        &self,
        db: &Database,
        jobs: &JobCatalog,
        fleet: &Fleet,
        task: &Task,
    ) -> Option<Limit> {
        self.exhausted(&run_limits(db, jobs, task))
            .cloned()
            .or_else(|| self.renamed_job_lock(db, jobs, task))
            .or_else(|| self.overlap_lock(db, jobs, task))
            .or_else(|| self.unique_lock(task))
            // The timeout of a workflow must not begin while none of its decisions can start.
            .or_else(|| {
                kind_exhausted(fleet, &task.spec.kind).filter(|it| it.max == 0 && task.spec.rules().workflow)
            })
    }

    /// Returns the tasks that hold the lock for which a queued task or run waits, or `None` if it waits for
    /// none. For a task, only its declared locks and limits count.
    pub(crate) fn blocking_holders(
        &self,
        db: &Database,
        jobs: &JobCatalog,
        fleet: &Fleet,
        task: &Task,
    ) -> Option<Vec<TaskId>> {
        let holders = |lock: &Limit| self.holders(&lock.key).map(|it| it.task).collect();
        if task.run.is_some() && task.state() == TaskState::Queued {
            self.run_lock(db, jobs, fleet, task).as_ref().map(holders)
        } else {
            self.exhausted(&task.spec.rules().limits).map(holders)
        }
    }
}

/// Returns true if other tasks wait for a lock or limit of this task or of its run, whether declared or
/// implicit.
pub(crate) fn is_locked(db: &Database, jobs: &JobCatalog, task: &Task) -> bool {
    let origin = db.run_of(task).unwrap_or(task).spec.origin.as_deref();
    let schedule = origin.and_then(|origin| db.schedule(&origin.schedule));
    !task.spec.rules().limits.is_empty()
        || unique_key(&db.run_of(task).unwrap_or(task).spec).or(unique_key(&task.spec)).is_some()
        || schedule.is_some_and(|schedule| schedule.spec.overlap != Overlap::Allow)
        || db.run_of(task).is_some_and(|run| run_limits(db, jobs, run).iter().any(|it| it.max < u32::MAX))
}

/// Returns the locks and limits of a whole run. Those of a task on all nodes apply to each node instead.
pub(crate) fn run_limits(db: &Database, jobs: &JobCatalog, task: &Task) -> Vec<Limit> {
    let rules = task.spec.rules();
    let Some(name) = &rules.job else {
        return if rules.workflow { rules.limits.clone() } else { Vec::new() };
    };
    // The limit protects a resource, so the current definition applies. The run's own applies once the job
    // has been removed.
    let max = match jobs.get(name) {
        Some(job) => job.concurrency,
        None => Definition::without_steps(db, task.id()).and_then(|own| own.job.concurrency),
    };
    let limit = Limit { key: concurrency_key(name), max: max.unwrap_or(u32::MAX) };
    let locks = task.run.iter().flat_map(|run| &run.locks).map(|key| Limit { key: key.clone(), max: 1 });
    rules.limits.iter().cloned().chain(locks).chain([limit]).collect()
}

/// Returns the keys of all locks that a run holds while it is active.
pub(crate) fn run_keys(db: &Database, jobs: &JobCatalog, task: &Task) -> Vec<String> {
    let declared = run_limits(db, jobs, task).into_iter().map(|limit| limit.key);
    declared.chain(schedule_lock_key(task)).chain(unique_lock_key(task)).collect()
}

/// Returns the ID under which a run holds its locks. No attempt has the number zero.
pub(crate) const fn run_holder(run: TaskId) -> AttemptId {
    AttemptId { task: run, number: 0 }
}

/// Returns the key of a schedule's implicit lock.
pub fn lock_key(schedule: &ScheduleName) -> String {
    format!("\u{1}schedule {schedule}")
}

/// Returns the key of the lock that the task's attempts hold for its schedule, or `None` if no schedule
/// created the task.
fn schedule_lock_key(task: &Task) -> Option<String> {
    task.spec.origin.as_deref().map(|origin| lock_key(&origin.schedule))
}

/// Returns true if the task was triggered and has neither started nor been retried. Such a task ignores the
/// overlap policy.
fn is_fresh_trigger(task: &Task) -> bool {
    task.regular_origin().is_some_and(|origin| origin.triggered)
        && task.attempt_count == 0
        && !task.was_retried()
}

/// Returns the key under which the runs of a job are counted. It contains a control character, so no lock has
/// it.
pub(crate) fn concurrency_key(job: &JobName) -> String {
    format!("{JOB_KEY_PREFIX}{job}")
}

/// Returns the name of the job whose runs are counted under this key.
pub(super) fn limited_job(key: &str) -> Option<&str> {
    key.strip_prefix(JOB_KEY_PREFIX)
}

/// Returns true for a `@reboot` schedule, whose runs are on different nodes and therefore never wait for each
/// other.
pub(super) fn is_reboot(spec: &ScheduleSpec) -> bool {
    spec.cron.trim().eq_ignore_ascii_case("@reboot")
}
