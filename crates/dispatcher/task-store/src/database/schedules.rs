//! Schedules in the database.

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use proto::job::JobName;
use proto::schedule::ScheduleName;

use super::Database;
use crate::record::{self, Owner, Schedule, Task, schedule_key};

/// Unfinished tasks of each schedule, whether a tick, a trigger or a retry queued them, in the order of submission. Those of
/// backfills are kept apart.
#[derive(Debug, Default)]
pub(super) struct UnfinishedRuns(BTreeMap<(ScheduleName, bool, u64), TaskId>);

impl UnfinishedRuns {
    /// Adds or removes a task, according to its state.
    pub(super) fn update(&mut self, task: &Task) {
        if task.state().is_final() {
            self.remove(task);
        } else if let Some(origin) = &task.spec.origin {
            self.0.insert((origin.schedule.clone(), origin.backfill, task.order), task.id);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(origin) = &task.spec.origin {
            self.0.remove(&(origin.schedule.clone(), origin.backfill, task.order));
        }
    }
}

/// The time zone and the key of each schedule that runs a job, by job. With this index, a manual run finds
/// its zone without a scan of all schedules.
#[derive(Debug, Default)]
pub(super) struct JobZones(BTreeMap<JobName, BTreeSet<(String, u128)>>);

impl JobZones {
    pub(super) fn insert(&mut self, key: u128, schedule: &Schedule) {
        if let Some(job) = &schedule.spec.task.rules().job {
            self.0.entry(job.clone()).or_default().insert((schedule.spec.zone.clone(), key));
        }
    }

    pub(super) fn remove(&mut self, key: u128, schedule: &Schedule) {
        let Some(job) = &schedule.spec.task.rules().job else { return };
        let Some(zones) = self.0.get_mut(job) else { return };
        zones.remove(&(schedule.spec.zone.clone(), key));
        if zones.is_empty() {
            self.0.remove(job);
        }
    }
}

impl Database {
    /// Returns the schedule with this name.
    pub fn schedule(&self, name: &ScheduleName) -> Option<&Schedule> {
        self.schedule_names.get(name).and_then(|key| self.schedules.get(key))
    }

    /// Returns the time zone of the schedules that run a job, or `None` if there are none or they differ.
    pub fn zone_of_job(&self, job: &JobName) -> Option<&str> {
        let zones = self.job_zones.0.get(job)?;
        let ((first, _), (last, _)) = zones.first().zip(zones.last())?;
        (first == last).then_some(first)
    }

    /// Returns the schedule whose record has this key.
    pub fn schedule_at(&self, key: u128) -> Option<&Schedule> {
        self.schedules.get(&key)
    }

    /// Returns the keys of all schedules' records.
    pub fn schedule_keys(&self) -> Vec<u128> {
        self.schedules.keys().copied().collect()
    }

    /// Returns the number of schedules.
    pub fn schedules_len(&self) -> usize {
        self.schedules.len()
    }

    /// Returns true if the schedule has changed since the last [`take_changes`](Self::take_changes).
    pub fn is_schedule_unwritten(&self, key: u128) -> bool {
        self.schedules_dirty.contains(&key)
    }

    /// Returns the oldest unfinished task of a schedule.
    pub fn unfinished_run(&self, schedule: &ScheduleName) -> Option<TaskId> {
        self.unfinished_runs(schedule).next().map(Task::id)
    }

    /// Returns the unfinished tasks of a schedule, oldest first.
    pub fn unfinished_runs(&self, schedule: &ScheduleName) -> impl DoubleEndedIterator<Item = &Task> {
        self.unfinished_of(schedule, false)
    }

    /// Returns the unfinished tasks that make up or repeat past ticks of a schedule, oldest first.
    pub fn unfinished_backfills(&self, schedule: &ScheduleName) -> impl Iterator<Item = &Task> {
        self.unfinished_of(schedule, true)
    }

    fn unfinished_of(
        &self,
        schedule: &ScheduleName,
        is_backfill: bool,
    ) -> impl DoubleEndedIterator<Item = &Task> {
        let key = |order| (schedule.clone(), is_backfill, order);
        let runs = self.unfinished_runs.0.range(key(0)..=key(u64::MAX));
        runs.filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the finished tasks of a schedule that are kept, newest first.
    pub fn last_runs(&self, schedule: &ScheduleName) -> impl Iterator<Item = &Task> {
        self.finished.runs_of(schedule).rev().filter_map(|id| self.get(id))
    }

    /// Returns the schedules whose names come after `after`, in the order of their names. Without `after`, returns all schedules.
    pub fn schedules_after(&self, after: Option<&ScheduleName>) -> impl Iterator<Item = &Schedule> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let keys = self.schedule_names.range::<ScheduleName, _>((from, Unbounded));
        keys.filter_map(|(_, key)| self.schedules.get(key))
    }

    /// Returns the key of the schedule that created `task` and the tick's time, if the schedule's record does not show that tick
    /// as handled. This happens if an earlier leader failed after writing the task and before writing the schedule.
    pub fn undecided_tick(&self, task: &Task) -> Option<(u128, u64)> {
        let origin = task.regular_origin().filter(|origin| !origin.triggered)?;
        let schedule = self.schedule(&origin.schedule)?;
        let undecided = origin.tick_ms > schedule.progress.until_ms;
        let its_own = || record::tick_task(schedule.id, origin.tick_ms) == task.id;
        (undecided && its_own()).then(|| (schedule.key(), origin.tick_ms))
    }

    /// Adds a new schedule, to be written to the log.
    pub fn insert_schedule(&mut self, mut schedule: Schedule) {
        let key = schedule_key(&schedule.name);
        schedule.revision = schedule.revision.max(self.revision_first);
        self.schedule_names.insert(schedule.name.clone(), key);
        self.job_zones.insert(key, &schedule);
        self.schedules.insert(key, schedule);
        self.schedules_dirty.insert(key);
    }

    /// Changes a schedule, to be written to the log. Does nothing if the schedule does not exist.
    pub fn change_schedule(&mut self, key: u128, change: impl FnOnce(&mut Schedule)) {
        if let Some(schedule) = self.schedules.get_mut(&key) {
            let counts = schedule.progress.counts;
            self.job_zones.remove(key, schedule);
            change(schedule);
            self.job_zones.insert(key, schedule);
            self.tally.count_skipped(schedule, counts);
            schedule.revision += 1;
            self.schedules_dirty.insert(key);
        }
    }

    /// Removes a schedule, to be deleted from the log. Its tasks remain.
    pub fn remove_schedule(&mut self, key: u128) {
        let Some(schedule) = self.schedules.remove(&key) else { return };
        self.schedule_names.remove(&schedule.name);
        self.job_zones.remove(key, &schedule);
        self.remove_entry(Owner::ScheduleResults, schedule.name.as_str());
        self.finished.schedule_removed(&schedule.name);
        self.schedules_dirty.remove(&key);
        self.schedules_buried.push((key, schedule.revision + 1));
        self.revision_first = self.revision_first.max(schedule.revision + 2);
    }
}
