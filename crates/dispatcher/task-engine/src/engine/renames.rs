//! Keeps the runs of a renamed job or schedule from overlapping with those under its new name.
//!
//! A rename cannot be distinguished from a removal and an addition, and the commands may change with it. Therefore, a job or schedule
//! that limits overlaps is a *successor* of every run that was submitted before it was added, and whose own job or schedule has been
//! removed. Such a run and the runs of its successor wait for each other. Schedules of two different jobs that both exist are unrelated.

use std::collections::BTreeSet;

use proto::config::Workload;
use proto::hint::Hint;
use proto::job::{Job, JobName};
use proto::level::Feature;
use proto::schedule::{Overlap, ScheduleName, ScheduleSpec};
use proto::task::{Limit, TaskSpec};
use task_store::{Owner, Schedule, Task};

use super::Engine;
use super::locks::{concurrency_key, is_reboot, limited_job, lock_key};
use crate::describe::Explanation;

/// The prefix of the entries that mark removed schedules of the cluster configuration. Release 0.3 ignores them, and earlier
/// releases cannot read any entry.
const REMOVED: &str = "removed ";

/// The number of such entries beyond which those without unfinished runs are deleted.
const REMOVED_MAX: usize = 256;

impl Engine {
    /// Returns the lock for which a task of a schedule has to wait because of a possible rename.
    pub(super) fn renamed_schedule_lock(&self, task: &Task) -> Option<Limit> {
        let name = &task.spec.origin.as_deref()?.schedule;
        let blocker = |successor: &Schedule| self.removed_lock(|run| self.schedule_succeeds(successor, run));
        match self.db.schedule(name) {
            Some(schedule) => blocker(schedule),
            None => {
                let mut successors =
                    self.db.schedules_after(None).filter(|it| self.schedule_succeeds(it, task));
                successors.find_map(|it| blocker(it).or_else(|| self.held(lock_key(it.name()))))
            }
        }
    }

    /// Returns the lock for which a run of a job has to wait because of a possible rename.
    pub(super) fn renamed_job_lock(&self, task: &Task) -> Option<Limit> {
        let name = task.spec.rules().job.as_ref()?;
        // The runs of one job share its concurrency limit instead.
        let blocker = |successor| {
            self.removed_lock(|run| {
                run.spec.rules().job.as_ref() != Some(name) && self.job_succeeds(successor, run)
            })
        };
        if self.jobs.contains_key(name) {
            return blocker(name);
        }
        let mut successors = self.jobs.keys().filter(|it| self.job_succeeds(it, task));
        successors.find_map(|it| blocker(it).or_else(|| self.held(concurrency_key(it))))
    }

    fn schedule_succeeds(&self, schedule: &Schedule, run: &Task) -> bool {
        let Some(origin) = &run.spec.origin else { return false };
        // A submitter's tasks must not delay the schedules of others.
        let is_related = || {
            schedule.spec.task.owner == run.spec.owner
                || schedule.configured && self.was_configured(&origin.schedule)
        };
        limits_overlaps(&schedule.spec)
            && schedule.is_newer_than(run.submitted_ms)
            && self.db.schedule(&origin.schedule).is_none()
            && is_related()
            && !self.runs_other_job(&schedule.spec.task, run, |name| Some(&self.jobs.get(name)?.0))
    }

