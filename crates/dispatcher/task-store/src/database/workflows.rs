//! Workflows: the index of decisions that keep failing, the removal of superseded ones, and restarts.

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;

use super::Database;
use super::retention::purgeable;
use crate::record::{Restarted, RunRecord, Task};

/// Number of suspending decisions of each kind whose records keep their tracebacks and earlier attempts. One bug can suspend every
/// workflow of a kind, and each retry writes the record again.
const DETAILED_MAX: usize = 64;

/// The decisions that suspend their workflows.
#[derive(Debug, Default)]
pub(super) struct Suspended {
    /// The decisions by kind and order of submission.
    by_kind: BTreeMap<String, BTreeMap<u64, TaskId>>,
    /// Pairs of a workflow and the position of its decision.
    by_run: BTreeSet<(TaskId, u64)>,
}

impl Suspended {
    /// Updates the index for a new or changed task.
    pub(super) fn update(&mut self, task: &Task) {
        if task.suspends_workflow() {
            self.by_kind.entry(task.spec.kind.clone()).or_default().insert(task.order, task.id);
            self.by_run.extend(task.step_of().map(|of| (of.run, task.order)));
        } else {
            self.remove(task);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(of) = task.step_of() {
            self.by_run.remove(&(of.run, task.order));
        }
        if let Some(decisions) = self.by_kind.get_mut(&task.spec.kind)
            && decisions.remove(&task.order).is_some()
            && decisions.is_empty()
        {
            self.by_kind.remove(&task.spec.kind);
        }
    }

    /// Returns true if the task has to be trimmed before it is written.
    pub(super) fn trims(&self, task: &Task) -> bool {
        let decisions = task.suspends_workflow().then(|| self.by_kind.get(&task.spec.kind)).flatten();
        decisions.and_then(|it| it.keys().nth(DETAILED_MAX)).is_some_and(|first| task.order >= *first)
    }
}

impl Database {
    /// Returns each kind that has suspended workflows, with their number and the oldest of their decisions.
    pub fn suspended_workflows(&self) -> impl Iterator<Item = (&str, u64, &Task)> {
        self.suspended.by_kind.iter().filter_map(|(kind, decisions)| {
            Some((kind.as_str(), decisions.len() as u64, self.get(*decisions.values().next()?)?))
        })
    }

    /// Returns true if the workflow with this ID is suspended.
    pub fn is_suspended(&self, run: TaskId) -> bool {
        self.suspended.by_run.range((run, 0)..=(run, u64::MAX)).next().is_some()
    }

    /// Gives a workflow an empty history. Its steps, which must have finished, become subject to retention.
    /// The successor requires `version`, and the version that its `payload` states.
    pub fn restart(&mut self, id: TaskId, payload: &str, version: Option<u32>) {
        let Some(run) = self.get(id) else { return };
        let version = version.max(super::versions::stated_version(payload.as_bytes()));
        let steps: Vec<_> = self.steps_of(run).map(Task::id).collect();
        let (order, at_ms) = (self.next_order(0), self.wall_ms());
        self.change(id, |task| {
            let last = task.run.take().unwrap_or_default();
            let restarted =
                Some(Restarted { count: last.restarts().saturating_add(1), order, at_ms, version });
            let next = RunRecord {
                round: last.round,
                started_ms: last.started_ms,
                restarted,
                ..RunRecord::default()
            };
            task.run = Some(Box::new(next));
        });
        self.finished.release(id);
        for step in steps {
            self.charge(step);
            self.charge_inputs(step);
        }
    }

    /// Deletes a finished decision without retaining its final state. Has no effect until its outcome has been written.
    pub fn discard(&mut self, id: TaskId) {
        if self.get(id).filter(|task| task.is_decision()).and_then(purgeable).is_some()
            && !self.is_unwritten(id)
        {
            self.bury(id);
        }
    }
}
