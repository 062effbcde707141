//! Records of the task log and their encoding: the absolute state of each task or schedule, in MessagePack with named fields.

mod account;
mod charge;
mod compact;
mod end_cause;
mod entry;
mod failure;
mod final_states;
mod fingerprint;
mod history;
mod hook;
mod keys;
mod meta;
mod output;
mod page;
mod polling;
mod queries;
mod references;
#[cfg(test)]
mod released;
mod returned;
mod run;
mod run_nodes;
mod schedule;
mod settings;
mod task;
mod trimming;

use bytes::Bytes;
use proto::TaskId;
use proto::message::UPGRADE_HINT;
use proto::task::TaskState;
use serde::{Deserialize, Serialize};

pub use self::account::Account;
pub(crate) use self::charge::{Charge, Use};
pub use self::end_cause::EndCause;
pub use self::entry::Owner;
pub(crate) use self::entry::{Part, part_key, part_number};
pub(crate) use self::final_states::{FinalStates, final_states_key, final_states_page, purged_view};
pub use self::fingerprint::Fingerprint;
pub(crate) use self::fingerprint::OwnerDigest;
pub(crate) use self::hook::needs_hook;
pub use self::hook::{has_own_hook, hook_key, hook_of};
pub use self::keys::{
    backfill_task, boot_task, hook_task, node_key, quota_key, schedule_key, tick_task, unique_key,
};
pub(crate) use self::keys::{configured_key, key_alias, key_key, next_key, pause_key};
pub use self::meta::{Meta, Revocation};
pub use self::output::output_sizes;
pub(crate) use self::page::Page;
pub use self::page::{record_bytes, rules_bytes};
pub use self::polling::Polling;
pub use self::references::{
    DECISION_ENTRY, INHERITED_ENTRY, PAYLOAD_ENTRIES, REGISTERED_ENTRIES, quota_bytes, references_in,
};
pub(crate) use self::references::{may_have_references, references_in_entry};
pub use self::returned::Returned;
pub use self::run::{Restarted, RunRecord};
pub use self::run_nodes::NodeRecord;
pub use self::schedule::{BackfillRecord, Declaration, Schedule, ScheduleProgress};
pub(crate) use self::settings::{Configured, DrainedNode, KindPause, KindQuota, Pause};
pub use self::task::{Spared, Suspicion, Task, Transition};

/// Key of the [`Meta`] record in the log. No task has this ID.
pub(crate) const META_KEY: u128 = 0;

/// Newest record format that this release can read. Records with a later format are rejected, because they could be misread.
const FORMAT: u32 = 2;

/// Format of records that do not name their kind: tasks and [`Meta`].
const PLAIN: u32 = 1;

/// Format of records that name their kind, such as `schedule`. The first releases, which support only tasks, reject them.
const OF_A_KIND: u32 = 2;

/// The kind tag of [`Schedule`] records.
const SCHEDULE: &str = "schedule";

/// The kind tag of [`DrainedNode`] records.
pub(crate) const NODE: &str = "node";

/// The kind tag of [`Pause`] records.
pub(crate) const PAUSE: &str = "pause";

/// The kind tag of [`KindQuota`] records.
pub(crate) const QUOTA: &str = "quota";

/// The kind tag of [`Configured`] records.
pub(crate) const CONFIGURED: &str = "configuration";

/// The kind tag of [`Key`] records.
pub(crate) const KEY: &str = "key";

/// The kind tag of [`FinalStates`] records.
pub(crate) const FINAL_STATES: &str = "final-states";

/// The kind tag of [`Part`] records.
pub(crate) const ENTRY: &str = "entry";

/// Number of bytes for which memory is reserved before a record is encoded. Most records are smaller.
const RECORD_BYTES: usize = 256;

/// The idempotency key of a purged task, retained so that a repeated submission is still recognized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) key: String,
    pub(crate) task: TaskId,
    /// Final state of the purged task.
    pub(crate) state: TaskState,
    pub(crate) finished_ms: u64,
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    /// Fingerprint of the purged task. None if a release before 0.3.0 wrote the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spec: Option<Fingerprint>,
    /// Account of the purged task. Releases before 0.4.0 omit it.
    #[serde(default, rename = "a")]
    pub(crate) account: Account,
    /// Whether the key identifies the delivery of a webhook. Requires feature level 7.
    #[serde(default, rename = "d", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_delivery: bool,
}

/// Reason why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// A later release wrote the record in a newer format.
    #[error(
        "record {key:032x} has format {format}, but this release supports formats up to {FORMAT}{UPGRADE_HINT}"
    )]
    Newer {
        /// Key of the record.
        key: u128,
        /// Format of the record.
        format: u32,
    },
    /// A later release wrote a new kind of record.
    #[error("record {key:032x} has kind {kind:?}, which this release does not support{UPGRADE_HINT}")]
    Unknown {
        /// Key of the record.
        key: u128,
        /// Kind of the record.
        kind: String,
    },
    /// The record does not decode.
    #[error("record {key:032x} is corrupt")]
    Damaged {
        /// Key of the record.
        key: u128,
        /// Error of the decoder.
        source: msgpack::Error,
    },
}

impl Unreadable {
    /// Returns true if the record was written by a later release, which could read it.
    pub const fn is_newer(&self) -> bool {
        matches!(self, Self::Newer { .. } | Self::Unknown { .. })
    }
}

#[derive(Serialize)]
struct Wrapped<'a, T> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    k: Option<&'a str>,
    r: &'a T,
}

#[derive(Deserialize)]
struct Head {
    v: u32,
    #[serde(default)]
    k: Option<String>,
}

#[derive(Deserialize)]
struct Unwrapped<T> {
    r: T,
}

