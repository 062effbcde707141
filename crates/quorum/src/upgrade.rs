//! Finishes an upgrade: raises the cluster's level to that of the newest members, once all others support it.
//!
//! A node of a release without levels may join at any moment, and only the *format* of the cluster's record excludes it. The
//! record therefore first gets a format that such releases reject, then the members are listed again, and only then is the level
//! raised. A node that has read the old format and was not listed yet reads the new one before it can claim a term. Every step is
//! a conditional write, so concurrent or interrupted requests are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::{CallError, Op, ReadBack, Rejection, Undo, WriteError};
use proto::NodeId;
use proto::level::{Levels, MemberLevel, UpgradeFinished, names, releases};
use serde_json::{Map, Value};

use crate::calls::{CONTENDED_MAX, Calls};
use crate::error::UpgradeError;
use crate::join::check_cluster;
use crate::record::{ClusterRecord, ClusterSeen, FEATURE_LEVEL, FORMAT, FORMAT_WITHOUT_LEVELS, encode};
use crate::view::Member;

/// Time for which a node that has left the cluster is expected to return without an upgrade.
const OLDER_KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// Current or recent members that run older releases. They prevent the cluster from using the features of this release.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutdatedNodes(BTreeMap<NodeId, (MemberLevel, Instant)>);

impl OutdatedNodes {
    /// Updates the list from the current members of the cluster.
    pub(crate) fn see<'a>(&mut self, members: impl Iterator<Item = &'a Member>, now: Instant) {
        for member in members {
            if member.level < FEATURE_LEVEL {
                self.0.insert(member.node.clone(), (level_of(member), now));
            } else {
                self.0.remove(&member.node);
            }
        }
        self.0.retain(|_, (_, seen)| now.since(*seen) < OLDER_KEPT);
    }

    /// Returns the nodes in the list that have left the cluster and did not support `level`.
    pub(crate) fn away(&self, now: &Levels, level: u32) -> Vec<&MemberLevel> {
        let here = |node: &NodeId| now.members.iter().any(|member| member.node == *node);
        let away = self.0.values().map(|(member, _)| member);
        away.filter(|member| member.level < level && !here(&member.node)).collect()
    }
}

pub(crate) fn level_of(member: &Member) -> MemberLevel {
    MemberLevel { node: member.node.clone(), release: member.version.clone(), level: member.level }
}

/// The next step in raising the cluster's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The cluster uses all features that any member supports.
    Done,
    /// Some node does not support the features that the others do, so the cluster cannot use them yet.
    Reject,
    /// Change the data format first, so that nodes of releases before 0.2.0 can no longer join.
    Close,
    /// Raise the cluster's level to this one, which permits the new features.
    Raise(u32),
}

fn next(format: u32, levels: &Levels, away: bool) -> Step {
    let highest = levels.highest();
    if levels.cluster >= highest {
        Step::Done
    } else if away || !levels.below(highest).is_empty() {
        Step::Reject
    } else if format == FORMAT_WITHOUT_LEVELS {
        Step::Close
    } else {
        Step::Raise(highest)
    }
}

impl Calls {
    /// Raises the cluster's level to the highest one that any member supports. Rejected if another node does not support it: a
    /// member, or one in `outdated` that has left recently and is not named in `without`.
    pub(crate) async fn finish_upgrade(
        &self,
        outdated: &OutdatedNodes,
        without: &[NodeId],
    ) -> Result<UpgradeFinished, UpgradeError> {
        let failed = |error: CallError| UpgradeError::Failed(error.to_string());
        let path = self.layout.cluster();
        let mut was = None;
        for _ in 0..CONTENDED_MAX {
            self.link.sync(&path).await.map_err(failed)?;
            let node = self.link.get(&path).await.map_err(failed)?;
            let seen = check_cluster(node.as_ref(), Some(self.member.cluster.uuid), path.clone())
                .map_err(|error| UpgradeError::Failed(error.to_string()))?;
            let was = *was.get_or_insert(seen.level);
            let mut members = self.members(Arc::default()).await.map_err(failed)?;
            if !members.values().any(|member| member.node == self.options.node) {
                // This node's member znode is missing and is being recreated.
                members.insert(String::new(), self.me());
            }
            let levels = Levels { cluster: seen.level, members: members.values().map(level_of).collect() };
            let mut away = outdated.away(&levels, levels.highest());
            away.retain(|member| !without.contains(&member.node));
            let data = node.map(|node| node.data).unwrap_or_default();
            let written = match next(seen.format, &levels, !away.is_empty()) {
                Step::Done => return Ok(UpgradeFinished { level: seen.level, was, notes: Vec::new() }),
                Step::Reject => {
                    if seen.format == FORMAT && seen.level == proto::level::FIRST {
                        // An earlier request changed the format and was then rejected or interrupted. Revert it, so that older
                        // nodes can take part again. If that fails, the next request reverts it.
                        drop(self.rewrite(&data, seen, FORMAT_WITHOUT_LEVELS, seen.level).await);
                    }
                    return Err(UpgradeError::Behind(behind(&levels, &away)));
                }
                Step::Close => self.rewrite(&data, seen, FORMAT, seen.level).await,
                Step::Raise(level) => self.rewrite(&data, seen, FORMAT, level).await,
            };
            match written {
                Ok(()) | Err(WriteError::Rejected { reason: Rejection::BadVersion, .. }) => {}
                Err(WriteError::Rejected { reason, .. }) => {
                    return Err(UpgradeError::Failed(reason.to_string()));
                }
                Err(unknown) => return Err(UpgradeError::Unknown(unknown.to_string())),
            }
        }
        Err(UpgradeError::Contended)
    }

