//! Records of the task log: the absolute state of each task or schedule, in MessagePack with named fields.

mod compact;
mod final_states;
mod hook;
mod keys;
mod page;
mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coord::log::BodyRef;
use proto::history::Steps;
use proto::progress::{self, Checkpoint};
use proto::schedule::{ScheduleName, ScheduleSpec, Tick, TickCounts};
use proto::task::{Attempt, AttemptEnd, Dependency, TaskSpec, TaskState, TaskView};
use proto::{NodeId, ScheduleId, TaskId};
use serde::{Deserialize, Serialize};

use crate::retry::Spared;
use crate::users::Remembered;

pub(crate) use self::final_states::{FinalStates, final_states_key, final_states_page, purged_view};
pub(crate) use self::hook::{hook_key, hook_of, needs_hook};
pub(crate) use self::keys::{
    configured_key, hook_task, key_key, node_key, pause_key, quota_key, schedule_key, tick_task,
};
pub(crate) use self::page::{Page, record_bytes, rules_bytes};
pub(crate) use self::settings::{Configured, DrainedNode, KindQuota, Pause};

/// Key of the [`Meta`] record in the log. No task has this id.
pub(crate) const META_KEY: u128 = 0;

/// Newest format of records that this release can read. Records with a later format are refused, because they could be misread.
const FORMAT: u32 = 2;

/// Format of records that do not name their kind: tasks and [`Meta`].
const PLAIN: u32 = 1;

/// Format of records that name their kind, such as `schedule`. The first releases, which know only tasks, refuse these records.
const OF_A_KIND: u32 = 2;

/// Name by which [`Schedule`] records are recognised in the log.
const SCHEDULE: &str = "schedule";

/// Name by which [`DrainedNode`] records are recognised in the log.
pub(crate) const NODE: &str = "node";

/// Name by which [`Pause`] records are recognised in the log.
pub(crate) const PAUSE: &str = "pause";

/// Name by which [`KindQuota`] records are recognised in the log.
pub(crate) const QUOTA: &str = "quota";

/// Name by which [`Configured`] records are recognised in the log.
pub(crate) const CONFIGURED: &str = "configuration";

/// Name by which [`Key`] records are recognised in the log.
pub(crate) const KEY: &str = "key";

/// Name by which [`FinalStates`] records are recognised in the log.
pub(crate) const FINAL_STATES: &str = "final-states";

/// Number of attempts that a task's record keeps, so that it fits into a segment of the log.
pub(crate) const ATTEMPTS_KEPT: usize = 8;

/// Maximum length of the message with which an attempt ended, in bytes. Longer messages are cut.
const MESSAGE_BYTES_MAX: usize = 512;

/// Number of bytes for which memory is reserved before a record is encoded. Most records are smaller.
const RECORD_BYTES: usize = 256;

/// Number of bytes from which records no longer share their memory.
const SHARED_BYTES_MAX: usize = 32 * 1024;

/// A task as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    /// Number of the task in the order of submission.
    pub(crate) order: u64,
    /// The task as it was submitted. A large payload is stored separately, at the place that `body` names.
    #[serde(serialize_with = "proto::task::without_defaults")]
    pub(crate) spec: TaskSpec,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<BodyRef>,
    pub(crate) state: TaskState,
    pub(crate) submitted_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) finished_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) not_before_ms: Option<u64>,
    /// Number of the newest attempt. Numbers are never reused.
    pub(crate) attempt_count: u32,
    /// Number of failed attempts since the task was submitted, or since an operator last retried it.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) failed: u32,
    /// Number of lost attempts since the task was submitted, or since an operator last retried it.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) lost: u32,
    /// Numbers of consecutive attempts that ended through no fault of the task and did not use up a retry.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) spared: Spared,
    #[serde(default, skip_serializing_if = "Vec::is_empty", serialize_with = "compact::attempts")]
    pub(crate) attempts: Vec<Attempt>,
    /// Tasks that have yet to end before this one can start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waits_for: Vec<Dependency>,
    /// Reason for the end of the task, if its attempts do not show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<Box<str>>,
    /// Last state that an attempt has saved, from which the next attempt can continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checkpoint: Option<Box<Checkpoint>>,
    /// Description of processes of the attempt that its node has no permission to end. None if there are no such processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left: Option<Box<str>>,
    /// True if the task has failed and the command that runs after a failure has yet to be created.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) hook_due: bool,
    /// Progress that the running attempt has reported. It is kept in memory only.
    #[serde(skip)]
    pub(crate) progress: Option<Box<progress::Progress>>,
    /// Time until which retention spares the task because a client uses it, in milliseconds since 1970. It is kept in memory only.
    #[serde(skip)]
    pub(crate) held_until_ms: u64,
    /// Changes of the task's state that cannot be seen from the other fields.
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "compact::steps")]
    pub(crate) history: Option<Box<Steps>>,
}

