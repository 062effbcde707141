//! Keeps the runs of a renamed job or schedule from overlapping with those under its new name.
//!
//! A rename cannot be distinguished from a removal and an addition, and the commands may change with it.
//! Therefore, a job or schedule that limits overlaps is a *successor* of every run that was submitted before
//! it was added, and whose own job or schedule has been removed. Such a run and the runs of its successor
//! wait for each other. Schedules of two different jobs that both exist are unrelated.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use proto::config::Workload;
use proto::hint::Hint;
use proto::job::{Job, JobName};
use proto::schedule::{Overlap, ScheduleName, ScheduleSpec};
use proto::task::{Limit, TaskSpec};
use task_store::{Database, Owner, Schedule, Task};

use super::StartConditions;
use super::locks::{concurrency_key, is_reboot, limited_job, lock_key};
use crate::describe::Explanation;
use crate::job_catalog::{Definition, JobCatalog};

/// The prefix of the entries that mark removed schedules of the cluster configuration. Release 0.3 ignores
/// them, and earlier releases cannot read any entry.
const REMOVED: &str = "removed ";

/// The number of further such entries after which those without unfinished runs are deleted.
const REMOVED_MAX: usize = 256;

impl StartConditions {
    /// Returns the lock for which a task of a schedule has to wait because of a possible rename. This can
    /// examine every schedule, so callers must limit their time or their number of calls.
    pub(super) fn renamed_schedule_lock(
        &self,
        db: &Database,
        jobs: &JobCatalog,
        task: &Task,
    ) -> Option<Limit> {
        let name = &task.spec.origin.as_deref()?.schedule;
        let blocker = |successor: &Schedule| {
            self.removed_lock(db, |run| schedule_succeeds(db, jobs, successor, &Run::new(db, run)))
        };
        match db.schedule(name) {
            Some(schedule) if limits_overlaps(&schedule.spec) => blocker(schedule),
            Some(_) => None,
            None => {
                let run = Run::new(db, task);
                let successors = db.schedules_after(None).filter(|it| schedule_succeeds(db, jobs, it, &run));
                let successors = successors.map(|it| {
                    let class = (it.configured, &it.spec.task.owner, &it.spec.task.rules().job);
                    (it, class, it.created_ms.saturating_add(it.skew_ms))
                });
                successor_lock(successors, blocker, |it| self.held(lock_key(it.name())))
            }
        }
    }

    /// Returns the lock for which a run of a job has to wait because of a possible rename.
    pub(super) fn renamed_job_lock(&self, db: &Database, jobs: &JobCatalog, task: &Task) -> Option<Limit> {
        let name = task.spec.rules().job.as_ref()?;
        // The runs of one job share its concurrency limit instead.
        let blocker = |successor| {
            self.removed_lock(db, |run| {
                run.spec.rules().job.as_ref() != Some(name) && job_succeeds(db, jobs, successor, run)
            })
        };
        if jobs.contains(name) {
            return blocker(name);
        }
        let successors = jobs.names().filter(|it| job_succeeds(db, jobs, it, task));
        let successors = successors.map(|it| (it, (), db.entry(Owner::Jobs, &added_entry(it)).unwrap_or(0)));
        successor_lock(successors, blocker, |it| self.held(concurrency_key(it)))
    }

    /// Returns a lock of a removed job or schedule that a matching task holds.
    fn removed_lock(&self, db: &Database, matches: impl Fn(&Task) -> bool) -> Option<Limit> {
        let is_held = |key: &&String| self.holders(key).filter_map(|it| db.get(it.task)).any(&matches);
        self.removed_keys.iter().find(is_held).map(|key| Limit { key: key.clone(), max: 1 })
    }

    /// Records the locks of a starting task whose job or schedule has been removed.
    pub(super) fn track_removed_keys(&mut self, db: &Database, jobs: &JobCatalog, task: &Task) {
        let spec = &task.spec;
        let schedule = spec.origin.as_ref().map(|it| &it.schedule).filter(|it| db.schedule(it).is_none());
        let job = spec.rules().job.as_ref().filter(|it| !jobs.contains(it));
        self.removed_keys.extend(schedule.map(lock_key).into_iter().chain(job.map(concurrency_key)));
    }

    /// Records the lock of a job or schedule that is being removed, if a task holds it.
    pub(crate) fn track_removal(&mut self, key: String) {
        self.removed_keys.extend(self.held(key).map(|lock| lock.key));
    }

    /// Records a change of a job or schedule, which can end any wait for a possible rename.
    pub(crate) const fn definition_changed(&mut self) {
        self.has_changed_definitions = true;
    }

    /// Returns the held locks of removed jobs and schedules, if a definition has changed since the last call.
    pub(crate) fn take_keys_to_recheck(&mut self) -> Vec<String> {
        let is_due = std::mem::take(&mut self.has_changed_definitions);
        if is_due { self.removed_keys.iter().cloned().collect() } else { Vec::new() }
    }