/// Content of one record of the task log.
#[derive(Debug)]
pub(crate) enum Record {
    Meta(Meta),
    Task(Box<Task>),
    Schedule(Box<Schedule>),
    Node(Box<DrainedNode>),
    Pause(Box<Pause>),
    Quota(Box<KindQuota>),
    Configured(Box<Configured>),
    Key(Box<Key>),
    FinalStates(FinalStates),
    Entry(Box<Part>),
}

/// Encodes a task or the [`Meta`] record for the log.
pub(crate) fn encode<T: Serialize>(record: &T) -> Bytes {
    wrap(&Wrapped { v: PLAIN, k: None, r: record })
}

/// Encodes a schedule for the log.
pub(crate) fn encode_schedule(schedule: &Schedule) -> Bytes {
    wrap(&Wrapped { v: OF_A_KIND, k: Some(SCHEDULE), r: schedule })
}

/// Encodes a record of the given kind for the log. The kind becomes part of the record.
pub(crate) fn encode_kind<T: Serialize>(kind: &str, record: &T) -> Bytes {
    wrap(&Wrapped { v: OF_A_KIND, k: Some(kind), r: record })
}

/// Encodes the value of an entry.
pub(crate) fn encode_value<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(value, &mut bytes);
    bytes
}

fn wrap<T: Serialize>(wrapped: &Wrapped<'_, T>) -> Bytes {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    write(wrapped, &mut bytes);
    Bytes::copy_from_slice(&bytes)
}

fn write<T: Serialize + ?Sized>(value: &T, to: &mut Vec<u8>) {
    rmp_serde::encode::write_named(to, value)
        .expect("plain data with string keys always encodes into memory");
}

/// Encodes many tasks for the log, each into memory of exactly its size.
#[derive(Debug, Default)]
pub(crate) struct TaskEncoder(Vec<u8>);

impl TaskEncoder {
    pub(crate) fn encode(&mut self, task: &Task) -> Bytes {
        self.0.clear();
        self.0.reserve(RECORD_BYTES + task.spec.payload.len());
        write(&Wrapped { v: PLAIN, k: None, r: task }, &mut self.0);
        Bytes::copy_from_slice(&self.0)
    }
}

/// Decodes a record that is known to be a task of a supported format.
pub(crate) fn decode_task(bytes: &[u8]) -> Option<Task> {
    unwrap(bytes).ok()
}

/// Decodes the record that the log holds under `key`.
///
/// # Errors
/// The record is damaged, or was written by a later release.
pub(crate) fn decode(key: u128, bytes: &[u8]) -> Result<Record, Unreadable> {
    let damaged = |source| Unreadable::Damaged { key, source };
    let head: Head = msgpack::from_slice(bytes).map_err(damaged)?;
    match (head.v, head.k.as_deref()) {
        (..=PLAIN, _) if key == META_KEY => unwrap(bytes).map(Record::Meta),
        (..=PLAIN, _) => unwrap(bytes).map(|task| Record::Task(Box::new(task))),
        (OF_A_KIND, Some(SCHEDULE)) => unwrap(bytes).map(|schedule| Record::Schedule(Box::new(schedule))),
        (OF_A_KIND, Some(NODE)) => unwrap(bytes).map(|node| Record::Node(Box::new(node))),
        (OF_A_KIND, Some(PAUSE)) => unwrap(bytes).map(|pause| Record::Pause(Box::new(pause))),
        (OF_A_KIND, Some(QUOTA)) => unwrap(bytes).map(|quota| Record::Quota(Box::new(quota))),
        (OF_A_KIND, Some(CONFIGURED)) => {
            unwrap(bytes).map(|configured| Record::Configured(Box::new(configured)))
        }
        (OF_A_KIND, Some(KEY)) => unwrap(bytes).map(|kept| Record::Key(Box::new(kept))),
        (OF_A_KIND, Some(FINAL_STATES)) => unwrap(bytes).map(Record::FinalStates),
        (OF_A_KIND, Some(ENTRY)) => unwrap(bytes).map(|part| Record::Entry(Box::new(part))),
        (OF_A_KIND, kind) => {
            return Err(Unreadable::Unknown { key, kind: kind.unwrap_or("none").to_owned() });
        }
        (format, _) => return Err(Unreadable::Newer { key, format }),
    }
    .map_err(damaged)
}

fn unwrap<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, msgpack::Error> {
    msgpack::from_slice::<Unwrapped<T>>(bytes).map(|unwrapped| unwrapped.r)
}

#[cfg(test)]
mod tests {
    use proto::ScheduleId;
    use proto::schedule::ScheduleSpec;
    use proto::task::TaskSpec;

    use super::*;

    #[test]
    fn a_schedule_is_no_task_to_a_release_that_knows_of_tasks_alone() {
        let schedule = Schedule {
            backfill: None,
            declaration: None,
            name: "nightly".parse().expect("valid"),
            id: ScheduleId::from_u128(7),
            revision: 3,
            spec: ScheduleSpec::new("@daily", TaskSpec::new("noop", vec![1])),
            created_ms: 5,
            skew_ms: 0,
            paused: false,
            configured: false,
            progress: ScheduleProgress::default(),
        };
        let bytes = encode_schedule(&schedule);
        // Such a release checks the format first.
        assert!(msgpack::from_slice::<Head>(&bytes).is_ok_and(|head| head.v > PLAIN));
        match decode(schedule.key(), &bytes).expect("this one reads it") {
            Record::Schedule(read) => assert_eq!(*read, schedule),
            other => panic!("{other:?}"),
        }
        let unknown = wrap(&Wrapped { v: OF_A_KIND, k: Some("calendar"), r: &1 });
        let said = decode(9, &unknown).expect_err("of a later release").to_string();
        assert!(said.contains("\"calendar\"") && said.contains("upgrade this node"), "{said}");
    }
}
