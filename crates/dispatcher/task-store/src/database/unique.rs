//! The indices of waiting tasks and of workflows by unique key.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::task::{TaskSpec, TaskState};

use super::Database;
use crate::record::{Task, unique_key};

/// A unique key, and whether its task runs on a worker. Nodes and workers accept different payloads, so their tasks never merge.
type Key = (u128, bool);

#[derive(Debug, Default)]
pub(super) struct UniqueTasks {
    /// The tasks into which submissions can be merged, by key and order of submission. A key has several only
    /// after a manual retry, or after an assigned attempt never started.
    waiting: BTreeMap<(Key, u64), TaskId>,
    /// The unfinished workflows, by key and order of submission.
    workflows: BTreeMap<(u128, u64), TaskId>,
}

impl UniqueTasks {
    /// Updates the index after a task was added or has changed its state.
    pub(super) fn update(&mut self, task: &Task) {
        if let Some(key) = workflow_key(&task.spec) {
            if task.state().is_final() {
                self.workflows.remove(&(key, task.order));
            } else {
                self.workflows.insert((key, task.order), task.id);
            }
        }
        let Some(key) = key(&task.spec) else { return };
        // A task that has run may resume from a checkpoint and has consumed retries, so it cannot substitute for a new one. The
        // same applies to a retried workflow and its recorded steps.
        let is_fresh = || task.has_not_run() && !(task.run.is_some() && task.was_retried());
        if matches!(task.state(), TaskState::Scheduled | TaskState::Queued) && is_fresh() {
            self.waiting.insert((key, task.order), task.id);
        } else {
            self.waiting.remove(&(key, task.order));
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(key) = workflow_key(&task.spec) {
            self.workflows.remove(&(key, task.order));
        }
        if let Some(key) = key(&task.spec) {
            self.waiting.remove(&(key, task.order));
        }
    }
}

/// Returns `None` for a task with dependencies, which is never merged: the merged task would ignore either its dependencies or
/// those of the other task. The same applies to a backfill run, which cannot substitute for another tick.
fn key(spec: &TaskSpec) -> Option<Key> {
    let rules = spec.rules();
    let is_backfill = spec.origin.as_deref().is_some_and(|origin| origin.backfill);
    (rules.after.is_empty() && !is_backfill).then(|| Some((unique_key(spec)?, rules.worker))).flatten()
}

fn workflow_key(spec: &TaskSpec) -> Option<u128> {
    spec.rules().workflow.then(|| unique_key(spec))?
}

impl Database {
    /// Returns the unfinished workflows with the unique key of `spec`.
    pub fn open_workflows(&self, spec: &TaskSpec) -> impl Iterator<Item = TaskId> + use<'_> {
        let range = |key| self.unique_tasks.workflows.range((key, 0)..=(key, u64::MAX));
        workflow_key(spec).into_iter().flat_map(range).map(|(_, id)| *id)
    }

    /// Returns the waiting task into which a submission is merged because of its unique key.
    pub fn waiting_duplicate(&self, spec: &TaskSpec) -> Option<&Task> {
        let key = key(spec)?;
        let (_, id) = self.unique_tasks.waiting.range((key, 0)..=(key, u64::MAX)).next_back()?;
        self.get(*id)
    }
}