    /// Describes the effect of a configuration on the unfinished runs of the jobs and schedules that it
    /// omits, one line each.
    pub fn rename_notes(&self, db: &Database, jobs: &JobCatalog, planned: &Workload) -> Vec<String> {
        let earlier = self.removed_keys.iter().flat_map(|key| self.holders(key));
        let earlier: Vec<_> = earlier.filter_map(|it| db.get(it.task)).map(|run| &run.spec).collect();
        let mut notes = Vec::new();

        let names = earlier.iter().filter_map(|spec| spec.rules().job.as_ref()).chain(jobs.names());
        for name in names.filter(|name| !planned.jobs.contains_key(*name)).collect::<BTreeSet<_>>() {
            let unfinished = db.runs_of(name).filter(|run| !run.state().is_final());
            let Some(oldest_ms) = unfinished.map(|run| run.submitted_ms).min() else { continue };
            let successors = planned.jobs.iter().filter(|(name, job)| {
                let is_newer =
                    || db.entry(Owner::Jobs, &added_entry(name)).is_some_and(|ms: u64| oldest_ms <= ms);
                job.concurrency.is_some() && (!jobs.contains(name) || is_newer())
            });
            notes.push(note("job", name.as_str(), successors.map(|(name, _)| name.as_str())));
        }

        let schedules = earlier.iter().filter_map(|spec| Some(&spec.origin.as_ref()?.schedule));
        let schedules = schedules.filter(|name| db.schedule(name).is_none() && was_configured(db, name));
        let schedules =
            schedules.chain(db.schedules_after(None).filter(|it| it.configured).map(Schedule::name));
        let candidates = planned.schedules.iter().filter(|(_, it)| limits_overlaps(&it.spec));
        let candidates = Vec::from_iter(candidates.map(|(name, it)| (name, it, db.schedule(name))));
        for name in schedules.filter(|name| !planned.schedules.contains_key(*name)).collect::<BTreeSet<_>>() {
            if db.schedule(name).and_then(|it| it.backfill.as_ref()).is_some_and(|it| it.next_ms.is_some()) {
                notes.push(format!(
                    "schedule.{name}: the schedule is removed, so its backfill starts no further runs"
                ));
            }
            let mut runs = db.unfinished_runs(name).chain(db.unfinished_backfills(name));
            let Some(oldest) = runs.next() else { continue };
            let run = Run::new(db, oldest);
            let successors = candidates.iter().filter(|(_, it, existing)| {
                existing.is_none_or(|it| it.is_newer_than(oldest.submitted_ms))
                    && !runs_other_job(&it.spec.task, &run, |name| planned.jobs.get(name))
            });
            notes.push(note("schedule", name.as_str(), successors.map(|(name, ..)| name.as_str())));
        }
        notes
    }

    /// Explains a wait for the lock of another job or schedule. Returns `None` if the task does not wait for
    /// such a lock.
    pub(super) fn why_renamed(&self, task: &Task, lock: &Limit) -> Option<Explanation> {
        let own = match limited_job(&lock.key) {
            Some(_) => task.spec.rules().job.as_ref().map(concurrency_key),
            None => task.spec.origin.as_ref().map(|origin| lock_key(&origin.schedule)),
        };
        let other = lock.key.strip_prefix('\u{1}').filter(|_| own.as_ref() != Some(&lock.key))?;
        let holder = self.holders(&lock.key).next()?.task;
        let reason = format!(
            "task {holder} of {other} is running, and must not overlap with this task because of a \
             possible rename"
        );
        Some(Explanation::new(reason, Hint::Explain(holder)))
    }
}

/// Returns a lock that a successor waits for (`awaited`) or holds (`held`). Each successor has a class and
/// the time of its addition. The newest of a class waits for all runs that the others wait for, so `awaited`,
/// which can examine thousands of runs, is called at most twice per class.
fn successor_lock<S: Copy, C: Ord>(
    successors: impl Iterator<Item = (S, C, u64)>,
    awaited: impl Fn(S) -> Option<Limit>,
    held: impl Fn(S) -> Option<Limit>,
) -> Option<Limit> {
    let mut newest = BTreeMap::new();
    for (successor, class, added_ms) in successors {
        // The first successor usually has the result.
        let lock = if newest.contains_key(&class) { None } else { awaited(successor) };
        if let Some(lock) = lock.or_else(|| held(successor)) {
            return Some(lock);
        }
        let (latest_ms, unexamined) = newest.entry(class).or_insert((added_ms, None));
        if added_ms > *latest_ms {
            *latest_ms = added_ms;
            *unexamined = Some(successor);
        }
    }
    newest.into_values().filter_map(|(_, unexamined)| unexamined).find_map(awaited)
}

