//! Reports the capacity of the server's disk to clients.
//!
//! The report is read like the data of a znode, but appears in no listing and cannot be watched. The first line has the form of a
//! ZooKeeper quota, and the rest is the data directory:
//!
//! ```text
//! bytes=1200,byteHardLimit=5000000,full=0
//! /var/lib/taskd/keeper
//! ```

use super::Core;
use crate::wire::{Reply, Stat};

const PATH: &str = "/zookeeper/keeper-disk";

/// The limits of the server's disk.
#[derive(Clone, Debug)]
pub struct DiskReport {
    /// The data directory.
    pub dir: String,
    /// Size of the largest state that the disk can hold, in bytes.
    pub data_bytes_max: u64,
    /// True if clients should not accept new work.
    pub is_full: bool,
}

impl Core {
    /// Replaces the report that clients can read.
    pub fn report_disk(&mut self, report: DiskReport) {
        self.disk = Some(report);
    }

    /// Returns the report if `path` names it.
    pub(super) fn disk_report(&self, path: &str) -> Option<Reply> {
        let DiskReport { dir, data_bytes_max, is_full } = self.disk.as_ref().filter(|_| path == PATH)?;
        let bytes = self.state.image_bytes();
        // Clients ignore a quota that is exceeded, because ZooKeeper may not enforce it.
        let limit = bytes.max(*data_bytes_max);
        let text = format!("bytes={bytes},byteHardLimit={limit},full={}\n{dir}", u8::from(*is_full));
        let stat = Stat { data_length: i32::try_from(text.len()).unwrap_or(i32::MAX), ..Stat::default() };
        Some(Reply::Data { data: Some(text.into()), stat })
    }
}
