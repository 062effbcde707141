//! The groups of tasks among which shared limits are divided.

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

    /// Returns the account of any other group.
    pub fn named(name: &str) -> Self {
        Self(crc32fast::hash(name.as_bytes()))
    }
}
