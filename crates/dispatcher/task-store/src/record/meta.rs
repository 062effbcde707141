//! The record of cluster-wide values.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::{ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

/// Time for which a user or capability is retained after a node last offered it, in milliseconds.
const OFFER_RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// Interval at which the timestamp of a user or capability that is still offered is rewritten, in milliseconds.
const REFRESHED_MS: u64 = 24 * 3_600_000;

/// Upper bound on the number of retained users and capabilities.
const USERS_MAX: usize = 256;

/// Cluster-wide values: how long runners may run attempts without leader contact (the fence duration), and the users and
/// capabilities that nodes offer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    /// The longest fence duration of any runner, in milliseconds. It includes the values in `extended`, because earlier releases
    /// read only this field.
    fence_after_ms_max: u64,
    /// The longest time that applies apart from planned restarts, in milliseconds. None if no restart is planned, because
    /// `fence_after_ms_max` then has this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    usual_ms: Option<u64>,
    /// The extended fence duration of each node that is about to be restarted, in milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    extended: BTreeMap<NodeId, u64>,
    /// Unresponsive runners whose right to run is not renewed, sorted by node and incarnation. Written only from level 3 on,
    /// because an older leader would respond to their heartbeats without removing them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) revoked: Vec<Revocation>,
    /// Users and capabilities that nodes have recently offered to the commands that they run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    users: OfferTimes,
}

/// A runner whose right to run attempts no leader renews while the log contains this entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The runner's node.
    pub node: NodeId,
    /// The run of the node's daemon that holds the right.
    pub incarnation: Incarnation,
    /// The cluster that revoked the right. It differs from the present one after the restore of a snapshot.
    pub cluster: ClusterId,
    /// Upper bound on the time from the commit of this entry until the right expires, including clock drift, in milliseconds.
    pub left_ms: u64,
    /// Lower bound on the time from the expiry of the right until the commit of this entry, in milliseconds. This much of a
    /// disconnect tolerance has passed.
    #[serde(default, skip_serializing_if = "super::compact::is_default")]
    pub elapsed_ms: u64,
}

impl Meta {
    /// Returns the longest fence duration of any runner, excluding planned restarts.
    pub fn usual(&self) -> Duration {
        Duration::from_millis(self.usual_ms.unwrap_or(self.fence_after_ms_max))
    }

    /// Returns the longest fence duration of any runner, including planned restarts and revocations.
    pub(crate) fn longest(&self) -> Duration {
        let revoked = self.revoked.iter().map(|revocation| revocation.left_ms);
        Duration::from_millis(revoked.fold(self.fence_after_ms_max, u64::max))
    }

    /// Returns the runners whose right to run is revoked.
    pub fn revoked(&self) -> &[Revocation] {
        &self.revoked
    }

    /// Returns the nodes with a planned restart, each with its extended fence duration.
    pub fn extended(&self) -> impl Iterator<Item = (&NodeId, Duration)> {
        self.extended.iter().map(|(node, ms)| (node, Duration::from_millis(*ms)))
    }

    /// Returns true if a node has offered this user or capability within the week before `wall_ms`.
    pub fn was_offered(&self, name: &str, wall_ms: u64) -> bool {
        self.users.get(name).is_some_and(|at_ms| wall_ms.saturating_sub(*at_ms) < OFFER_RETENTION_MS)
    }

    /// Records the users and capabilities that a node offers. Returns true if the record has changed.
    pub(crate) fn offer(&mut self, offered: &[String], wall_ms: u64) -> bool {
        let changed = record_offers(&mut self.users, offered, wall_ms);
        self.revision += u64::from(changed);
        changed
    }

    /// Changes the usual fence duration and the extensions for planned restarts.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut u64, &mut BTreeMap<NodeId, u64>)) {
        let mut usual = self.usual_ms.unwrap_or(self.fence_after_ms_max);
        change(&mut usual, &mut self.extended);
        let most = self.extended.values().copied().max();
        self.fence_after_ms_max = most.map_or(usual, |most| most.max(usual));
        self.usual_ms = most.is_some().then_some(usual);
        self.revision += 1;
    }
}

/// Users and capabilities that nodes have recently offered, each with the time at which it was recorded, in Unix milliseconds.
type OfferTimes = BTreeMap<String, u64>;

/// Records the users and capabilities that a node offers. Returns true if `known` has changed and must be written to the log.
fn record_offers(known: &mut OfferTimes, users: &[String], wall_ms: u64) -> bool {
    let is_old = |at_ms: &u64| wall_ms.saturating_sub(*at_ms) >= REFRESHED_MS;
    let stale: Vec<_> = users.iter().filter(|user| known.get(*user).is_none_or(is_old)).cloned().collect();
    if stale.is_empty() {
        return false;
    }
    known.retain(|_, at_ms| wall_ms.saturating_sub(*at_ms) < OFFER_RETENTION_MS);
    let mut written = false;
    for user in stale {
        if known.len() < USERS_MAX || known.contains_key(&user) {
            known.insert(user, wall_ms);
            written = true;
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{META_KEY, Record, decode, encode, unwrap};

    #[test]
    fn an_extension_is_seen_by_every_release_and_leaves_no_trace() {
        #[derive(Deserialize)]
        struct Former {
            fence_after_ms_max: u64,
        }
        let node: NodeId = "n1".parse().expect("valid");
        let mut meta = Meta::default();
        meta.change(|usual, _| *usual = 30_000);
        let before = meta.clone();
        meta.change(|_, extended| {
            extended.insert(node.clone(), 90_000);
        });
        let bytes = encode(&meta);
        let former: Former = unwrap(&bytes).expect("a former release reads it");
        assert_eq!(former.fence_after_ms_max, 90_000, "it knows of no extension, and waits for everybody");
        let Ok(Record::Meta(read)) = decode(META_KEY, &bytes) else { panic!("this one reads it") };
        assert_eq!((&read, read.usual()), (&meta, Duration::from_secs(30)));
        meta.change(|_, extended| {
            extended.remove(&node);
        });
        assert_eq!(Meta { revision: before.revision, ..meta }, before);
    }

    #[test]
    fn users_are_remembered_for_a_week_and_written_down_daily() {
        let day = REFRESHED_MS;
        let mut known = OfferTimes::new();
        let [backup, nobody] = [["backup".to_owned()], ["nobody".to_owned()]];
        assert!(record_offers(&mut known, &backup, 0));
        assert!(!record_offers(&mut known, &backup, day - 1));
        assert!(record_offers(&mut known, &backup, day));
        assert!(record_offers(&mut known, &nobody, 8 * day));
        assert_eq!(known.into_keys().collect::<Vec<_>>(), nobody, "a week has passed");
        let mut known = OfferTimes::new();
        let many: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
        assert!(record_offers(&mut known, &many, 0));
        assert_eq!(known.len(), USERS_MAX);
        assert!(!record_offers(&mut known, &many, 1), "for those without room nothing is written again");
        assert!(record_offers(&mut known, &many, day));
        assert_eq!(known.values().filter(|at_ms| **at_ms == day).count(), USERS_MAX);
    }
}
