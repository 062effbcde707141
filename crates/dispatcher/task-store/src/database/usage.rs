//! Waiting tasks and payload bytes by kind. Only kinds with a quota are counted, so that others cost nothing.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::task::TaskState;

use crate::record::Task;

/// The quota usage of a kind, or the contribution of a single task to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Number of tasks that are waiting for any reason.
    pub queued: u64,
    /// Number of payload bytes of all tasks that have not finished.
    pub bytes: u64,
}

/// The quota usage of each kind.
#[derive(Debug, Default)]
pub(super) struct Usage {
    kinds: BTreeMap<String, Used>,
}

impl Usage {
    /// Sets which kinds of tasks have a quota, and counts how much of each quota the tasks use.
    pub(super) fn recount<'a>(
        &mut self,
        kinds: impl Iterator<Item = &'a str>,
        weights: impl Iterator<Item = (&'a str, Used)>,
    ) {
        self.kinds = kinds.map(|kind| (kind.to_owned(), Used::default())).collect_map();
        if self.kinds.is_empty() {
            return;
        }
        for (kind, weight) in weights {
            if let Some(used) = self.kinds.get_mut(kind) {
                (used.queued, used.bytes) = (used.queued + weight.queued, used.bytes + weight.bytes);
            }
        }
    }

    pub(super) fn of(&self, kind: &str) -> Used {
        self.kinds.get(kind).copied().unwrap_or_default()
    }

    /// Returns a task's contribution to the quota usage. Call this before the task is changed.
    pub(super) fn before(&self, task: &Task) -> Used {
        if self.kinds.is_empty() { Used::default() } else { weigh(task) }
    }

    /// Updates the quota usage after a task has changed. `before` is the task's previous contribution.
    pub(super) fn reweigh(&mut self, task: &Task, before: Used) {
        if self.kinds.is_empty() {
            return;
        }
        if let Some(used) = self.kinds.get_mut(&task.spec.kind) {
            let after = weigh(task);
            used.queued = (used.queued + after.queued).saturating_sub(before.queued);
            used.bytes = (used.bytes + after.bytes).saturating_sub(before.bytes);
        }
    }
}

pub(super) fn weigh(task: &Task) -> Used {
    if task.state().is_final() {
        return Used::default();
    }
    let runs = matches!(task.state(), TaskState::Running | TaskState::Cancelling);
    Used { queued: u64::from(!runs), bytes: task.quota_bytes() }
}