/// A run that is compared with many schedules, so its definition is decoded at most once.
struct Run<'a> {
    db: &'a Database,
    task: &'a Task,
    definition: OnceCell<Option<Definition>>,
}

impl<'a> Run<'a> {
    const fn new(db: &'a Database, task: &'a Task) -> Self {
        Self { db, task, definition: OnceCell::new() }
    }

    fn has_steps_of(&self, job: &Job) -> bool {
        let own = self.definition.get_or_init(|| Definition::of(self.db, self.task.id()));
        own.as_ref().is_some_and(|own| own.job.steps == job.steps)
    }
}

fn schedule_succeeds(db: &Database, jobs: &JobCatalog, schedule: &Schedule, run: &Run<'_>) -> bool {
    let Some(origin) = &run.task.spec.origin else { return false };
    // A submitter's tasks must not delay the schedules of others.
    let is_related = || {
        schedule.spec.task.owner == run.task.spec.owner
            || schedule.configured && was_configured(db, &origin.schedule)
    };
    limits_overlaps(&schedule.spec)
        && schedule.is_newer_than(run.task.submitted_ms)
        && db.schedule(&origin.schedule).is_none()
        && is_related()
        && !runs_other_job(&schedule.spec.task, run, |name| jobs.get(name))
}

/// Returns true if `spec` and `run` name existing jobs, and the steps of the former differ from both the
/// current and the stored definition of the latter.
fn runs_other_job<'a>(spec: &TaskSpec, run: &Run<'_>, job: impl Fn(&JobName) -> Option<&'a Job>) -> bool {
    let [new, old] = [spec, &run.task.spec].map(|spec| spec.rules().job.as_ref().and_then(&job));
    let Some((new, old)) = new.zip(old) else { return false };
    new.steps != old.steps && !run.has_steps_of(new)
}

/// Returns true if a removed schedule belonged to the cluster configuration.
fn was_configured(db: &Database, name: &ScheduleName) -> bool {
    db.has_entry(Owner::Jobs, &removed_entry(name))
}

fn job_succeeds(db: &Database, jobs: &JobCatalog, name: &JobName, run: &Task) -> bool {
    jobs.get(name).is_some_and(|job| job.concurrency.is_some())
        && run.spec.rules().job.as_ref().is_some_and(|own| !jobs.contains(own))
        && db.entry(Owner::Jobs, &added_entry(name)).is_some_and(|ms: u64| run.submitted_ms <= ms)
}

/// Returns the name of the entry that marks a removed schedule of the cluster configuration.
pub(crate) fn removed_entry(schedule: &ScheduleName) -> String {
    format!("{REMOVED}{schedule}")
}

/// Returns the entries of removed schedules that should be deleted before another one is added.
pub(crate) fn obsolete_entries(db: &Database) -> Vec<String> {
    let marked = || db.entry_suffixes(Owner::Jobs, REMOVED);
    // Entries with unfinished runs remain, so a plain threshold would examine all of them for every removal.
    if !marked().count().is_multiple_of(REMOVED_MAX + 1) {
        return Vec::new();
    }
    let names = marked().filter_map(|it| it.parse::<ScheduleName>().ok());
    names.filter(|it| db.unfinished_run(it).is_none()).map(|it| removed_entry(&it)).collect()
}

/// Returns the name of the entry with the time at which a job was added. Older leaders ignore it, because no
/// job has this name.
pub(crate) fn added_entry(job: &JobName) -> String {
    format!("added {job}")
}

fn limits_overlaps(spec: &ScheduleSpec) -> bool {
    spec.overlap != Overlap::Allow && !is_reboot(spec)
}

fn note<'a>(table: &str, name: &str, successors: impl Iterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 3;
    let successors: Vec<_> = successors.take(NAMES_MAX + 1).collect();
    let mut note = format!("{table}.{name}: the {table} is removed, but its unfinished runs continue");
    if !successors.is_empty() {
        let names = successors[..successors.len().min(NAMES_MAX)].join(", ");
        let more = if successors.len() > NAMES_MAX { " and others" } else { "" };
        note.push_str(&format!("; in case this is a rename, the runs of {names}{more} wait for them"));
    }
    format!("{note}; to cancel them, run taskd task cancel --{table} {name}")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_the_first_and_the_newest_successor_of_a_class_are_compared_with_all_runs() {
        let calls = Cell::new(0);
        let awaited = |added_ms| {
            calls.set(calls.get() + 1);
            (added_ms >= 999).then(|| Limit { key: "old".to_owned(), max: 1 })
        };
        let lock = successor_lock((0..1_000).map(|ms| (ms, ms % 2, ms)), awaited, |_| None);
        assert_eq!((lock.is_some(), calls.get()), (true, 4));
    }
}
