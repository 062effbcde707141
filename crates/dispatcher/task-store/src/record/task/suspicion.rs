//! The evidence that a task crashes its worker.

use serde::{Deserialize, Serialize};

use crate::record::compact;

/// The state of a *suspect*: a task whose latest attempts were lost with a single-process worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The time from the start of the next attempt during which its worker starts no other suspect.
    #[serde(default)]
    pub trial_ms: u64,
    /// True if the task had started after all other suspects on its worker at the latest loss.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_prime: bool,
    /// True if the task was lost during its trial as the only suspect on its worker, and during each later one.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_accused: bool,
    /// The time until which a prime suspect waits for a worker without another suspect, and until which any
    /// suspect's locks are reserved, in Unix milliseconds. The leader removes it once it has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_until_ms: Option<u64>,
}