impl Task {
    /// Returns the attempt with this number. Old attempts may have been dropped from the record.
    pub(crate) fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.iter().rev().find(|attempt| attempt.number == number)
    }

    /// Adds an attempt. If there are too many, the oldest ended attempts are dropped.
    pub(crate) fn push_attempt(&mut self, attempt: Attempt) {
        self.attempt_count = attempt.number;
        (self.progress, self.left) = (None, None);
        if self.attempts.len() >= ATTEMPTS_KEPT
            && let Some(oldest) = self.attempts.iter().position(|attempt| attempt.end.is_some())
        {
            self.attempts.remove(oldest);
        }
        if self.attempts.is_empty() {
            // Most tasks have one, and a list grows to four at first.
            self.attempts.reserve_exact(1);
        }
        self.attempts.push(attempt);
    }

    /// Records how and when an attempt ended, unless its end is already recorded.
    pub(crate) fn end_attempt(&mut self, number: u32, end: AttemptEnd, at_ms: u64) {
        if let Some(attempt) =
            self.attempts.iter_mut().find(|attempt| attempt.number == number && attempt.end.is_none())
        {
            attempt.end = Some(shorten(end));
            attempt.ended_ms = Some(at_ms);
            if number == self.attempt_count {
                (self.progress, self.left) = (None, None);
            }
        }
    }

    /// Returns the task as users see it. `payload` tells whether to include the payload, the history and the checkpoint.
    pub(crate) fn view(&self, payload: bool) -> TaskView {
        let spec = if payload || self.spec.payload.is_empty() {
            self.spec.clone()
        } else {
            TaskSpec {
                payload: Vec::new(),
                kind: self.spec.kind.clone(),
                name: self.spec.name.clone(),
                labels: self.spec.labels.clone(),
                idempotency_key: self.spec.idempotency_key.clone(),
                rules: self.spec.rules.clone(),
                origin: self.spec.origin.clone(),
                owner: self.spec.owner.clone(),
                ..self.spec
            }
        };
        TaskView {
            id: self.id,
            revision: self.revision,
            spec,
            state: self.state,
            submitted_ms: self.submitted_ms,
            finished_ms: self.finished_ms,
            not_before_ms: self.not_before_ms,
            attempt_count: self.attempt_count,
            attempts: self.attempts.clone(),
            waits_for: self.waits_for.clone(),
            note: self.note.as_deref().map(str::to_owned),
            steps: self.history.as_deref().filter(|_| payload).cloned().unwrap_or_default(),
            progress: self.progress.as_deref().cloned(),
            checkpoint: self.checkpoint.as_deref().filter(|_| payload).cloned(),
        }
    }
}

