//! The latest runs of jobs and schedules, whether they are retained or purged.
//!
//! Failures are retained longer than successes, so the retained runs alone would misrepresent a job. A purge
//! therefore stores a summary of each run that is still among the latest. Summaries precede tombstones in the
//! log, so a new leader finds the run or its summary. They follow the task records, because they omit the runs
//! that newer ones have displaced. For the same reason, a run with an unwritten change is not purged.
//!
//! **Invariant:** only regular runs are results of a schedule. A repetition of its latest run becomes regular
//! in the change that records its success, so notices, metrics, retention and the archive need no rule for it.
//!
//! The result is the run that finished last, except that a retry displaces neither a run with a later tick nor,
//! if it fails, a repetition. It depends only on two [`Candidates`], and a purge retains the summaries of both.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ordered::OrderByKey as _;
use proto::TaskId;
use proto::job::{JobName, RunSummary};
use proto::schedule::{RecentRun, Run, ScheduleName, TickEnd};
use proto::task::TaskState;
use serde::{Deserialize, Serialize};

use super::Database;
use super::finished::End;
use crate::record::{Charge, Owner, Task};

/// Number of runs that a job lists.
const JOB_RUNS_MAX: usize = 10;

/// Maximum length of the detail in a stored summary, in bytes, so that the summary is smaller than the record that it replaces.
const DETAIL_BYTES_MAX: usize = 80;

/// Number of a schedule's results among which the latest tick is searched. Retries can finish out of order.
const RESULTS_SEARCHED_MAX: usize = 100;

/// The entry of a run that a client has submitted as a repetition, if it has unchanged parameters.
const SAME_PARAMS: &str = "same-params";

/// A run of a job, with its position in the order of submission.
type JobRun = (u64, RunSummary);

/// A finished run of a schedule, in both of the forms that clients receive.
type ScheduleRun = (Run, RecentRun);

/// A purged run of a schedule, as it is stored. Earlier releases read it as a [`ScheduleRun`], so it is a tuple.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Summary(Run, Outcome);

/// The fields of [`RecentRun`], and `retried`, which earlier releases ignore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Outcome {
    state: TaskState,
    at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    took_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    retried: bool,
}

impl Summary {
    fn of(task: &Task) -> Option<Self> {
        let (run, RecentRun { state, at_ms, took_ms }) = schedule_run(task)?;
        let detail = run.detail.as_deref().map(|detail| text::excerpt(detail, DETAIL_BYTES_MAX));
        Some(Self(Run { detail, ..run }, Outcome { state, at_ms, took_ms, retried: task.was_retried() }))
    }

    fn into_run(self) -> ScheduleRun {
        let Self(run, Outcome { state, at_ms, took_ms, .. }) = self;
        (run, RecentRun { state, at_ms, took_ms })
    }
}

#[derive(Debug, Default)]
pub(super) struct LastResults {
    /// The retained, finished tasks of schedules that were not retried, each with its tick.
    finished: BTreeSet<(ScheduleName, End, u64)>,
    /// Those that were retried.
    retried: BTreeSet<(ScheduleName, Retried)>,
    is_stored: bool,
}

/// A finished run that was retried. Of two runs, the greater one takes precedence as the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Retried {
    tick_ms: u64,
    has_succeeded: bool,
    end: End,
}

impl Retried {
    fn of(task: &Task, tick_ms: u64, end: End) -> Self {
        Self { tick_ms, has_succeeded: task.state() == TaskState::Succeeded, end }
    }

    /// Returns true if the run can displace one that was not retried, and has this tick.
    const fn can_displace(&self, tick_ms: u64) -> bool {
        self.tick_ms > tick_ms || self.tick_ms == tick_ms && self.has_succeeded
    }
}

/// The runs of a schedule of which one is its result.
struct Candidates {
    /// The run that finished last without a retry, and its tick.
    plain: Option<(End, u64)>,
    /// The retried run that takes precedence, if it can displace the other one.
    retried: Option<Retried>,
}

impl Candidates {
    fn ids(&self) -> [Option<TaskId>; 2] {
        [self.plain.map(|((_, id), _)| id), self.retried.map(|run| run.end.1)]
    }

