//! The conditions of a [`ListFilter`], which the task log and the archive apply alike.

use crate::api::ListFilter;
use crate::task::{Attempt, TaskSpec};

/// The properties of a task that a filter examines, apart from those by which tasks are indexed: the state and the finish time.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The task's specification.
    pub spec: &'a TaskSpec,
    /// The retained attempts.
    pub attempts: &'a [Attempt],
    /// The time at which the task was accepted, in Unix milliseconds.
    pub submitted_ms: u64,
    /// Whether the task's failure is acknowledged.
    pub is_acknowledged: bool,
}

impl Subject<'_> {
    /// Returns `true` if the task meets all conditions of `filter` other than those on its state and finish time.
    pub fn matches(self, filter: &ListFilter) -> bool {
        let (spec, rules) = (self.spec, self.spec.rules());
        let name = spec.name.as_deref().unwrap_or_default();
        let schedule = spec.origin.as_ref().map(|origin| &origin.schedule);
        filter.kind.as_ref().is_none_or(|kind| spec.kind == *kind)
            && filter.name.as_deref().is_none_or(|part| name.contains(part))
            && filter.name_prefix.as_deref().is_none_or(|prefix| name.starts_with(prefix))
            && filter.node.as_ref().is_none_or(|node| self.attempts.iter().any(|it| it.node == *node))
            && filter.labels.iter().all(|(key, value)| spec.labels.get(key) == Some(value))
            && filter.schedule.as_ref().is_none_or(|name| schedule == Some(name))
            && filter.job.as_ref().is_none_or(|job| rules.job.as_ref() == Some(job))
            && filter.run.is_none_or(|run| rules.step.as_ref().is_some_and(|step| step.run == run))
            && !(filter.without_steps && rules.step.is_some())
            && !(filter.unacknowledged && self.is_acknowledged)
            && filter.since_ms.is_none_or(|since| self.submitted_ms >= since)
            && filter.until_ms.is_none_or(|until| self.submitted_ms < until)
    }
}
