//! Relays, which submit the rows of an application's outbox as tasks.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The state of a relay, which submits the rows of an outbox as tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RelayReport {
    /// A name of the outbox for display, up to 128 bytes and without credentials.
    pub outbox: String,
    /// Up to 64 bytes that identify the outbox under any name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Set if other machines can use the same name for other databases. It contains identifiers of the relay's machine, and the
    /// earlier IDs that the relay has read: up to 4 values of 64 bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scope: Vec<String>,
    /// The time for which the oldest due, unsent row has waited, in milliseconds. Zero if there is none.
    #[serde(default)]
    pub lag_ms: u64,
    /// True while the relay cannot determine the lag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreadable: bool,
    /// The longest time for which the due rows of a kind have not advanced, in milliseconds.
    #[serde(default)]
    pub stalled_ms: u64,
    /// The cause of `stalled_ms`. Only the first 256 bytes are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_reason: Option<String>,
    /// The number of rows that are retained with an error.
    #[serde(default)]
    pub invalid: u64,
    /// Up to 256 kinds whose backlog the response should contain.
    #[serde(default)]
    pub kinds: Vec<String>,
}

impl RelayReport {
    /// Returns true if `lag_ms` is a measurement. A relay of release 0.4 that cannot read its table only reports a problem.
    pub const fn knows_lag(&self, has_problems: bool) -> bool {
        !(self.unreadable || self.id.is_none() && has_problems && self.lag_ms == 0)
    }
}

/// The session of an outbox relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RelayView {
    /// The relay's name, with a suffix that identifies the session.
    pub worker: NodeId,
    /// The name of the outbox.
    pub outbox: String,
    /// The time for which the oldest due, unsent row had waited at the last contact, in milliseconds.
    pub lag_ms: u64,
    /// True if the relay cannot read the outbox, so that `lag_ms` and `invalid` are not current.
    #[serde(default)]
    pub is_lag_unknown: bool,
    /// The number of rows that are retained with an error.
    pub invalid: u64,
    /// The time since the last contact, in milliseconds.
    pub last_seen_ms: u64,
}

/// An outbox that the cluster knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OutboxView {
    /// The name that its relays report.
    pub name: String,
    /// The time for which the oldest due, unsent row has waited, in milliseconds. Not set while it is unknown.
    pub lag_ms: Option<u64>,
    /// The number of rows that are retained with an error. Not set while it is unknown.
    pub invalid: Option<u64>,
    /// The time since the last contact with a relay, or since the leader was elected, in milliseconds.
    pub last_seen_ms: u64,
    /// The reason why the outbox is stalled, if it is.
    pub stalled: Option<String>,
}
