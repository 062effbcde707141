//! The evidence that a task crashes its worker.

use serde::{Deserialize, Serialize};

use crate::record::compact;

/// The state of a *suspect*: a task whose latest attempts were lost with a single-process worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The number of consecutive attempts that were lost in this way, without an identified culprit.
    pub losses: u8,
    /// True if the task had started after all other suspects on its worker at the latest loss.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_prime: bool,
    /// The time until which the task waits for a worker without another suspect, in Unix milliseconds. The
    /// leader removes it once it has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub separate_until_ms: Option<u64>,
}
