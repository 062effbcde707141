//! The features that the arguments of a request use.

use super::{ListFilter, Submission};
use crate::level::{self, Feature};
use crate::schedule::ScheduleOrder;
use crate::search::Conditions;

pub(super) fn tasks(tasks: &[Submission]) -> Option<Feature> {
    level::of_tasks(tasks.iter().map(|task| &task.spec))
}

pub(super) fn schedule_order(order: &ScheduleOrder) -> Option<Feature> {
    let ScheduleOrder::Add { spec, .. } = order else { return None };
    level::of_schedule(spec)
}

/// Returns the feature of conditions that an older leader would ignore, and so apply a request to all tasks.
/// `without_steps` and `unacknowledged` need no check: below level 3, they match every task.
pub(super) fn filter(filter: &ListFilter) -> Option<Feature> {
    if filter.history {
        return Some(Feature::Archive);
    }
    (filter.job.is_some() || filter.run.is_some()).then_some(Feature::Jobs)
}

pub(super) fn search(list: &ListFilter, conditions: &Conditions) -> Option<Feature> {
    let is_new = conditions.argument.is_some() || conditions.error.is_some();
    is_new.then_some(Feature::SearchFilters).or_else(|| filter(list))
}
