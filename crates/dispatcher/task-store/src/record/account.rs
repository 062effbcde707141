//! The groups of tasks among which shared limits are divided.

use std::hash::{DefaultHasher, Hash, Hasher};

use proto::task::TaskSpec;
use serde::{Deserialize, Serialize};

use super::{Task, hook_of};

/// The group of tasks to which the use of a shared limit is charged. It is a stored checksum of the group's name, so a collision
/// only merges two shares. The default account has the items whose kind is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Account(u32);

impl Account {
    /// Returns the account of the task's kind. All commands have the same kind, so the tasks of schedules, steps and hooks each
    /// have a separate account.
    pub fn of(task: &Task) -> Self {
        let flags = [
            task.is_for_worker(),
            task.spec.origin.is_some(),
            task.step_of().is_some(),
            hook_of(task).is_some(),
        ];
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(task.spec.kind.as_bytes());
        hasher.update(&flags.map(u8::from));
        Self(hasher.finalize())
    }

    /// Returns the account for a task's space in the log, which is never stored. A held account starts no tasks, so it is narrower
    /// than a kind: one schedule or its backfills, the runs or the steps of one job, the hooks of one source, or one owner's tasks of one kind.
    /// The steps of one owner's workflows of one kind share an account.
    pub fn in_log(spec: &TaskSpec) -> Self {
        let (rules, mut hasher) = (spec.rules(), DefaultHasher::new());
        let job = rules.job.as_ref().or_else(|| rules.step.as_ref()?.job.as_ref());
        let kind = rules.step.as_ref().and_then(|of| of.workflow.as_deref()).unwrap_or(&spec.kind);
        match (&spec.origin, job) {
            (Some(origin), _) => (0_u8, origin.schedule.as_str(), origin.backfill).hash(&mut hasher),
            (None, Some(job)) => (1_u8, job.as_str()).hash(&mut hasher),
            (None, None) => (2_u8, kind, &spec.owner).hash(&mut hasher),
        }
        let hook_source = proto::hook::key(spec).map(|_| rules.keys.as_ref().map(|keys| &keys.fair));
        (rules.step.is_some(), hook_source).hash(&mut hasher);
        Self(hasher.finish() as u32)
    }

    /// Returns the account of any other group.
    pub fn named(name: &str) -> Self {
        Self(crc32fast::hash(name.as_bytes()))
    }
}
