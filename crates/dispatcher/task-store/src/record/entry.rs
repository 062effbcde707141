//! Records of entries: named values that are too large for a task's record, or that belong to no task.

use bytes::Bytes;
use proto::TaskId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Upper half of the keys of all [`Part`] records. The lower half is the number of the part.
const KEY_PREFIX: u128 = 0x9f1a_15e7_a7e5_0004;

/// The task or the collection that an entry belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// A task. Its entries are purged with it.
    Task(TaskId),
    /// The definitions of jobs.
    Jobs,
    /// The routes of notification targets.
    Routes,
    /// The notices that wait for delivery.
    Notices,
    /// The schedules and jobs whose latest run has failed.
    Failing,
    /// The labels and kinds of nodes, including absent ones.
    Nodes,
    /// The latest boot of each node for which a `@reboot` schedule has run.
    Boots,
    /// The holders of virtual IPs that were last reported.
    Vips,
    /// The progress of archiving.
    Archive,
    /// The summaries of each job's latest purged runs. Requires level 4.
    JobResults,
    /// The summaries of each schedule's latest purged runs. Requires level 4.
    ScheduleResults,
    /// The time from which all IDs are retained. Requires level 4.
    Retention,
    /// The IDs of submissions that resolved to other tasks. Requires level 4.
    Aliases,
    /// The outboxes that relays have reported. Requires level 5.
    Outboxes,
}

/// One part of an entry, as it is stored in the log. A part is written once. Releases before 0.3.0 reject this kind of record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) revision: u64,
    pub(crate) owner: Owner,
    pub(crate) name: String,
    /// The number of the entry's first part. The others follow it without gaps.
    pub(crate) first: u64,
    /// The number of the entry's parts.
    pub(crate) count: u64,
    /// A section of the entry's value in MessagePack.
    #[serde(serialize_with = "serialize_data", deserialize_with = "deserialize_data")]
    pub(crate) data: Bytes,
}

impl Part {
    /// Makes the data share the memory of the part's record, which the log's index retains.
    pub(crate) fn share_data(&mut self, record: &Bytes) {
        if record.ends_with(&self.data) {
            self.data = record.slice(record.len() - self.data.len()..);
        }
    }
}

fn serialize_data<S: Serializer>(data: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(data)
}

fn deserialize_data<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    serde_bytes::deserialize::<Vec<u8>, D>(from).map(Bytes::from)
}

/// Returns the key under which the log stores the part with this number.
pub(crate) fn part_key(number: u64) -> u128 {
    KEY_PREFIX << 64 | u128::from(number)
}

/// Returns the number of the part for which this key is reserved. Returns `None` for all other keys.
pub(crate) const fn part_number(key: u128) -> Option<u64> {
    if key >> 64 == KEY_PREFIX { Some(key as u64) } else { None }
}