/// Shortens the message with which an attempt ended, so that a runner cannot make a record too large for the log.
fn shorten(mut end: AttemptEnd) -> AttemptEnd {
    if let AttemptEnd::Lost { reason: text }
    | AttemptEnd::Failed { message: text }
    | AttemptEnd::Refused { message: text } = &mut end
        && text.len() > MESSAGE_BYTES_MAX
    {
        let cut = (0..=MESSAGE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(cut);
        text.push('…');
    }
    end
}

/// Puts a task into a final state, and clears the fields that only an unfinished task needs.
pub(crate) fn finish(task: &mut Task, state: TaskState, wall_ms: u64) {
    task.state = state;
    task.finished_ms = Some(wall_ms);
    task.not_before_ms = None;
    task.waits_for = Vec::new();
    if state == TaskState::Succeeded {
        task.checkpoint = None;
    }
}

/// Idempotency key of a task that has been forgotten. It is kept so that another submission with the same key is still
/// recognised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) key: String,
    pub(crate) task: TaskId,
    /// Final state of the forgotten task.
    pub(crate) state: TaskState,
    pub(crate) finished_ms: u64,
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
}

/// Values that concern the whole cluster: how long runners may go on without contact to the leader, and the users and abilities
/// that nodes offer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    /// The longest time that any runner may go on without contact to the leader, in milliseconds. It includes the values in
    /// `extended`, because earlier releases read only this field.
    fence_after_ms_max: u64,
    /// The longest time that applies apart from planned restarts, in milliseconds. None if no restart is planned, because
    /// `fence_after_ms_max` then has this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    usual_ms: Option<u64>,
    /// For each node that is about to be restarted, how long it may go on without contact to the leader, in milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    extended: BTreeMap<NodeId, u64>,
    /// Users and abilities that nodes have recently offered to the commands that they run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) users: Remembered,
}

impl Meta {
    /// Returns the longest time that any runner may go on without contact to the leader, apart from planned restarts.
    pub(crate) fn usual(&self) -> Duration {
        Duration::from_millis(self.usual_ms.unwrap_or(self.fence_after_ms_max))
    }

    /// Returns the longest time that any runner may go on without contact to the leader, including planned restarts.
    pub(crate) const fn longest(&self) -> Duration {
        Duration::from_millis(self.fence_after_ms_max)
    }

    /// Returns the nodes with a planned restart, and how long each may go on without contact to the leader.
    pub(crate) fn extended(&self) -> impl Iterator<Item = (&NodeId, Duration)> {
        self.extended.iter().map(|(node, ms)| (node, Duration::from_millis(*ms)))
    }

    /// Changes the usual time that runners may go on without contact to the leader, and the longer times for planned restarts.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut u64, &mut BTreeMap<NodeId, u64>)) {
        let mut usual = self.usual_ms.unwrap_or(self.fence_after_ms_max);
        change(&mut usual, &mut self.extended);
        let most = self.extended.values().copied().max();
        self.fence_after_ms_max = most.map_or(usual, |most| most.max(usual));
        self.usual_ms = most.is_some().then_some(usual);
        self.revision += 1;
    }
}

/// A schedule as it is stored in the log. Whenever the schedule creates tasks, its record is written after these tasks, so that
/// none is lost if the leader fails in between.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Schedule {
    pub(crate) name: ScheduleName,
    pub(crate) id: ScheduleId,
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    pub(crate) spec: ScheduleSpec,
    pub(crate) created_ms: u64,
    #[serde(default)]
    pub(crate) paused: bool,
    /// True if the schedule came with the cluster's configuration.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) configured: bool,
    pub(crate) progress: Progress,
}

/// How far a schedule has come: which of its due times have been handled, and with what result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Time up to which all due times of the schedule have been handled, in milliseconds since 1970.
    pub(crate) until_ms: u64,
    /// Difference between the schedule's time zone and UTC at `until_ms`, in seconds. None in records of the first release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) offset_s: Option<i32>,
    #[serde(default)]
    pub(crate) last: Option<Tick>,
    /// Task that the schedule created last.
    #[serde(default)]
    pub(crate) last_task: Option<TaskId>,
    /// Number of due times for which the schedule created no task, because `last_task` had not finished.
    #[serde(default)]
    pub(crate) skipped_for_it: u64,
    /// Number of tasks that were created late, for missed due times, since the last one that was created on time.
    #[serde(default)]
    pub(crate) made_good: u32,
    #[serde(default)]
    pub(crate) counts: TickCounts,
}

