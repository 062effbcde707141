//! Unique keys: the implicit lock that attempts hold on them, and the rules for merging a submission into the
//! waiting task with its key.

use placement::Now;
use proto::api::ApiError;
use proto::hint::Hint;
use proto::task::{Limit, TaskSpec, TaskState};
use task_store::{Database, Task, quota_bytes, unique_key};

use super::StartConditions;
use super::quotas::check_payload_quota;
use crate::describe::Explanation;

impl StartConditions {
    /// Returns the lock for which the task has to wait, because another task with its unique key has an open
    /// attempt.
    pub(super) fn unique_lock(&self, task: &Task) -> Option<Limit> {
        self.held(unique_lock_key(task)?)
    }

    /// Explains that another task with the same unique key is running. Returns `None` if none is.
    pub(super) fn why_not_unique(&self, task: &Task) -> Option<Explanation> {
        let other = self.holders(&unique_lock_key(task)?).next()?.task;
        Some(Explanation::new(
            format!("task {other} has the same unique key and is running"),
            Hint::Explain(other),
        ))
    }
}

/// Checks whether the quota allows merging `spec` into `waiting`. A merge adds no task, so only a larger
/// payload counts.
///
/// # Errors
/// The quota of payload bytes is used up.
pub(crate) fn check_merge(db: &Database, waiting: &Task, spec: &TaskSpec) -> Result<(), ApiError> {
    let before = waiting.quota_bytes();
    match quota_bytes(spec).saturating_sub(before) {
        growth @ 1.. if is_debounced(spec) => check_payload_quota(db, &spec.kind, growth),
        _ => Ok(()),
    }
}

/// Returns the key of the lock that the task's attempts hold for its unique key, if it has one.
pub(super) fn unique_lock_key(task: &Task) -> Option<String> {
    unique_key(&task.spec).map(|key| format!("\u{1}unique {key:032x}"))
}

pub(crate) fn is_debounced(spec: &TaskSpec) -> bool {
    debounce_ms(spec).is_some()
}

pub(crate) fn debounce_ms(spec: &TaskSpec) -> Option<u64> {
    spec.rules().keys.as_ref()?.debounce_ms
}

/// Returns the number of bytes by which merging `spec` into `waiting` grows the task's record. `has_body` is
/// true if the new payload is stored separately.
pub(crate) fn record_growth(waiting: &Task, spec: &TaskSpec, has_body: bool) -> u64 {
    let inline = if is_debounced(spec) && !has_body { spec.payload.len() } else { 0 };
    inline.saturating_sub(waiting.spec.payload.len()) as u64
}

/// Returns the start time of a waiting task after another submission, in Unix milliseconds. The stricter of
/// the two maximum delays applies, and a start time that was set with `delay` or `at` is never brought
/// forward.
pub(crate) fn debounced_until_ms(now: Now, task: &Task, spec: &TaskSpec) -> u64 {
    let [stored, submitted] = [&task.spec, spec].map(|spec| spec.rules().keys.as_deref());
    let delay_ms = submitted.and_then(|keys| keys.debounce_ms).unwrap_or(0);
    let max_ms = [stored, submitted].into_iter().filter_map(|keys| keys?.debounce_max_ms).min();
    let latest_ms = max_ms.map_or(u64::MAX, |max| task.submitted_ms.saturating_add(max));
    let advance_ms = debounce_ms(&task.spec).unwrap_or(0).saturating_sub(delay_ms);
    let own_ms = task
        .start_ms()
        .filter(|_| task.state() == TaskState::Scheduled)
        .map(|ms| ms.saturating_sub(advance_ms));
    now.wall_ms.saturating_add(delay_ms).min(latest_ms).max(own_ms.unwrap_or(0))
}
