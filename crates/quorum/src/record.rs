//! Records that the quorum stores in ZooKeeper. They are JSON with named fields, so that people can read them in a
//! shell and older releases ignore new fields.

use std::collections::BTreeMap;

use election::MemberUuid;
use proto::{ClusterId, Incarnation, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::exclusion::TlsState;

/// Newest format of the cluster's data in ZooKeeper that this release supports. It also supports all older ones.
pub const FORMAT: u32 = 2;

/// Data format of a cluster that may still have nodes of releases before 0.2.0, which predate [levels](proto::level). Such nodes
/// do not join a cluster with any other format.
pub(crate) const FORMAT_WITHOUT_LEVELS: u32 = 1;

/// Highest [level](proto::level) that this release supports: the newest features that a cluster of such nodes can use.
pub const FEATURE_LEVEL: u32 = proto::level::SEVENTH;

/// Content of `<root>/cluster`, which identifies the cluster. Created by its first node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// ID of the cluster.
    pub uuid: ClusterId,
    /// Format of the cluster's data in ZooKeeper; see [`FORMAT`].
    pub format: u32,
    /// Current [level](proto::level) of the cluster, which determines the features that it uses.
    pub feature_level: u32,
}

impl ClusterRecord {
    /// Creates the record of a new cluster, which uses all features of this release from the start.
    ///
    /// Nodes of older releases cannot join it. To create a cluster of mixed releases, start a node of the oldest one first.
    pub(crate) const fn new(uuid: ClusterId) -> Self {
        Self { uuid, format: FORMAT, feature_level: FEATURE_LEVEL }
    }
}

/// The cluster's record, after verifying that this release supports its data format and feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSeen {
    pub(crate) uuid: ClusterId,
    pub(crate) format: u32,
    pub(crate) level: u32,
    /// True if an operator has opened the cluster's data to every client of the ensemble.
    pub(crate) opened: bool,
    /// True if the cluster was created from a snapshot.
    pub(crate) is_restored: bool,
    /// Version of the record's znode, with which a write detects concurrent changes.
    pub(crate) version: i32,
}

/// Content of `<root>/members/_c_<uuid>-z-<sequence>`, the znode that makes a node a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) address: String,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) version: String,
    /// Highest [level](proto::level) that the node supports. Releases before 0.2.0 do not write this field.
    #[serde(default = "first_level")]
    pub(crate) level: u32,
    /// See [`Member::credentials`](crate::Member::credentials).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) credentials: Option<String>,
    /// See [`Member::tls`](crate::Member::tls).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<TlsState>,
}

const fn first_level() -> u32 {
    proto::level::FIRST
}

/// Content of `<root>/candidates/_c_<uuid>-<node>`, the znode that makes a member a candidate for leadership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CandidateRecord {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) sequence: u64,
    /// True if the node's clock is skewed. The node then leads only if no other can. Older releases ignore this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) clock_off: bool,
}

/// Content of `<root>/epoch`. The current epoch is not in the content; it is the znode's version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochRecord {
    /// Node to which the last leader has handed over. Cleared when the next leader is elected.
    #[serde(default)]
    pub(crate) handover_to: Option<NodeId>,
    /// Node that wrote the record, for diagnostics.
    #[serde(default)]
    pub(crate) by: Option<NodeId>,
}

/// Returns the name of a member znode, without the sequence that the server appends.
pub(crate) fn member_prefix(uuid: MemberUuid) -> String {
    format!("_c_{uuid}-z-")
}

/// Returns the name of a candidate znode.
pub(crate) fn candidate_name(uuid: MemberUuid, node: &NodeId) -> String {
    format!("_c_{uuid}-{node}")
}

/// Returns the name of the report that belongs to the candidate znode with this name.
pub(crate) fn report_name(candidate: &str) -> String {
    candidate.replacen("_c_", "_r_", 1)
}

/// Returns whether a child of `<root>/candidates` is a report.
pub(crate) fn is_report(name: &str) -> bool {
    name.starts_with("_r_")
}

/// Returns the random ID and the sequence in the name of a member znode.
pub(crate) fn parse_member(name: &str) -> Option<(MemberUuid, i32)> {
    let (uuid, sequence) = name.strip_prefix("_c_")?.split_once("-z-")?;
    Some((uuid.parse().ok()?, sequence.parse().ok()?))
}

/// Returns a member's position in the order of joining, given the sequence in its name and the transaction that created it.
///
/// ZooKeeper's sequence stops at `i32::MAX`, and is then negative for concurrent requests. The transaction continues the order.
pub(crate) fn member_sequence(sequence: i32, czxid: i64) -> u64 {
    if (0..i32::MAX).contains(&sequence) {
        sequence.unsigned_abs().into()
    } else {
        i32::MAX as u64 + czxid.unsigned_abs()
    }
}

/// Splits the name of a candidate znode into the membership's random ID and the node's name.
pub(crate) fn parse_candidate(name: &str) -> Option<(MemberUuid, NodeId)> {
    let (uuid, node) = name.strip_prefix("_c_")?.split_once('-')?;
    Some((uuid.parse().ok()?, node.parse().ok()?))
}

/// Encodes a record as JSON.
pub(crate) fn encode<T: Serialize>(record: &T) -> Vec<u8> {
    // Encoding cannot fail: the records contain only strings, numbers and maps with string keys.
    serde_json::to_vec(record).unwrap_or_default()
}

/// Decodes a record from JSON. Empty data gives the default record.
///
/// # Errors
///
/// Fails if the data is not a record of this type.
pub(crate) fn decode<T: DeserializeOwned + Default>(data: &[u8]) -> Result<T, serde_json::Error> {
    if data.is_empty() { Ok(T::default()) } else { serde_json::from_slice(data) }
}

/// Decodes a record, or returns the default one and logs a warning if it is damaged. Used for records without which the
/// cluster can still elect a leader.
pub(crate) fn decode_or_default<T: DeserializeOwned + Default>(path: &str, data: &[u8]) -> T {
    decode(data).unwrap_or_else(|error| {
        tracing::error!(path, %error, "the znode contains invalid data; treating it as empty");
        T::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_as_they_are_made() {
        let uuid = MemberUuid(0xfeed);
        let node: NodeId = "n-1".parse().unwrap();
        assert_eq!(parse_member(&format!("{}0000000759", member_prefix(uuid))), Some((uuid, 759)));
        assert_eq!(parse_member(&format!("{}-2147483648", member_prefix(uuid))), Some((uuid, i32::MIN)));
        assert!(member_sequence(i32::MAX, 7) < member_sequence(i32::MIN, 8));
        assert_eq!(parse_candidate(&candidate_name(uuid, &node)), Some((uuid, node)));
        for alien in ["", "_c_", "_c_12-z-1", "z-0000000759", "_c_zz-n1", "lock-_c_"] {
            assert_eq!((parse_member(alien), parse_candidate(alien)), (None, None), "{alien:?}");
        }
    }

    #[test]
    fn empty_is_default_and_unknown_fields_are_ignored() {
        assert_eq!(decode::<EpochRecord>(b"").unwrap(), EpochRecord::default());
        let newer = br#"{"handover_to":"n2","colour":"red"}"#;
        assert_eq!(decode::<EpochRecord>(newer).unwrap().handover_to, Some("n2".parse().unwrap()));
        assert!(decode::<EpochRecord>(b"\xff").is_err());
    }
}