    fn result(&self) -> Option<TaskId> {
        let (_, id) = self.plain.map(|(end, _)| end).max(self.retried.map(|run| run.end))?;
        Some(id)
    }
}

impl LastResults {
    /// Updates the index after a task's finish time has changed. `None` is an unfinished or absent task.
    pub(super) fn moved(&mut self, task: &Task, from_ms: Option<u64>, to_ms: Option<u64>) {
        let Some(origin) = task.regular_origin() else { return };
        let (name, tick_ms) = (&origin.schedule, origin.tick_ms);
        if let Some(end) = from_ms.map(|ms| (ms, task.id)) {
            self.finished.remove(&(name.clone(), end, tick_ms));
            // The task's state may already have changed.
            for has_succeeded in [false, true] {
                self.retried.remove(&(name.clone(), Retried { tick_ms, has_succeeded, end }));
            }
        }
        match to_ms.map(|ms| (ms, task.id)) {
            Some(end) if task.was_retried() => {
                _ = self.retried.insert((name.clone(), Retried::of(task, tick_ms, end)))
            }
            Some(end) => _ = self.finished.insert((name.clone(), end, tick_ms)),
            None => {}
        }
    }

    /// Returns a schedule's candidates among its retained runs and the `summaries` of purged ones.
    fn candidates(&self, name: &ScheduleName, summaries: &[Summary]) -> Candidates {
        let last = (u64::MAX, TaskId::from_u128(u128::MAX));
        let plain = self.finished.range(..=(name.clone(), last, u64::MAX)).next_back();
        let mut plain = plain.filter(|(it, ..)| it == name).map(|(_, end, tick_ms)| (*end, *tick_ms));

        let greatest = Retried { tick_ms: u64::MAX, has_succeeded: true, end: last };
        let retried = self.retried.range(..=(name.clone(), greatest)).next_back();
        let mut retried = retried.filter(|(it, ..)| it == name).map(|(_, run)| *run);

        for Summary(run, outcome) in summaries {
            let (tick_ms, end) = (run.tick_ms, (run.ended_ms, run.task));
            if outcome.retried {
                let has_succeeded = run.state == TaskState::Succeeded;
                retried = retried.max(Some(Retried { tick_ms, has_succeeded, end }));
            } else {
                plain = plain.max(Some((end, tick_ms)));
            }
        }
        let retried = retried.filter(|run| plain.is_none_or(|(_, tick_ms)| run.can_displace(tick_ms)));
        Candidates { plain, retried }
    }
}

impl Database {
    /// Sets whether purges store summaries of the latest runs, which requires level 4.
    pub fn store_last_results(&mut self, store: bool) {
        self.last_results.is_stored = store;
    }

    /// Returns the latest runs of a job, including purged ones, newest first.
    pub fn job_results(&self, job: &JobName) -> Vec<RunSummary> {
        self.with_retained_runs(job, self.purged_job_runs(job)).into_iter().map(|(_, run)| run).collect()
    }

    /// Returns the run that is a schedule's result, even if it was purged, and then the other
    /// [`last_runs`](Self::last_runs).
    pub fn schedule_results(&self, name: &ScheduleName) -> impl Iterator<Item = (Run, RecentRun)> {
        let summaries = self.purged_schedule_runs(name);
        let id = self.last_results.candidates(name, &summaries).result();
        let retained = id.and_then(|id| schedule_run(self.get(id)?));
        let mut purged = summaries.into_iter().map(Summary::into_run);
        let latest = retained.or_else(|| purged.find(|(run, _)| Some(run.task) == id));
        latest
            .into_iter()
            .chain(self.last_runs(name).filter(move |it| Some(it.id) != id).filter_map(schedule_run))
    }

