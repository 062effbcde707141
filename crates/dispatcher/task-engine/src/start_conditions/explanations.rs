//! Explains which start condition a task or run waits for.

use attempts::Attempts;
use placement::{Fleet, Now};
use proto::AttemptId;
use proto::hint::Hint;
use task_store::{Database, Task};

use super::StartConditions;
use super::locks::limited_job;
use crate::describe::Explanation;
use crate::job_catalog::JobCatalog;

impl StartConditions {
    /// Explains the lock, limit or rate for which a queued task waits. Returns `None` if there is none.
    pub(crate) fn why_held(
        &self,
        now: Now,
        db: &Database,
        jobs: &JobCatalog,
        attempts: &Attempts,
        task: &Task,
    ) -> Option<Explanation> {
        if let Some(limit) = self.exhausted(&task.spec.rules().limits) {
            return Some(self.why_limited(attempts, &limit.key, limit.max));
        }
        if let Some(reason) = self.why_not_unique(task).or_else(|| self.why_rate_limited(now, task)) {
            return Some(reason);
        }
        let lock = self.overlap_lock(db, jobs, task)?;
        if let Some(reason) = self.why_renamed(task, &lock) {
            return Some(reason);
        }
        let other = self.holders(&lock.key).next()?;
        Some(Explanation::new(
            format!("the task's schedule forbids overlapping runs, and task {} is running", other.task),
            Hint::Explain(other.task),
        ))
    }

    /// Explains the lock or limit for which a queued run waits.
    pub(crate) fn why_run_waits(
        &self,
        db: &Database,
        jobs: &JobCatalog,
        fleet: &Fleet,
        attempts: &Attempts,
        task: &Task,
    ) -> Explanation {
        if let Some(reason) = self.why_not_unique(task) {
            return reason;
        }
        let lock = self.run_lock(db, jobs, fleet, task);
        let Some((lock, holder)) =
            lock.as_ref().and_then(|lock| Some((lock, self.holders(&lock.key).next()?)))
        else {
            return Explanation::without_hint("the run is about to start");
        };
        if let Some(reason) = self.why_renamed(task, lock) {
            return reason;
        }
        let reason = match limited_job(&lock.key) {
            Some(job) => {
                format!(
                    "job {job} has reached its concurrency limit of {}; run {} is in progress",
                    lock.max, holder.task
                )
            }
            _ if self.overlap_lock(db, jobs, task).as_ref() == Some(lock) => {
                format!("the run's schedule forbids overlapping runs, and task {} is running", holder.task)
            }
            _ => return self.why_limited(attempts, &lock.key, lock.max),
        };
        Explanation::new(reason, Hint::Explain(holder.task))
    }

    /// Explains that a lock is held or a limit is reached.
    fn why_limited(&self, attempts: &Attempts, key: &str, max: u32) -> Explanation {
        let mut holders = self.holders(key);
        let count = holders.len();
        let Some(attempt) = holders.next() else {
            return Explanation::without_hint("the task is about to be assigned");
        };
        let by = describe_holder(attempts, attempt);
        let reason = if max == 1 {
            format!("lock {key:?} is held by {by}")
        } else {
            format!("limit {key:?} has been reached: {count} tasks are running (limit {max}), including {by}")
        };
        Explanation::new(reason, Hint::Explain(attempt.task))
    }
}

/// Describes the attempt or run that holds a lock.
fn describe_holder(attempts: &Attempts, holder: AttemptId) -> String {
    match attempts.get(holder) {
        Some(open) if open.is_on_worker => format!("task {} on worker {}", holder.task, open.node),
        Some(open) => format!("task {} on node {}", holder.task, open.node),
        None => format!("run {}", holder.task),
    }
}