    /// Returns true if `spec` and `run` name existing jobs, and the steps of the former differ from both the current and the stored
    /// definition of the latter.
    fn runs_other_job<'a>(
        &self,
        spec: &TaskSpec,
        run: &Task,
        job: impl Fn(&JobName) -> Option<&'a Job>,
    ) -> bool {
        let [new, old] = [spec, &run.spec].map(|spec| spec.rules().job.as_ref().and_then(&job));
        let Some((new, old)) = new.zip(old) else { return false };
        new.steps != old.steps && self.definition(run.id()).is_none_or(|own| own.job.steps != new.steps)
    }

    /// Returns true if a removed schedule belonged to the cluster configuration.
    fn was_configured(&self, name: &ScheduleName) -> bool {
        self.db.has_entry(Owner::Jobs, &format!("{REMOVED}{name}"))
    }

    fn job_succeeds(&self, name: &JobName, run: &Task) -> bool {
        self.jobs.get(name).is_some_and(|(job, _)| job.concurrency.is_some())
            && run.spec.rules().job.as_ref().is_some_and(|own| !self.jobs.contains_key(own))
            && self.db.entry(Owner::Jobs, &added_entry(name)).is_some_and(|ms: u64| run.submitted_ms <= ms)
    }

    /// Returns a lock of a removed job or schedule that a matching task holds.
    fn removed_lock(&self, matches: impl Fn(&Task) -> bool) -> Option<Limit> {
        let is_held =
            |key: &&String| self.waiting.holders(key).filter_map(|it| self.db.get(it.task)).any(&matches);
        self.removed_keys.iter().find(is_held).map(|key| Limit { key: key.clone(), max: 1 })
    }

    /// Records the locks of a starting task whose job or schedule has been removed.
    pub(super) fn track_removed_keys(&mut self, id: proto::TaskId) {
        let Some(spec) = self.db.get(id).map(|task| &task.spec) else { return };
        let schedule =
            spec.origin.as_ref().map(|it| &it.schedule).filter(|it| self.db.schedule(it).is_none());
        let job = spec.rules().job.as_ref().filter(|it| !self.jobs.contains_key(*it));
        self.removed_keys.extend(schedule.map(lock_key).into_iter().chain(job.map(concurrency_key)));
    }

    /// Records the lock of a job or schedule that is being removed, if a task holds it.
    pub(super) fn track_removal(&mut self, key: String) {
        self.removed_keys.extend(self.held(key).map(|lock| lock.key));
    }

    /// Like [`track_removal`](Self::track_removal) for a schedule, and stores whether it belonged to the cluster configuration.
    pub(super) fn track_schedule_removal(&mut self, name: &ScheduleName, configured: bool) {
        self.track_removal(lock_key(name));
        let entry = format!("{REMOVED}{name}");
        self.db.remove_entry(Owner::Jobs, &entry);
        if !configured || !self.has_feature(Feature::RemovedSchedules) {
            return;
        }
        let marked = || self.db.entry_names(Owner::Jobs).filter_map(|it| it.strip_prefix(REMOVED));
        if marked().nth(REMOVED_MAX).is_some() {
            let names = marked().filter_map(|it| it.parse::<ScheduleName>().ok());
            for idle in names.filter(|it| self.db.unfinished_run(it).is_none()).collect::<Vec<_>>() {
                self.db.remove_entry(Owner::Jobs, &format!("{REMOVED}{idle}"));
            }
        }
        self.db.put_entry(Owner::Jobs, &entry, &true);
    }

    /// Makes the tasks that wait for a job or schedule that is being changed, or for a removed one, check their locks again.
    pub(super) fn recheck_definition(&mut self, key: &str) {
        self.recheck_lock(key);
        self.removed_keys.clone().iter().for_each(|key| self.recheck_lock(key));
    }

    /// Describes the effect of a configuration on the unfinished runs of the jobs and schedules that it omits, one line each.
    pub fn rename_notes(&self, planned: &Workload) -> Vec<String> {
        let earlier = self.removed_keys.iter().flat_map(|key| self.waiting.holders(key));
        let earlier: Vec<_> = earlier.filter_map(|it| self.db.get(it.task)).map(|run| &run.spec).collect();
        let mut notes = Vec::new();

        let jobs = earlier.iter().filter_map(|spec| spec.rules().job.as_ref()).chain(self.jobs.keys());
        for name in jobs.filter(|name| !planned.jobs.contains_key(*name)).collect::<BTreeSet<_>>() {
            let unfinished = self.db.runs_of(name).filter(|run| !run.state().is_final());
            let Some(oldest_ms) = unfinished.map(|run| run.submitted_ms).min() else { continue };
            let successors = planned.jobs.iter().filter(|(name, job)| {
                let is_newer =
                    || self.db.entry(Owner::Jobs, &added_entry(name)).is_some_and(|ms: u64| oldest_ms <= ms);
                job.concurrency.is_some() && (!self.jobs.contains_key(*name) || is_newer())
            });
            notes.push(note("job", name.as_str(), successors.map(|(name, _)| name.as_str()).collect()));
        }

        let schedules = earlier.iter().filter_map(|spec| Some(&spec.origin.as_ref()?.schedule));
        let schedules =
            schedules.filter(|name| self.db.schedule(name).is_none() && self.was_configured(name));
        let schedules =
            schedules.chain(self.db.schedules_after(None).filter(|it| it.configured).map(Schedule::name));
        for name in schedules.filter(|name| !planned.schedules.contains_key(*name)).collect::<BTreeSet<_>>() {
            if self
                .db
                .schedule(name)
                .and_then(|it| it.backfill.as_ref())
                .is_some_and(|it| it.next_ms.is_some())
            {
                notes.push(format!(
                    "schedule.{name}: the schedule is removed, so its backfill starts no further runs"
                ));
            }
            let mut runs = self.db.unfinished_runs(name).chain(self.db.unfinished_backfills(name));
            let Some(oldest) = runs.next() else { continue };
            let successors = planned.schedules.iter().filter(|(name, it)| {
                limits_overlaps(&it.spec)
                    && self.db.schedule(name).is_none_or(|it| it.is_newer_than(oldest.submitted_ms))
                    && !self.runs_other_job(&it.spec.task, oldest, |name| planned.jobs.get(name))
            });
            notes.push(note("schedule", name.as_str(), successors.map(|(name, _)| name.as_str()).collect()));
        }
        notes
    }

    /// Explains a wait for the lock of another job or schedule. Returns `None` if the task does not wait for such a lock.
    pub(super) fn why_renamed(&self, task: &Task, lock: &Limit) -> Option<Explanation> {
        let own = match limited_job(&lock.key) {
            Some(_) => task.spec.rules().job.as_ref().map(concurrency_key),
            None => task.spec.origin.as_ref().map(|origin| lock_key(&origin.schedule)),
        };
        let other = lock.key.strip_prefix('\u{1}').filter(|_| own.as_ref() != Some(&lock.key))?;
        let holder = self.waiting.holders(&lock.key).next()?.task;
        let reason = format!(
            "task {holder} of {other} is running, and must not overlap with this task because of a possible rename"
        );
        Some(Explanation::new(reason, Hint::Explain(holder)))
    }
}

/// Returns the name of the entry with the time at which a job was added. Older leaders ignore it, because no job has this name.
pub(super) fn added_entry(job: &JobName) -> String {
    format!("added {job}")
}

fn limits_overlaps(spec: &ScheduleSpec) -> bool {
    spec.overlap != Overlap::Allow && !is_reboot(spec)
}

fn note(table: &str, name: &str, successors: Vec<&str>) -> String {
    const NAMES_MAX: usize = 3;
    let mut note = format!("{table}.{name}: the {table} is removed, but its unfinished runs continue");
    if !successors.is_empty() {
        let names = successors[..successors.len().min(NAMES_MAX)].join(", ");
        let more = if successors.len() > NAMES_MAX { " and others" } else { "" };
        note.push_str(&format!("; in case this is a rename, the runs of {names}{more} wait for them"));
    }
    format!("{note}; to cancel them, run taskd task cancel --{table} {name}")
}
