//! Log keys of records other than tasks, and deterministic task IDs.

use std::sync::LazyLock;

use proto::schedule::ScheduleName;
use proto::task::TaskSpec;
use proto::{Incarnation, NodeId, ScheduleId, TaskId};
use sha2::{Digest, Sha256};

use super::META_KEY;

/// Returns the log key of a schedule, which is derived from its name. No task may have it as its ID.
pub fn schedule_key(name: &ScheduleName) -> u128 {
    digest("taskd schedule", &[name.as_str().as_bytes()])
}

/// Returns the log key of a node's drain.
pub fn node_key(node: &NodeId) -> u128 {
    digest("taskd node", &[node.as_str().as_bytes()])
}

/// Returns the log key of the cluster's pause.
pub(crate) fn pause_key() -> u128 {
    // Cached, because every submitted ID is compared with it.
    static KEY: LazyLock<u128> = LazyLock::new(|| digest("taskd pause", &[]));
    *KEY
}

/// Returns the log key of the record that stores the reconciled configuration revision.
pub(crate) fn configured_key() -> u128 {
    static KEY: LazyLock<u128> = LazyLock::new(|| digest("taskd configuration", &[]));
    *KEY
}

/// Returns the log key of a kind's quota.
pub fn quota_key(kind: &str) -> u128 {
    digest("taskd quota", &[kind.as_bytes()])
}

/// Returns the log key of a purged task's idempotency key.
pub(crate) fn key_key(key: &str) -> u128 {
    digest("taskd idempotency key", &[key.as_bytes()])
}

/// Returns the log key to try for an idempotency key's record if `taken` is in use.
pub(crate) fn next_key(taken: u128) -> u128 {
    digest("taskd displaced key", &[&taken.to_be_bytes()])
}

/// Returns the ID of the alias that represents the idempotency key of a merged submission. Like a unique key, it is scoped to the
/// owner. `None` if the submission has no idempotency key.
pub(crate) fn key_alias(spec: &TaskSpec) -> Option<TaskId> {
    let (owner, key) = (spec.owner.as_deref().unwrap_or_default(), spec.idempotency_key.as_deref()?);
    Some(TaskId::from_u128(digest("taskd merged key", &[owner, key].map(str::as_bytes))))
}

/// Returns the task's unique key combined with its scope, which is the owner and the kind. `None` if the task has no unique key.
pub fn unique_key(spec: &TaskSpec) -> Option<u128> {
    let key = spec.rules().keys.as_ref()?.unique.as_deref()?;
    let owner = spec.owner.as_deref().unwrap_or_default();
    Some(digest("taskd unique key", &[owner, &spec.kind, key].map(str::as_bytes)))
}

/// Returns the ID of the task that a schedule creates for the tick at `tick_ms`. Every leader derives the same ID, so that no
/// task is created twice.
pub fn tick_task(schedule: ScheduleId, tick_ms: u64) -> TaskId {
    TaskId::from_u128(digest("taskd tick", &[&schedule.as_u128().to_be_bytes(), &tick_ms.to_be_bytes()]))
}

/// Returns the ID of the task that a backfill creates for a tick. Every leader gets the same ID.
pub fn backfill_task(schedule: ScheduleId, backfill: ScheduleId, tick_ms: u64) -> TaskId {
    let [schedule, backfill] = [schedule, backfill].map(|id| id.as_u128().to_be_bytes());
    TaskId::from_u128(digest("taskd backfill", &[&schedule, &backfill, &tick_ms.to_be_bytes()]))
}

/// Returns the ID of the task that a `@reboot` schedule creates for one boot of a node. Every leader gets the same ID.
pub fn boot_task(schedule: ScheduleId, node: &NodeId, boot: Incarnation) -> TaskId {
    let (schedule, boot) = (schedule.as_u128().to_be_bytes(), boot.as_u128().to_be_bytes());
    TaskId::from_u128(digest("taskd boot", &[&schedule, node.as_str().as_bytes(), &boot]))
}

/// Derives the ID of a failure hook from its idempotency key. Every leader derives the same ID, so the hook does not run twice.
pub fn hook_task(key: &str) -> TaskId {
    TaskId::from_u128(digest("taskd hook", &[key.as_bytes()]))
}

/// Computes a key from the parts. The result must never change between releases, because schedules would be lost and tasks
/// created twice.
pub(super) fn digest(domain: &str, parts: &[&[u8]]) -> u128 {
    let mut hash = Sha256::new_with_prefix(domain);
    for part in parts {
        hash.update([0]);
        hash.update(part);
    }
    let bits = hash.finalize().iter().take(16).fold(0, |bits: u128, byte| bits << 8 | u128::from(*byte));
    if bits == META_KEY { 1 } else { bits }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must derive the same keys to find existing records.
    #[test]
    fn names_and_ticks_keep_their_keys() {
        let name: ScheduleName = "nightly".parse().expect("valid");
        assert_eq!(format!("{:032x}", schedule_key(&name)), "a4f63cf13587070067496666bd232b32");
        let tick = tick_task(ScheduleId::from_u128(7), 1_796_000_000_000);
        assert_eq!(tick.to_string(), "eb17557b890a741c36df35d2b9ff0ff6");
        assert_ne!(tick, tick_task(ScheduleId::from_u128(7), 1_796_000_001_000));
    }
}