impl Schedule {
    /// Returns the key under which the schedule is stored in the log.
    pub(crate) fn key(&self) -> u128 {
        schedule_key(&self.name)
    }
}

/// Reason why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(
        "record {key:032x} was written in format {format}, this release reads up to {FORMAT}: upgrade this node"
    )]
    Newer { key: u128, format: u32 },
    #[error("record {key:032x} is of the kind {kind:?}, which this release does not know: upgrade this node")]
    Unknown { key: u128, kind: String },
    #[error("record {key:032x} is damaged")]
    Damaged { key: u128, source: rmp_serde::decode::Error },
}

impl Unreadable {
    /// Returns true if the record was written by a later release, which could read it.
    pub(crate) const fn is_newer(&self) -> bool {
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

fn wrap<T: Serialize>(wrapped: &Wrapped<'_, T>) -> Bytes {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    write(wrapped, &mut bytes);
    Bytes::from(bytes)
}

fn write<T: Serialize>(wrapped: &Wrapped<'_, T>, to: &mut Vec<u8>) {
    rmp_serde::encode::write_named(to, wrapped)
        .expect("plain data with string keys always encodes into memory");
}

/// Encodes many tasks for the log. Their records share memory, which saves an allocation for each. It is freed with the last of
/// them, so whoever keeps a record for long has to copy it.
#[derive(Debug)]
pub(crate) struct TaskEncoder {
    record: Vec<u8>,
    shared: BytesMut,
}

impl TaskEncoder {
    /// Prepares to encode about `tasks` records.
    pub(crate) fn new(tasks: usize) -> Self {
        let bytes = (tasks * RECORD_BYTES).min(SHARED_BYTES_MAX);
        Self { record: Vec::with_capacity(RECORD_BYTES), shared: BytesMut::with_capacity(bytes) }
    }

    pub(crate) fn encode(&mut self, task: &Task) -> Bytes {
        self.record.clear();
        write(&Wrapped { v: PLAIN, k: None, r: task }, &mut self.record);
        if self.shared.capacity() < self.record.len() {
            self.shared = BytesMut::with_capacity(self.record.len().max(SHARED_BYTES_MAX));
        }
        self.shared.extend_from_slice(&self.record);
        self.shared.split().freeze()
    }
}

/// Decodes the record that the log holds under `key`.
///
/// # Errors
/// The record is damaged, or was written by a later release.
pub(crate) fn decode(key: u128, bytes: &[u8]) -> Result<Record, Unreadable> {
    let damaged = |source| Unreadable::Damaged { key, source };
    let head: Head = rmp_serde::from_slice(bytes).map_err(damaged)?;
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
        (OF_A_KIND, kind) => {
            return Err(Unreadable::Unknown { key, kind: kind.unwrap_or("none").to_owned() });
        }
        (format, _) => return Err(Unreadable::Newer { key, format }),
    }
    .map_err(damaged)
}

fn unwrap<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    rmp_serde::from_slice::<Unwrapped<T>>(bytes).map(|unwrapped| unwrapped.r)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_no_task_to_a_release_that_knows_of_tasks_alone() {
        let schedule = Schedule {
            name: "nightly".parse().expect("valid"),
            id: ScheduleId::from_u128(7),
            revision: 3,
            spec: ScheduleSpec::new("@daily", TaskSpec::new("noop", vec![1])),
            created_ms: 5,
            paused: false,
            configured: false,
            progress: Progress::default(),
        };
        let bytes = encode_schedule(&schedule);
        // What such a release looks at first.
        assert!(rmp_serde::from_slice::<Head>(&bytes).is_ok_and(|head| head.v > PLAIN));
        match decode(schedule.key(), &bytes).expect("this one reads it") {
            Record::Schedule(read) => assert_eq!(*read, schedule),
            other => panic!("{other:?}"),
        }
        let unknown = wrap(&Wrapped { v: OF_A_KIND, k: Some("calendar"), r: &1 });
        let said = decode(9, &unknown).expect_err("of a later release").to_string();
        assert!(said.contains("\"calendar\"") && said.contains("upgrade this node"), "{said}");
    }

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
}