    /// Returns the run that has successfully repeated an unsuccessful one.
    pub fn successful_repetition(&self, task: &Task) -> Option<TaskId> {
        if let Some(id) = task.repaired_by() {
            return Some(id);
        }
        // A user may have acknowledged the run before its repair, or retried it since.
        let origin = task.spec.origin.as_deref().filter(|_| task.can_be_retried())?;
        let mut results = self.schedule_results(&origin.schedule).take(RESULTS_SEARCHED_MAX);
        // The runs of `@reboot` on different nodes can share a tick, but are not repetitions.
        let repeats =
            |run: &Run| run.tick_ms == origin.tick_ms && self.get(run.task).is_some_and(Task::is_repetition);
        results.find(|(run, _)| run.state == TaskState::Succeeded && repeats(run)).map(|(run, _)| run.task)
    }

    /// Returns true if the task was retried, and its schedule's result is another, unsuccessful run.
    pub fn is_superseded(&self, task: &Task) -> bool {
        let origin = task.regular_origin().filter(|_| task.was_retried());
        let result = origin.and_then(|origin| self.schedule_results(&origin.schedule).next());
        result.is_some_and(|(run, _)| run.task != task.id && run.state != TaskState::Succeeded)
    }

    /// Returns the state of the task that a schedule's latest tick has created, even if it was purged.
    pub fn last_tick_state(&self, name: &ScheduleName) -> Option<TaskState> {
        let id = self.last_tick_task(name)?;
        let purged =
            || self.purged_schedule_runs(name).iter().find(|it| it.0.task == id).map(|it| it.0.state);
        self.get(id).map(Task::state).or_else(purged)
    }

    /// Records that a run which [repeats](proto::task::Rules::repeats) another has unchanged parameters.
    pub fn note_same_params(&mut self, id: TaskId) {
        self.put_entry(Owner::Task(id), SAME_PARAMS, &());
        self.charge(id);
    }

    /// Returns false if a client has submitted the run with parameters that its schedule has not given it.
    /// Without a schedule, they are compared with those of the run that it repeats.
    pub fn has_schedule_params(&self, run: &Task) -> bool {
        run.spec.rules().repeats.is_none() || self.has_entry(Owner::Task(run.id), SAME_PARAMS)
    }

    /// Makes a successful backfill or repetition a regular run, if it repeats the latest run of its schedule.
    /// Call this after the task has left the indices of unfinished tasks, and before it enters the others.
    pub(super) fn adopt_repetition(&mut self, id: TaskId) {
        let run = self.get(id).filter(|run| self.has_schedule_params(run));
        let Some(origin) = run.and_then(|run| run.spec.origin.as_deref()) else { return };
        let results = self.schedule_results(&origin.schedule).take(RESULTS_SEARCHED_MAX);
        let results =
            results.chain(self.purged_schedule_runs(&origin.schedule).into_iter().map(Summary::into_run));
        if results.map(|(run, _)| run.tick_ms).max() != Some(origin.tick_ms) {
            return;
        }
        let Some(run) = self.tasks.get_mut(id.as_u128()) else { return };
        // Backfills have an account of their own.
        let charge = run.charge;
        self.accounts.set(run, Charge::default());
        run.spec.origin.iter_mut().for_each(|origin| origin.backfill = false);
        self.accounts.set(run, charge);
    }

    /// Deletes the summaries that a failed leader has left for removed jobs and schedules, and orders new tasks after the others.
    pub(super) fn begin_last_results(&mut self) {
        let jobs = self.entry_names(Owner::JobResults).filter(|name| !self.has_entry(Owner::Jobs, name));
        let mut orphans: Vec<_> = jobs.map(|name| (Owner::JobResults, name.to_owned())).collect();
        let exists =
            |name: &str| name.parse::<ScheduleName>().is_ok_and(|name| self.schedule(&name).is_some());
        let schedules = self.entry_names(Owner::ScheduleResults).filter(|name| !exists(name));
        orphans.extend(schedules.map(|name| (Owner::ScheduleResults, name.to_owned())));
        for (owner, name) in orphans {
            self.remove_entry(owner, &name);
        }
        let runs = self.entries::<Vec<JobRun>>(Owner::JobResults).flat_map(|(_, runs)| runs);
        self.order_next = runs.map(|(order, _)| order.saturating_add(1)).fold(self.order_next, u64::max);
    }

