//! Unique tasks: a submission is merged into the waiting task with its key, and attempts hold an implicit lock on the key.
//!
//! From level 4 on, the ID and the idempotency key of a merged submission become aliases of the task, so a repetition is never
//! merged again.

use std::time::Duration;

use coord::log::BodyRef;
use placement::{Need, Now, extract_requirements};
use proto::TaskId;
use proto::api::{ApiError, Submission, Submitted};
use proto::hint::Hint;
use proto::level::Feature;
use proto::task::{Limit, TaskSpec, TaskState};
use task_store::{Task, Transition, unique_key};

use super::Engine;
use crate::describe::Explanation;
use crate::effect::Effect;

impl Engine {
    /// Checks whether the quota allows merging `spec` into `waiting`. A merge adds no task, so only a larger payload counts.
    ///
    /// # Errors
    /// The quota of payload bytes is used up.
    pub(super) fn check_merge(&self, waiting: &Task, spec: &TaskSpec) -> Result<(), ApiError> {
        let before = waiting.payload_bytes();
        match (spec.payload.len() as u64).saturating_sub(before) {
            growth @ 1.. if is_debounced(spec) => self.check_payload_quota(&spec.kind, growth),
            _ => Ok(()),
        }
    }

    /// Merges a submission into the waiting task `id`, and returns the response to it.
    pub(super) fn merge(
        &mut self,
        now: Now,
        id: TaskId,
        mut submission: Submission,
        body: Option<BodyRef>,
    ) -> Submitted {
        let spec = &mut submission.spec;
        let unused = if is_debounced(spec) { self.debounce(now, id, spec, body) } else { body };
        self.effects.extend(unused.map(Effect::DeleteBody));
        self.note_existing(now, &submission, id);
        if self.has_feature(Feature::Aliases) {
            self.db.add_merged_key(&submission.spec, id, now.wall_ms);
        }
        Submitted::Existing { id, state: self.db.state_of(id).unwrap_or(TaskState::Queued) }
    }

    /// Moves the payload of `spec` into a waiting task and restarts its delay. Returns the body that is no longer needed.
    fn debounce(
        &mut self,
        now: Now,
        id: TaskId,
        spec: &mut TaskSpec,
        body: Option<BodyRef>,
    ) -> Option<BodyRef> {
        let Some(task) = self.db.get(id) else { return body };
        // The user and the capabilities that a command requires are derived from its payload.
        extract_requirements(spec);
        let (old, new) = (Need::of(&task.spec), Need::of(spec));
        let has_new_requirements = (&old.user, &old.capabilities) != (&new.user, &new.capabilities);
        let until_ms = Some(debounced_until_ms(now, task, spec)).filter(|ms| *ms > now.wall_ms);
        // Otherwise the task keeps its position, so that further submissions cannot delay it beyond the maximum.
        let waits_anew = until_ms.is_some() || has_new_requirements || task.state() == TaskState::Scheduled;
        let delay_ms = debounce_ms(spec);
        if waits_anew {
            self.stop_waiting(id);
        }
        if body.is_some() {
            self.db.retain_version(id, spec);
        }
        let replaced = self.db.change(id, |task| {
            task.spec.payload = if body.is_some() { Vec::new() } else { std::mem::take(&mut spec.payload) };
            if has_new_requirements {
                let placement = task.spec.rules.get_or_insert_default().placing.get_or_insert_default();
                (placement.user, placement.abilities) = (new.user, new.capabilities);
            }
            if waits_anew {
                task.transition(if until_ms.is_some() { Transition::Delay } else { Transition::Queue });
                task.not_before_ms = until_ms.or(task.not_before_ms.min(Some(now.wall_ms)));
                // The position in the queue is derived from the stored delay.
                if let Some(keys) = task.spec.rules.as_mut().and_then(|rules| rules.keys.as_mut()) {
                    keys.debounce_ms = keys.debounce_ms.min(delay_ms);
                }
            }
            std::mem::replace(&mut task.body, body)
        });
        if waits_anew {
            self.delay_start(id, now, Duration::from_millis(until_ms.map_or(0, |ms| ms - now.wall_ms)));
        }
        replaced.flatten()
    }

    /// Returns the lock for which the task has to wait, because another task with its unique key has an open attempt.
    pub(super) fn unique_lock(&self, task: &Task) -> Option<Limit> {
        let key = unique_lock_key(task)?;
        let is_held = self.waiting.holders(&key).next().is_some();
        is_held.then_some(Limit { key, max: 1 })
    }

    /// Explains that another task with the same unique key is running. Returns `None` if none is.
    pub(super) fn why_not_unique(&self, task: &Task) -> Option<Explanation> {
        let other = self.waiting.holders(&unique_lock_key(task)?).next()?.task;
        Some(Explanation::new(
            format!("task {other} has the same unique key and is running"),
            Hint::Explain(other),
        ))
    }
}

/// Returns the key of the lock that the task's attempts hold for its unique key, if it has one.
pub(crate) fn unique_lock_key(task: &Task) -> Option<String> {
    unique_key(&task.spec).map(|key| format!("\u{1}unique {key:032x}"))
}

fn is_debounced(spec: &TaskSpec) -> bool {
    debounce_ms(spec).is_some()
}

fn debounce_ms(spec: &TaskSpec) -> Option<u64> {
    spec.rules().keys.as_ref()?.debounce_ms
}

/// Returns the number of bytes by which merging `spec` into `waiting` grows the task's record. `has_body` is true if the new
/// payload is stored separately.
pub(crate) fn record_growth(waiting: &Task, spec: &TaskSpec, has_body: bool) -> u64 {
    let inline = if is_debounced(spec) && !has_body { spec.payload.len() } else { 0 };
    inline.saturating_sub(waiting.spec.payload.len()) as u64
}

/// Returns the start time of a waiting task after another submission, in Unix milliseconds. The stricter of the two maximum delays
/// applies, and a start time that was set with `delay` or `at` is never brought forward.
fn debounced_until_ms(now: Now, task: &Task, spec: &TaskSpec) -> u64 {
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
