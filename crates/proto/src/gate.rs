//! Gates and signals. A *gate* is a step that the leader finishes without an attempt: after a time, or when a signal or a
//! message arrives.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::TaskId;
use crate::task::TaskSpec;

/// The maximum size of a signal's value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4_096;

/// The maximum length of the name of a signal or of a workflow's step, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// The event that a step waits for. The step's task is `blocked` until then, and holds no slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Gate {
    /// The name of the awaited signal. Not set for a sleep or a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<String>,
    /// The topic of the awaited message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The duration of the sleep or the timeout of the wait, in milliseconds from the creation of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// The end of the sleep or the timeout of the wait, in Unix milliseconds. A gate has at most one of this
    /// and `wait_ms`. Requires feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Whether the owner of the run cannot approve the step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub excludes_owner: bool,
    /// The signal or message that has finished the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<Received>,
}

/// Returns a gate that waits for a signal, or else sleeps. This is a free function because [`Gate`] is public API.
pub fn gate(signal: Option<String>, wait_ms: Option<u64>) -> Gate {
    Gate { signal, wait_ms, ..Gate::default() }
}

/// Returns a gate that waits for a message.
pub fn for_message(topic: String, wait_ms: Option<u64>) -> Gate {
    Gate { topic: Some(topic), wait_ms, ..Gate::default() }
}

/// Returns the time at which a gate that was created at `created_ms` expires, in Unix milliseconds.
pub fn deadline_ms(gate: &Gate, created_ms: u64) -> Option<u64> {
    gate.until_ms.or(gate.wait_ms.map(|ms| created_ms.saturating_add(ms)))
}

/// Returns the milliseconds until a gate that was created at `created_ms` expires. The result never exceeds
/// the gate's `wait_ms`, even if the clock was set back.
pub fn remaining_ms(gate: &Gate, created_ms: u64, now_ms: u64) -> Option<u64> {
    let now_ms = if gate.until_ms.is_some() { now_ms } else { now_ms.max(created_ms) };
    Some(deadline_ms(gate, created_ms)?.saturating_sub(now_ms))
}

/// Describes the signal or message that a gate waits for, such as `signal release`. Returns `None` for a sleep.
pub fn event(gate: &Gate) -> Option<String> {
    let message = || gate.topic.as_ref().map(|topic| format!("a message on topic {topic}"));
    gate.signal.as_ref().map(|name| format!("signal {name}")).or_else(message)
}

/// Returns the record of a message from `by`.
pub const fn received(by: Option<String>, at_ms: u64, sequence: u64) -> Received {
    Received { by, at_ms, rejected: false, sequence: Some(sequence), key: None }
}

/// Returns the task of a gate, without its position in the run.
pub fn task(gate: &Gate) -> TaskSpec {
    let kind = match gate {
        Gate { signal: Some(_), .. } => "signal",
        Gate { topic: Some(_), .. } => "message",
        _ => "sleep",
    };
    TaskSpec::new(kind, Vec::new())
}

/// Returns true if the gate accepts an approval from the caller `by`, in a run that belongs to `owner`.
pub fn accepts_approval(gate: &Gate, owner: Option<&str>, by: Option<&str>) -> bool {
    !gate.excludes_owner || by.is_some() && by != owner
}

/// The sender and the time of a signal or a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Received {
    /// The caller, as named in access rules. Null if the node could not identify it.
    #[serde(default)]
    pub by: Option<String>,
    /// The time at which the leader stored the signal, in Unix milliseconds.
    pub at_ms: u64,
    /// Whether the signal fails the step.
    #[serde(default)]
    pub rejected: bool,
    /// The position among the events of a workflow, if it was assigned before a step received the signal or message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The idempotency key with which the signal was sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// A signal for a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// The name of the signal.
    pub name: String,
    /// The result of the gate, as JSON.
    pub value: String,
    /// Whether the signal fails the gate.
    #[serde(default)]
    pub reject: bool,
    /// The caller, as named in access rules. The receiving node overwrites this field.
    #[serde(default)]
    pub by: Option<String>,
    /// The key by which a workflow recognizes a repetition after a restart. Release 0.4 ignores it, and has no restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl Signal {
    /// Validates the name, the key and the value.
    ///
    /// # Errors
    /// Returns a message that describes the first problem.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name).map_err(|error| error.to_string())?;
        if let Some(Err(InvalidName { name })) = self.key.as_deref().map(check_name) {
            return Err(format!(
                "invalid key {name:?}: expected 1 to {NAME_BYTES_MAX} bytes of printable text"
            ));
        }
        if self.value.len() > VALUE_BYTES_MAX {
            let bytes = self.value.len();
            return Err(format!(
                "the signal's value is too large ({bytes} bytes, maximum {VALUE_BYTES_MAX})"
            ));
        }
        serde_json::from_str::<&RawValue>(&self.value)
            .map(drop)
            .map_err(|error| format!("the signal's value is not valid JSON: {error}"))
    }

    /// Returns the record of this signal if it is stored at the given time.
    pub fn received(&self, at_ms: u64) -> Received {
        Received { by: self.by.clone(), at_ms, rejected: self.reject, sequence: None, key: self.key.clone() }
    }

    /// Returns true if this signal repeats a stored one. The sender, white space and the order of keys do not matter.
    pub fn repeats(&self, stored: &Received, value: &str) -> bool {
        let parse = |json| serde_json::from_str::<Value>(json).ok();
        self.reject == stored.rejected
            && (self.value == value || parse(&self.value).is_some_and(|own| Some(own) == parse(value)))
    }
}

/// A stored signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SignalReceipt {
    /// The ID of the run.
    pub run: TaskId,
    /// The name of the signal.
    pub name: String,
    /// The caller that first sent the signal. Null if the node could not identify it.
    pub by: Option<String>,
    /// The time at which the leader stored the signal, in Unix milliseconds.
    pub at_ms: u64,
    /// Whether the signal fails its step.
    pub rejected: bool,
}

/// The error for a name that [`check_name`] rejects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid name {name:?}: expected 1 to {NAME_BYTES_MAX} bytes of printable text")]
pub struct InvalidName {
    /// The rejected name, truncated to [`NAME_BYTES_MAX`].
    pub name: String,
}

/// Validates the name of a signal, or of a workflow's step or value.
///
/// # Errors
/// The name is empty or too long, or contains a control character.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    Err(InvalidName { name: name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned() })
}
