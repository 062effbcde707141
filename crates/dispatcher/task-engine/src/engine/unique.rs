//! Unique tasks: a submission is merged into the waiting task with its key.
//!
//! From level 4 on, the ID and the idempotency key of a merged submission become aliases of the task, so a repetition is never
//! merged again.

use std::time::Duration;

use coord::log::BodyRef;
use placement::{Need, Now, extract_requirements};
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::level::Feature;
use proto::task::{TaskSpec, TaskState};
use task_store::Transition;

use super::Engine;
use crate::effect::Effect;
use crate::start_conditions::unique::{debounce_ms, debounced_until_ms, is_debounced};

impl Engine {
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
        let waits_anew = until_ms.is_some()
            || has_new_requirements
            || task.state() == TaskState::Scheduled
            || old.has_references != new.has_references;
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
}
