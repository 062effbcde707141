//! Hook slots: the capacity that a node reserves for failure hooks, in addition to its regular slots.

use crate::task::TaskSpec;

/// Number of hook slots on each node. Part of the protocol: a leader relies on it for every runner that offers [`CAPABILITY`].
pub const SLOTS: u32 = 4;

/// Entry in [`Capacity::abilities`](crate::runner::Capacity::abilities) of a runner that has hook slots. Runners before 0.3.0
/// have none.
pub const CAPABILITY: &str = "hook-slots";

/// Prefix of the idempotency key of every hook.
pub const KEY_PREFIX: &str = "on-failure/";

/// Returns the task's idempotency key if it has the form of a hook's key. Only the task's ID proves that it is a hook.
pub fn key(spec: &TaskSpec) -> Option<&str> {
    spec.idempotency_key.as_deref().filter(|key| key.starts_with(KEY_PREFIX))
}
