//! Deletion of snapshots and log segments that a newer snapshot replaces.

use std::io;

use super::disk::Disk;
use super::{segment, snapshot};

/// Deletes all but the newest `kept` snapshots, and the segments that only the deleted ones need.
pub(super) fn keep(disk: &dyn Disk, kept: usize) -> io::Result<()> {
    let names = disk.list()?;
    let oldest = names.iter().rev().filter_map(|name| snapshot::zxid_of(name)).nth(kept.saturating_sub(1));
    oldest.map_or(Ok(()), |oldest| before(disk, oldest))
}

/// Deletes everything that precedes the snapshot at `oldest`, which must be intact and durable.
pub(super) fn before(disk: &dyn Disk, oldest: i64) -> io::Result<()> {
    let names = disk.list()?;
    let remove = |zxid_of: fn(&str) -> Option<i64>| {
        let mut older = names.iter().filter(|name| zxid_of(name).is_some_and(|zxid| zxid < oldest));
        older.try_for_each(|name| disk.remove(name))
    };
    remove(snapshot::zxid_of)?;
    // The deletion of old snapshots must be durable before their segments are deleted: a snapshot without its segment is treated
    // as damage.
    disk.sync_names()?;
    remove(segment::base_of)
}
