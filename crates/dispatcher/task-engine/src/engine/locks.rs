//! Releases locks, and wakes the tasks and runs that wait for them. [`StartConditions`] has the rules.

use proto::AttemptId;
use proto::level::Feature;
use proto::schedule::ScheduleName;
use proto::task::Limit;
use task_store::{Owner, Task, TaskEvent};

use super::Engine;
use crate::start_conditions::StartConditions;
use crate::start_conditions::locks::{lock_key, run_keys};
use crate::start_conditions::renames::{obsolete_entries, removed_entry};

impl Engine {
    /// Returns the holders of locks, and the rates.
    #[inline]
    pub fn start_conditions(&self) -> &StartConditions {
        &self.start_conditions
    }

    /// Returns the keys of all locks that a run holds while it is active.
    pub fn run_keys(&self, task: &Task) -> Vec<String> {
        run_keys(&self.db, &self.jobs, task)
    }

    /// Returns the first lock or limit that keeps a queued run from starting.
    pub fn run_lock(&self, task: &Task) -> Option<Limit> {
        self.start_conditions.run_lock(&self.db, &self.jobs, &self.fleet, task)
    }

    /// Releases the locks and limits of a finished attempt, so that tasks that wait for these keys can start.
    pub(super) fn release_locks(&mut self, attempt: AttemptId, keys: &[String]) {
        self.start_conditions.release(attempt, keys);
        for key in keys {
            self.recheck_lock(key);
        }
    }

    /// Injects a bug for tests: releases the locks and limits of an attempt that may still run.
    pub fn unlock_early(&mut self, attempt: AttemptId) {
        if let Some(keys) = self.attempts.get(attempt).map(|open| open.keys.clone()) {
            self.release_locks(attempt, &keys);
        }
    }

    /// Makes the tasks and runs that wait for a lock check it again.
    pub(super) fn recheck_lock(&mut self, key: &str) {
        self.dispatch_due |= self.queue.release(key);
        self.db.publish(TaskEvent::LockReleased(key.to_owned()));
    }

    /// Records the removal of a schedule, and stores whether it belonged to the cluster configuration.
    pub(super) fn track_schedule_removal(&mut self, name: &ScheduleName, configured: bool) {
        self.start_conditions.track_removal(lock_key(name));
        let entry = removed_entry(name);
        self.db.remove_entry(Owner::Jobs, &entry);
        if !configured || !self.has_feature(Feature::RemovedSchedules) {
            return;
        }
        for obsolete in obsolete_entries(&self.db) {
            self.db.remove_entry(Owner::Jobs, &obsolete);
        }
        self.db.put_entry(Owner::Jobs, &entry, &true);
    }

    /// Makes the tasks that wait for a job or schedule that is being changed, or for a removed one, check
    /// their locks again. The latter follow in the next dispatch, once for all changes of a turn.
    pub(super) fn recheck_definition(&mut self, key: &str) {
        self.recheck_lock(key);
        self.start_conditions.definition_changed();
    }
}