    /// Writes `format` and `level` to the cluster's record. Fails if the record has changed since `seen` was read.
    async fn rewrite(
        &self,
        data: &[u8],
        seen: ClusterSeen,
        format: u32,
        level: u32,
    ) -> Result<(), WriteError> {
        let path = self.layout.cluster();
        let data = with(data, ClusterRecord { uuid: seen.uuid, format, feature_level: level });
        let op = Op::Set { path: path.clone(), data: data.clone(), version: Some(seen.version) };
        self.write(vec![op], ReadBack::Data { path, data }, Undo::Keep).await.map(drop)
    }
}

/// Replaces the fields of `record` in the stored `data`, and keeps all others, such as the origin of a restored
/// cluster.
fn with(data: &[u8], record: ClusterRecord) -> Vec<u8> {
    let mut fields: Map<String, Value> = serde_json::from_slice(data).unwrap_or_default();
    if let Ok(Value::Object(new)) = serde_json::to_value(record) {
        fields.extend(new);
    }
    encode(&fields)
}

/// Describes the nodes that prevent the cluster from using new features, with a hint.
fn behind(levels: &Levels, away: &[&MemberLevel]) -> String {
    let members = levels.below(levels.highest());
    if !members.is_empty() {
        let behind = names(members.iter().map(|member| &member.node));
        return format!("{}: upgrade {behind}, then run this command again", releases(&members));
    }
    let (are, them, they_do) =
        if away.len() == 1 { ("is", "it", "it does") } else { ("are", "them", "they do") };
    let releases: BTreeSet<_> = away.iter().map(|member| member.release.as_str()).collect();
    let releases: Vec<_> = releases.into_iter().collect();
    let without: Vec<_> = away.iter().map(|member| format!("--without {}", member.node)).collect();
    format!(
        "{} {are} offline and last ran {}: start {them} with the new release first, or, if {they_do} \
         not return, add {}",
        names(away.iter().map(|member| &member.node)),
        releases.join(" and "),
        without.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, level: u32) -> MemberLevel {
        MemberLevel { node: node.parse().unwrap(), release: format!("0.{level}.0"), level }
    }

    fn levels(cluster: u32, members: &[u32]) -> Levels {
        let members = (1..).zip(members).map(|(n, level)| member(&format!("n{n}"), *level));
        Levels { cluster, members: members.collect() }
    }

    #[test]
    fn the_level_rises_once_everybody_can_and_the_door_is_closed() {
        let rows = [
            // format, level, members, whether an outdated node is absent, next step
            (1, 1, &[2, 2][..], false, Step::Close),
            (2, 1, &[2, 2], false, Step::Raise(2)),
            (2, 2, &[2, 2], false, Step::Done),
            (1, 1, &[2, 1], false, Step::Reject),
            (2, 1, &[2, 1], false, Step::Reject),
            (1, 1, &[2, 2], true, Step::Reject),
            // An older node joined while the level was being raised: it cannot lead, and the level never decreases.
            (2, 2, &[2, 1], false, Step::Done),
            // A later release is being rolled out.
            (2, 2, &[3, 2], false, Step::Reject),
        ];
        for (format, level, members, away, expected) in rows {
            let seen = next(format, &levels(level, members), away);
            assert_eq!(seen, expected, "format {format}, level {level}, {members:?}, away: {away}");
        }
    }

    #[test]
    fn whoever_has_gone_with_an_older_release_is_missed_for_a_day() {
        let full = |name: &str, level| Member {
            sequence: 1,
            path: String::new(),
            node: name.parse().unwrap(),
            incarnation: proto::Incarnation::from_u128(1),
            address: String::new(),
            labels: BTreeMap::new(),
            version: format!("0.{level}.0"),
            level,
            credentials: None,
            tls: None,
        };
        let at = |hours: u64| Instant::default() + Duration::from_secs(hours * 3_600);
        let mut outdated = OutdatedNodes::default();
        outdated.see([full("n1", FEATURE_LEVEL), full("n2", 1), full("n3", 1)].iter(), at(0));
        outdated.see([full("n1", FEATURE_LEVEL), full("n2", FEATURE_LEVEL)].iter(), at(23));
        let now = levels(1, &[2, 2]);
        let away: Vec<_> = outdated.away(&now, 2).into_iter().cloned().collect();
        assert_eq!(away, [member("n3", 1)]);
        assert_eq!(
            behind(&now, &away.iter().collect::<Vec<_>>()),
            "n3 is offline and last ran 0.1.0: start it with the new release first, or, if it does \
             not return, add --without n3"
        );
        outdated.see([full("n1", FEATURE_LEVEL)].iter(), at(24));
        assert!(outdated.away(&now, 2).is_empty());
    }

    #[test]
    fn the_rest_of_the_record_stays() {
        let uuid = proto::ClusterId::from_u128(7);
        let before =
            serde_json::json!({ "uuid": uuid, "format": 1, "feature_level": 1, "restored_from": "6" });
        let after = with(&encode(&before), ClusterRecord { uuid, format: 2, feature_level: 2 });
        let after: Value = serde_json::from_slice(&after).unwrap();
        assert_eq!(
            after,
            serde_json::json!({ "uuid": uuid, "format": 2, "feature_level": 2, "restored_from": "6" })
        );
    }
}
