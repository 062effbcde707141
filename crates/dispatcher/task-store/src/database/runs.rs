//! Indices of runs: the tasks of each run, and the runs of each job.

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use proto::job::JobName;
use proto::task::TaskState;

use super::Database;
use crate::record::Task;

#[derive(Debug, Default)]
pub(super) struct Runs {
    steps: BTreeMap<(TaskId, u64), TaskId>,
    /// Pairs of a run and an unfinished task of one of its steps.
    unfinished: BTreeSet<(TaskId, TaskId)>,
    of_jobs: BTreeMap<(JobName, u64), TaskId>,
    /// The number of tasks in `steps`, by state.
    step_counts: BTreeMap<TaskState, usize>,
}

impl Runs {
    pub(super) fn insert(&mut self, task: &Task) {
        if let Some(step) = task.step_of() {
            self.steps.insert((step.run, task.order), task.id);
            self.count(step.run, task);
        } else if let Some(job) = &task.spec.rules().job {
            self.of_jobs.insert((job.clone(), task.order), task.id);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(step) = task.step_of() {
            self.steps.remove(&(step.run, task.order));
            self.uncount(step.run, task.id, task.state());
        } else if let Some(job) = &task.spec.rules().job {
            self.of_jobs.remove(&(job.clone(), task.order));
        }
    }

    /// Updates the counts after a task has left the state `from`.
    pub(super) fn moved(&mut self, task: &Task, from: TaskState) {
        if let Some(step) = task.step_of() {
            self.uncount(step.run, task.id, from);
            self.count(step.run, task);
        }
    }

    fn count(&mut self, run: TaskId, task: &Task) {
        *self.step_counts.entry(task.state()).or_default() += 1;
        if !task.state().is_final() {
            self.unfinished.insert((run, task.id));
        }
    }

    fn uncount(&mut self, run: TaskId, id: TaskId, state: TaskState) {
        self.unfinished.remove(&(run, id));
        self.step_counts.entry(state).and_modify(|count| *count = count.saturating_sub(1));
    }

    /// Returns the number of tasks of steps in these states, or in any state if there are none.
    pub(super) fn count_steps(&self, states: &BTreeSet<TaskState>) -> usize {
        let counts = self.step_counts.iter().filter(|(state, _)| states.is_empty() || states.contains(state));
        counts.map(|(_, count)| count).sum()
    }

    /// Returns the positions and IDs of the tasks that name this run and precede the position `until`, newest first.
    pub(super) fn steps_before(
        &self,
        run: TaskId,
        until: u64,
    ) -> impl Iterator<Item = (u64, TaskId)> + use<'_> {
        self.steps.range((run, 0)..(run, until)).rev().map(|((_, order), id)| (*order, *id))
    }

    /// Returns the IDs of the tasks that name this run, from the position `from` on.
    pub(super) fn steps_from(&self, run: TaskId, from: u64) -> impl Iterator<Item = TaskId> + use<'_> {
        self.steps.range((run, from)..=(run, u64::MAX)).map(|(_, id)| *id)
    }

    /// Returns the positions and IDs of a job's runs that precede the position `until`, newest first.
    pub(super) fn runs_before(
        &self,
        job: &JobName,
        until: u64,
    ) -> impl Iterator<Item = (u64, TaskId)> + use<'_> {
        self.of_jobs.range((job.clone(), 0)..(job.clone(), until)).rev().map(|((_, order), id)| (*order, *id))
    }
}

impl Database {
    /// Returns the unfinished tasks of a run, in the order of their IDs.
    pub fn unfinished_steps(&self, run: TaskId) -> impl Iterator<Item = TaskId> {
        let all = (run, TaskId::from_u128(0))..=(run, TaskId::from_u128(u128::MAX));
        self.runs.unfinished.range(all).map(|(_, id)| *id)
    }

    /// Returns the tasks that a run has created in all of its rounds since its latest restart, oldest first.
    pub fn steps_of(&self, run: &Task) -> impl Iterator<Item = &Task> + use<'_> {
        self.steps_from(run, 0)
    }

    /// Like [`steps_of`](Self::steps_of), from a position in the order of submission.
    pub fn steps_from(&self, run: &Task, order: u64) -> impl Iterator<Item = &Task> + use<'_> {
        // Older tasks precede a restart, or belong to a purged run that had the same ID.
        self.runs.steps_from(run.id, order.max(run.history_order())).filter_map(|id| self.get(id))
    }

    /// Returns the run that has created a task, if it is retained and has not restarted since.
    pub fn run_of(&self, task: &Task) -> Option<&Task> {
        self.get(task.step_of()?.run).filter(|run| run.history_order() < task.order)
    }

    /// Returns the retained runs of a job, newest first.
    pub fn runs_of(&self, job: &JobName) -> impl Iterator<Item = &Task> + use<'_> {
        self.runs.runs_before(job, u64::MAX).filter_map(|(_, id)| self.get(id))
    }

    /// Returns true if the task has a change that [`take_changes`](Self::take_changes) has not returned yet.
    pub fn is_unwritten(&self, id: TaskId) -> bool {
        self.dirty.contains(&id)
    }
}
