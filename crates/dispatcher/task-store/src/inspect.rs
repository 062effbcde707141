//! Records of the task log in readable form, without a running dispatcher.

use std::collections::BTreeMap;
use std::time::Duration;

use coord::log::BodyRef;
use coord::log::reading::Entry;
use proto::job::Job;
use proto::schedule::Origin;
use proto::task::TaskState;
use serde::{Serialize, Serializer};

use crate::record::{self, Owner, Record, Schedule, ScheduleProgress, Unreadable};

/// A decoded record of the task log, for inspection. It is serialized with the same field names as in the log.
#[derive(Debug)]
pub struct Inspected(Record);

/// Decodes the record that the task log holds under `key`.
///
/// # Errors
/// The record is corrupt, or was written by a later release.
pub fn inspect(key: u128, bytes: &[u8]) -> Result<Inspected, Unreadable> {
    record::decode(key, bytes).map(Inspected)
}

impl Inspected {
    /// Returns the kind of the record, such as `task` or `schedule`.
    pub const fn kind(&self) -> &'static str {
        match &self.0 {
            Record::Meta(_) => "meta",
            Record::Task(_) => "task",
            Record::Schedule(_) => "schedule",
            Record::Node(_) => record::NODE,
            Record::Pause(_) => record::PAUSE,
            Record::Quota(_) => record::QUOTA,
            Record::Configured(_) => record::CONFIGURED,
            Record::Key(_) => record::KEY,
            Record::FinalStates(_) => record::FINAL_STATES,
            Record::Entry(_) => record::ENTRY,
        }
    }

    /// Returns the task's state, if the record is a task.
    pub fn state(&self) -> Option<TaskState> {
        match &self.0 {
            Record::Task(task) => Some(task.state()),
            _ => None,
        }
    }

    /// Returns the schedule, if the record is one.
    pub fn schedule(&self) -> Option<&Schedule> {
        let Record::Schedule(schedule) = &self.0 else { return None };
        Some(schedule)
    }

    /// Returns the schedule and the tick, if the record is the task of a regular tick.
    pub fn tick(&self) -> Option<&Origin> {
        let Record::Task(task) = &self.0 else { return None };
        task.regular_origin().filter(|origin| !origin.triggered)
    }

    /// Returns the job definitions in `records` by name. The records must be in the order of their keys.
    pub fn jobs(records: &mut dyn Iterator<Item = &Self>) -> BTreeMap<String, Job> {
        let mut values = BTreeMap::<_, Vec<u8>>::new();
        for record in records {
            if let Record::Entry(part) = &record.0
                && part.owner == Owner::Jobs
            {
                values.entry((part.first, &part.name)).or_default().extend(&part.data);
            }
        }
        let mut jobs = BTreeMap::new();
        // A later version replaces an earlier one. Incomplete versions and other values do not decode.
        for ((_, name), value) in values {
            jobs.extend(msgpack::from_slice(&value).ok().map(|job| (name.clone(), job)));
        }
        jobs
    }

    /// Returns the longest time for which any runner may run attempts without leader contact, or `None` if the record does not
    /// contain it.
    pub fn fence(&self) -> Option<Duration> {
        match &self.0 {
            Record::Meta(meta) => Some(meta.longest()),
            _ => None,
        }
    }

    /// Returns the time for which an attempt may run beyond the [fence](Self::fence), if the record is a task that may be running.
    pub fn tolerance(&self) -> Option<Duration> {
        let Record::Task(task) = &self.0 else { return None };
        let may_run = !task.state().is_final() || task.attempts.iter().any(|attempt| attempt.end.is_none());
        may_run.then(|| task.tolerance())
    }

    /// Returns where the task's payload and result are stored, if the record does not contain them.
    pub fn bodies(&self) -> Vec<BodyRef> {
        match &self.0 {
            Record::Task(task) => task.bodies().cloned().collect(),
            _ => Vec::new(),
        }
    }
}

impl Schedule {
    /// Returns the log record that sets the schedule's progress, for a log that has no leader.
    pub fn record_with(&self, progress: ScheduleProgress) -> Entry {
        let next = Self { revision: self.revision.saturating_add(1), progress, ..self.clone() };
        Entry { key: next.key(), revision: next.revision, body: Some(record::encode_schedule(&next)) }
    }
}

impl Serialize for Inspected {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Record::Meta(meta) => meta.serialize(to),
            Record::Task(task) => task.serialize(to),
            Record::Schedule(schedule) => schedule.serialize(to),
            Record::Node(node) => node.serialize(to),
            Record::Pause(pause) => pause.serialize(to),
            Record::Quota(quota) => quota.serialize(to),
            Record::Configured(configured) => configured.serialize(to),
            Record::Key(key) => key.serialize(to),
            Record::FinalStates(states) => states.serialize(to),
            Record::Entry(part) => part.serialize(to),
        }
    }
}
