//! Identifiers. Each one is parsed once, where it enters the process, and has a type of its own.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The error returned when a string is not a valid identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {text:?}: {rule}")]
pub struct InvalidId {
    what: &'static str,
    text: String,
    rule: &'static str,
}

/// Returns `text` if it is a DNS label in lower case.
pub(crate) fn parse_label<'a>(what: &'static str, text: &'a str) -> Result<&'a str, InvalidId> {
    let is_label = (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    is_label.then_some(text).ok_or_else(|| InvalidId {
        what,
        text: text::shorten_chars(text, 80),
        rule: "expected 1 to 63 lowercase letters, digits or hyphens, with no leading or trailing hyphen",
    })
}

/// Defines a name that is a DNS label in lower case. Error messages call it `$what`. Clones share the text, because the leader
/// clones a node's name many times per task.
macro_rules! label_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize)]
        #[cfg_attr(
            feature = "schema",
            derive(utoipa::ToSchema),
            schema(value_type = String, pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
        )]
        #[serde(try_from = "String")]
        pub struct $name(std::sync::Arc<str>);

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&self.0)
            }
        }

        impl $name {
            /// Returns the name as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::InvalidId;

            fn from_str(text: &str) -> Result<Self, $crate::InvalidId> {
                $crate::ids::parse_label($what, text).map(|text| Self(text.into()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = $crate::InvalidId;

            fn try_from(text: String) -> Result<Self, $crate::InvalidId> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> String {
                id.as_str().to_owned()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}
pub(crate) use label_id;

label_id!(
    /// The name of a node. A name is a DNS label: 1 to 63 characters from `a-z`, `0-9` and `-`, with no leading or trailing `-`.
    NodeId,
    "node ID"
);

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[serde(transparent)]
        #[cfg_attr(
            feature = "schema",
            derive(utoipa::ToSchema),
            schema(value_type = String, pattern = "^[0-9a-f]{32}$")
        )]
        pub struct $name(Uuid);

        impl Serialize for $name {
            /// Serializes the ID as hexadecimal digits in human-readable formats, and as 16 bytes in binary formats.
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
            }
        }

        impl $name {
            /// Creates an ID from 128 random bits supplied by the caller.
            pub const fn from_u128(bits: u128) -> Self {
                Self(Uuid::from_u128(bits))
            }

            /// Returns the ID as a 128-bit integer.
            pub const fn as_u128(self) -> u128 {
                self.0.as_u128()
            }
        }

        impl fmt::Display for $name {
            /// Formats the ID as 32 lowercase hexadecimal digits.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0.simple(), f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                Uuid::try_parse(text).map(Self).map_err(|_| InvalidId {
                    what: $what,
                    text: text::shorten_chars(text, 80),
                    rule: "expected 32 hexadecimal digits",
                })
            }
        }
    };
}

uuid_id!(
    /// The ID of a task. The client generates the ID and reuses it when retrying a submission, so a lost response never
    /// duplicates a task.
    TaskId,
    "task ID"
);
uuid_id!(
    /// The ID of a schedule. The IDs of the schedule's tasks are derived from it, so they remain unique even if a later schedule
    /// reuses the name.
    ScheduleId,
    "schedule ID"
);
uuid_id!(
    /// The ID of a cluster, stored in the coordination service. If the service is wiped or restored, the cluster gets a new ID
    /// and rejects nodes that have the old one.
    ClusterId,
    "cluster ID"
);
uuid_id!(
    /// The instance ID of a node, generated randomly each time the daemon starts.
    Incarnation,
    "incarnation"
);

/// The number of a leader's term. Each term has a higher epoch than all earlier terms of the cluster. The coordination service
/// stores the epoch as the version of a znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A token that a leader sends with its requests to prove its authority. A node rejects tokens from other clusters and tokens
/// with a lower epoch than the highest it has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, displaydoc::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[displaydoc("{epoch}@{cluster}")]
pub struct FencingToken {
    /// The ID of the cluster that elected the leader.
    pub cluster: ClusterId,
    /// The epoch of the leader's term.
    pub epoch: Epoch,
}

/// The ID of one attempt of a task.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, displaydoc::Display,
)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[displaydoc("{task}.{number}")]
pub struct AttemptId {
    /// The ID of the task.
    pub task: TaskId,
    /// The attempt number, starting at 1.
    pub number: u32,
}

/// Identifies a runner's permission to run attempts. The leader issues grants in heartbeat responses. If a grant expires because
/// no responses arrive, the leader issues a new one. Grants increase across terms because the high 32 bits contain the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Grant(pub u64);

impl Grant {
    /// Returns the `n`th grant that the leader of `epoch` issues to a runner.
    pub const fn new(epoch: Epoch, n: u32) -> Self {
        Self((epoch.0 << 32) | n as u64)
    }

    /// Returns the next grant in the same term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids() {
        for good in ["n1", "a", "node-01", "0"] {
            assert_eq!(good.parse::<NodeId>().map(String::from), Ok(good.to_owned()));
        }
        for bad in ["", "-a", "a-", "N1", "a_b", "a.b", &"x".repeat(64)] {
            assert!(bad.parse::<NodeId>().is_err(), "{bad:?} must be refused");
        }
    }

    #[test]
    fn task_ids_print_and_parse() {
        let id = TaskId::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        assert_eq!(id.to_string(), "0123456789abcdef0123456789abcdef");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("xyz".parse::<TaskId>().is_err());
    }

    #[test]
    fn grants_grow_across_terms() {
        assert!(Grant::new(Epoch(2), 0) > Grant::new(Epoch(1), u32::MAX));
    }
}
