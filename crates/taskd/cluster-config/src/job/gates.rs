//! `sleep` and `signal` of a step.

use proto::gate::{self, Gate};

use super::step::reject;
use crate::keys::Keys;

/// Reads the keys of a gate. Returns `None` if the step has neither `sleep` nor `signal`.
pub(super) fn read(keys: &mut Keys<'_, '_, '_, '_>) -> Option<Gate> {
    let Some(field) = keys.take("signal") else {
        reject(keys, &["signal_timeout", "self_approval"], "requires signal");
        let is_sleep = keys.section.entries().iter().any(|(key, ..)| *key == "sleep");
        let wait_ms = keys.ms("sleep");
        return is_sleep.then(|| gate::gate(None, wait_ms));
    };
    reject(keys, &["sleep"], "cannot be combined with signal: use signal_timeout");
    // An invalid value has been reported, and must not cause further errors.
    let name = field.text(keys.problems, "the name of a signal").unwrap_or("invalid");
    let mut gate = gate::gate(Some(name.to_owned()), keys.ms("signal_timeout"));
    gate.excludes_owner = !keys.section.flag(keys.problems, "self_approval", true);
    Some(gate)
}