    /// Returns true if a purge would summarize a task whose latest change has yet to be written.
    pub(super) fn is_unwritten_result(&self, id: TaskId) -> bool {
        let is_run = |task: &Task| task.regular_origin().is_some() || job_of(task).is_some();
        self.last_results.is_stored && self.is_unwritten(id) && self.get(id).is_some_and(is_run)
    }

    /// Stores the summary of a task that has just been purged, if its job or schedule still shows it.
    pub(super) fn summarize(&mut self, task: &Task) {
        if !self.last_results.is_stored {
            return;
        }
        if let Some(job) = job_of(task)
            && self.has_entry(Owner::Jobs, job.as_str())
        {
            let before = self.purged_job_runs(job);
            let others = before.iter().filter(|(_, run)| run.id != task.id).cloned();
            let mut runs = self.with_retained_runs(job, others.chain([job_run(task)]).collect());
            runs.retain(|(_, run)| self.get(run.id).is_none());
            if runs != before {
                self.put_entry(Owner::JobResults, job.as_str(), &runs);
            }
        }
        if let Some(name) = task.regular_origin().map(|origin| &origin.schedule)
            && self.schedule(name).is_some()
            && let Some(summary) = Summary::of(task)
        {
            let before = self.purged_schedule_runs(name);
            let others = before.iter().filter(|it| it.0.task != task.id).cloned();
            let mut runs: Vec<_> = others.chain([summary]).collect();
            let [plain, retried] = self.last_results.candidates(name, &runs).ids();
            let kept = [plain, retried, self.last_tick_task(name)];
            runs.retain(|it| kept.contains(&Some(it.0.task)));
            if runs != before {
                self.put_entry(Owner::ScheduleResults, name.as_str(), &runs);
            }
        }
    }

    fn with_retained_runs(&self, job: &JobName, mut runs: Vec<JobRun>) -> Vec<JobRun> {
        runs.extend(self.runs_of(job).take(JOB_RUNS_MAX).map(job_run));
        runs.order_by_key(|(order, _)| Reverse(*order));
        runs.truncate(JOB_RUNS_MAX);
        runs
    }

    fn purged_job_runs(&self, job: &JobName) -> Vec<JobRun> {
        let mut runs: Vec<JobRun> = self.entry(Owner::JobResults, job.as_str()).unwrap_or_default();
        // A leader may have failed between writing the summary and the tombstone.
        runs.retain(|(_, run)| self.get(run.id).is_none());
        runs
    }

    fn purged_schedule_runs(&self, name: &ScheduleName) -> Vec<Summary> {
        let mut runs: Vec<Summary> = self.entry(Owner::ScheduleResults, name.as_str()).unwrap_or_default();
        // The task may also have been restored from the archive.
        runs.retain(|it| self.get(it.0.task).is_none());
        runs
    }

    fn last_tick_task(&self, name: &ScheduleName) -> Option<TaskId> {
        match self.schedule(name)?.progress.last?.end {
            TickEnd::Task(id) => Some(id),
            TickEnd::Overlapped(_) | TickEnd::Missed => None,
        }
    }
}

/// Returns the job of which the task is a run.
fn job_of(task: &Task) -> Option<&JobName> {
    task.spec.rules().job.as_ref().filter(|_| task.step_of().is_none())
}

fn job_run(run: &Task) -> JobRun {
    (run.order, run.as_summary())
}

fn schedule_run(task: &Task) -> Option<ScheduleRun> {
    task.as_run().zip(task.as_recent_run())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::encode_value;

    #[test]
    fn summaries_are_readable_across_releases() {
        let state = TaskState::Failed;
        let run = Run {
            task: TaskId::from_u128(1),
            tick_ms: 2,
            triggered: false,
            nominal: None,
            state,
            ended_ms: 7,
            took_ms: Some(4),
            node: None,
            detail: None,
        };
        let released: ScheduleRun = (run.clone(), RecentRun { state, at_ms: 3, took_ms: Some(4) });
        let summary = |retried| Summary(run.clone(), Outcome { state, at_ms: 3, took_ms: Some(4), retried });
        assert_eq!(msgpack::from_slice(&encode_value(&released)).ok(), Some(summary(false)));
        assert_eq!(msgpack::from_slice(&encode_value(&summary(true))).ok(), Some(released));
    }
}
