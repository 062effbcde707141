//! Identifiers. Each one is parsed once, where it enters the process, and has a type of its own.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Error for a text that is not a valid identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a {what}: {rule}")]
pub struct InvalidId {
    what: &'static str,
    text: String,
    rule: &'static str,
}

/// Returns `text` if it is a DNS label in lower case.
pub(crate) fn parse_label(what: &'static str, text: &str) -> Result<String, InvalidId> {
    let is_label = (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    is_label.then(|| text.to_owned()).ok_or_else(|| InvalidId {
        what,
        text: text.chars().take(80).collect(),
        rule: "use 1 to 63 of a-z, 0-9 and '-', with no '-' at either end",
    })
}

/// Defines a name that is a DNS label in lower case. Error messages call it `$what`.
macro_rules! label_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(
            feature = "schema",
            derive(utoipa::ToSchema),
            schema(value_type = String, pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
        )]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// Returns the name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::InvalidId;

            fn from_str(text: &str) -> Result<Self, $crate::InvalidId> {
                $crate::ids::parse_label($what, text).map(Self)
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
                id.0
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
    /// A node's name: a DNS label, that is 1–63 of `a-z`, `0-9` and `-`, not starting or ending with `-`.
    NodeId,
    "node id"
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
            /// Serializes to hexadecimal digits in human-readable formats, and to 16 bytes in binary formats.
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
            }
        }

        impl $name {
            /// Wraps 128 random bits drawn by the caller.
            pub const fn from_u128(bits: u128) -> Self {
                Self(Uuid::from_u128(bits))
            }

            /// Returns the 128 bits.
            pub const fn as_u128(self) -> u128 {
                self.0.as_u128()
            }
        }

        impl fmt::Display for $name {
            /// Writes 32 lower-case hexadecimal digits.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0.simple(), f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                Uuid::try_parse(text).map(Self).map_err(|_| InvalidId {
                    what: $what,
                    text: text.chars().take(80).collect(),
                    rule: "use 32 hexadecimal digits",
                })
            }
        }
    };
}

uuid_id!(
    /// Id of a task. The *client* generates it and reuses it when it retries, so that a lost reply never duplicates a task.
    TaskId,
    "task id"
);
uuid_id!(
    /// Id of a schedule. The ids of the schedule's tasks are derived from it, so they never repeat, even if a later schedule has
    /// the same name.
    ScheduleId,
    "schedule id"
);
uuid_id!(
    /// Id of a cluster, stored in the coordination service. After the service was wiped or restored, the cluster gets a new id,
    /// so that nodes with the old id are kept out.
    ClusterId,
    "cluster id"
);
uuid_id!(
    /// Id of one incarnation of a node's daemon, drawn at random when the daemon starts.
    Incarnation,
    "incarnation"
);

/// Number of a leader's term; every later term of the cluster has a higher number. The coordination service stores it as the
/// version of a znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Proof of a leader's authority, sent with its calls. A node refuses the token of another cluster, and a token whose epoch is
/// lower than the highest one that the node has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FencingToken {
    /// Id of the cluster that elected the leader.
    pub cluster: ClusterId,
    /// Epoch of the leader's term.
    pub epoch: Epoch,
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.epoch, self.cluster)
    }
}

/// Id of one attempt at a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    /// Id of the task.
    pub task: TaskId,
    /// Number of the attempt, from 1.
    pub number: u32,
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.task, self.number)
    }
}

/// Number of a runner's permission to run attempts. The leader grants it in heartbeat replies, and issues a new number after the
/// permission has expired for lack of replies. Numbers grow across terms: the high 32 bits are the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Grant(pub u64);

impl Grant {
    /// Returns the `n`th grant that the leader of `epoch` issues to one runner.
    pub const fn new(epoch: Epoch, n: u32) -> Self {
        Self((epoch.0 << 32) | n as u64)
    }

    /// Returns the next grant of the same term.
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
