//! ZooKeeper's quota on the part of the tree that contains the log, or the limit of a keeper's disk, which acts as one.
//!
//! Compaction cannot free space under an exhausted quota, because a segment is written before others are deleted. The log
//! therefore limits itself to less than the quota.

use std::sync::Arc;

use super::store::{ReadError, Store};

/// Parent of the nodes in which ZooKeeper stores quotas. The quota of `/a/b` is below `/zookeeper/quota/a/b`.
const QUOTAS: &str = "/zookeeper/quota";

/// Path at which a keeper reports the limits of its disk: a line in the form of a quota, followed by the data directory.
const KEEPER_DISK: &str = "/zookeeper/keeper-disk";

/// The disk of the keeper that stores the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeeperDisk {
    /// The keeper's data directory, on its own machine.
    pub dir: Arc<str>,
    /// True if the volume is nearly full, so that only accepted work should continue.
    pub is_full: bool,
}

/// Hard limits of a ZooKeeper quota, with the amounts that all clients together use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Quota {
    pub(super) bytes: Option<Share>,
    pub(super) nodes: Option<Share>,
}

/// One limit of a quota, with the amount in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) most: u64,
    pub(super) used: u64,
}

impl Share {
    /// Returns how much a client may use in total, if `own` is its share of the current usage. `None` if the usage is above the
    /// limit, which shows that the servers do not enforce it or that it was lowered.
    pub(super) fn of(self, own: u64) -> Option<u64> {
        (self.used <= self.most).then(|| self.most - self.used.saturating_sub(own))
    }
}

/// Reads the hard limits that apply to `path`, set on this node or on one of its ancestors. At most one of them has a
/// quota, because ZooKeeper does not permit nested quotas.
pub(super) async fn read(store: &dyn Store, path: &str) -> Result<Option<Quota>, ReadError> {
    let above = path.match_indices('/').skip(1).map(|(end, _)| &path[..end]);
    for path in above.chain([path]) {
        let Some(limits) = store.get(&format!("{QUOTAS}{path}/zookeeper_limits")).await? else { continue };
        let stats = store.get(&format!("{QUOTAS}{path}/zookeeper_stats")).await?;
        let (limits, stats) = (text(&limits.data), text(stats.as_ref().map_or(&[], |stats| &stats.data)));
        let share = |limit, used| {
            let most = value(&limits, limit).and_then(|most| u64::try_from(most).ok())?;
            let used = value(&stats, used).and_then(|used| u64::try_from(used).ok()).unwrap_or_default();
            Some(Share { most, used })
        };
        let quota = Quota { bytes: share("byteHardLimit", "bytes"), nodes: share("countHardLimit", "count") };
        return Ok((quota != Quota::default()).then_some(quota));
    }
    Ok(None)
}

/// Reads the limits of a keeper's disk. Returns `None` for ZooKeeper, and for a keeper before release 0.5.0.
pub(super) async fn read_disk(store: &dyn Store) -> Result<Option<(Quota, KeeperDisk)>, ReadError> {
    Ok(store.get(KEEPER_DISK).await?.and_then(|report| parse_disk(&text(&report.data))))
}

fn parse_disk(report: &str) -> Option<(Quota, KeeperDisk)> {
    let (limits, dir) = report.split_once('\n')?;
    let number = |name| u64::try_from(value(limits, name)?).ok();
    let bytes = Some(Share { most: number("byteHardLimit")?, used: number("bytes")? });
    Some((Quota { bytes, nodes: None }, KeeperDisk { dir: dir.into(), is_full: number("full")? != 0 }))
}

fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

/// Returns the value called `name` in a text such as `count=5,bytes=-1=;byteHardLimit=1000;countHardLimit=-1`, or `None` if it is
/// missing. A value of -1 means no limit.
fn value(text: &str, name: &str) -> Option<i64> {
    let pairs = text.split([',', ';']).filter_map(|pair| pair.trim().split_once('='));
    let mut found = pairs.filter(|(key, _)| *key == name);
    found.find_map(|(_, value)| value.trim_end_matches('=').trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_zookeeper_writes_is_read() {
        let text = "count=-1,bytes=-1=;byteHardLimit=1048576;countHardLimit=-1";
        assert_eq!(value(text, "byteHardLimit"), Some(1_048_576));
        assert_eq!(value(text, "countHardLimit"), Some(-1));
        assert_eq!(value(text, "bytes"), Some(-1));
        assert_eq!(
            value("count=7,bytes=200", "byteHardLimit"),
            None,
            "ZooKeeper before 3.7 has no hard limits"
        );
    }

    #[test]
    fn others_use_their_part() {
        let rows = [(700, Some(800)), (1_000, Some(500)), (1_700, None)];
        for (used, room) in rows {
            assert_eq!(Share { most: 1_000, used }.of(500), room, "{used}");
        }
        assert_eq!(Share { most: 1_000, used: 400 }.of(500), Some(1_000), "not all of it is counted yet");
    }
}
