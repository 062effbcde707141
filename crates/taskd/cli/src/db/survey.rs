//! Analyzes the contents and problems of a task log. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coord::log::BodyRef;
use coord::log::reading::{Segment, Stored};
use proto::task::TaskState;
use task_store::{Inspected, Unreadable, inspect};

/// The maximum number of problems of one kind that are listed individually. The others are only counted.
const REPORTED_MAX: usize = 100;

/// Data of a cluster as read from the coordination service: the task log, and what is needed to check it.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) log: Stored,
    /// Names of the parts into which large payloads are split, with their sizes in bytes.
    pub(crate) parts: BTreeMap<String, u64>,
    /// The cluster's epoch, which is the number of its newest leader's term. `None` if it is not stored.
    pub(crate) epoch: Option<u64>,
}

/// The newest entry that the log has for a key. Each task, schedule or setting has a key of its own.
#[derive(Debug)]
pub(crate) struct Newest {
    pub(crate) revision: u64,
    /// Number of the log segment that contains the entry.
    pub(crate) segment: u64,
    bytes: u64,
    /// The decoded record, or the reason why it cannot be decoded. `None` if the entry deletes the key.
    pub(crate) record: Option<Result<Inspected, Unreadable>>,
}

/// The result of analyzing a cluster's task log.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The log's segments by number, without those that cannot be read.
    pub(crate) segments: BTreeMap<u64, Segment>,
    pub(crate) bytes: u64,
    pub(crate) keys: BTreeMap<u128, Newest>,
    /// Number of entries that newer entries for the same key have replaced.
    pub(crate) dead: u64,
    /// Descriptions of damage that prevents a replay or implies data loss.
    pub(crate) problems: Vec<String>,
    /// Informational messages that do not indicate damage.
    pub(crate) notes: Vec<String>,
    /// Names of parts of large payloads that belong to no task.
    pub(crate) unreferenced: BTreeSet<String>,
    pub(crate) unreferenced_bytes: u64,
}

impl Survey {
    pub(crate) fn of(found: &Found) -> Self {
        let mut survey = Self::default();
        survey.chain(found);
        survey.replay();
        survey.bodies(&found.parts);
        survey
    }

    /// Decodes the segments of the log, and reports segments that are missing, unreadable, or out of order.
    fn chain(&mut self, found: &Found) {
        let segments = &found.log.segments;
        if segments.is_empty() && found.log.begun {
            self.problems.push("all segments of the task log are missing".to_owned());
        }
        for pair in segments.windows(2) {
            let (before, after) = (pair[0].sequence, pair[1].sequence);
            match after - before {
                1 => {}
                2 => self.problems.push(format!("segment {} is missing", before + 1)),
                _ => self.problems.push(format!("segments {} to {} are missing", before + 1, after - 1)),
            }
        }
        let mut epoch = 0;
        for raw in segments {
            let name = raw.sequence;
            self.bytes += raw.plain_bytes() as u64;
            let segment = match raw.decode() {
                Ok(segment) => segment,
                Err(error) => {
                    self.problems.push(format!("cannot read segment {name}: {error}"));
                    continue;
                }
            };
            if segment.sequence != name {
                self.problems
                    .push(format!("segment {name} contains the wrong sequence number {}", segment.sequence));
            }
            if segment.epoch < epoch {
                let now = segment.epoch;
                self.problems.push(format!(
                    "segment {name} has epoch {now}, but an earlier segment has epoch {epoch}"
                ));
            }
            epoch = epoch.max(segment.epoch);
            self.segments.insert(name, segment);
        }
        if let (Some(first), Some((_, tail))) = (segments.first(), self.segments.last_key_value())
            && segments.last().is_some_and(|last| last.sequence == tail.sequence)
            && tail.oldest != first.sequence
        {
            let (oldest, first) = (tail.oldest, first.sequence);
            self.problems.push(format!("the task log starts at segment {first}, expected segment {oldest}"));
        }
        if let Some(known) = found.epoch.filter(|known| *known < epoch) {
            self.problems.push(format!(
                "the task log has segments from epoch {epoch}, but the cluster epoch is {known}: the \
                 epoch counter was recreated, so a new leader cannot block writes from earlier leaders"
            ));
        }
    }

    /// Finds the newest entry for every key, and reports entries that are unreadable or out of order.
    fn replay(&mut self) {
        let mut back = Vec::new();
        for (name, segment) in &self.segments {
            for entry in &segment.entries {
                let (key, revision) = (entry.key, entry.revision);
                if let Some(newest) = self.keys.get(&key) {
                    self.dead += 1;
                    if revision < newest.revision {
                        let (newer, there) = (newest.revision, newest.segment);
                        back.push(format!(
                            "segment {name} has revision {revision} of {key:032x}, which is older \
                             than revision {newer} in segment {there}"
                        ));
                        continue;
                    }
                }
                let record = entry.body.as_ref().map(|body| inspect(key, body));
                let newest = Newest { revision, segment: *name, bytes: entry.bytes(), record };
                self.keys.insert(key, newest);
            }
        }
        let unreadable = self.keys.iter().filter_map(|(key, newest)| match &newest.record {
            Some(Err(error)) => {
                Some(format!("{key:032x} in segment {}: {}", newest.segment, text::with_causes(error)))
            }
            _ => None,
        });
        let unreadable: Vec<_> = unreadable.collect();
        self.report(back);
        self.report(unreadable);
    }

    /// Reports large payloads of which parts are missing, and notes parts that belong to no task.
    fn bodies(&mut self, parts: &BTreeMap<String, u64>) {
        let mut wanted = BTreeSet::new();
        let mut missing = Vec::new();
        for (key, body) in self.references() {
            // A corrupt record can have a size so large that listing its parts would exhaust memory.
            if body.bytes() > proto::FRAME_BYTES_MAX as u64 {
                missing.push(format!(
                    "the payload of task {key:032x} has an invalid size of {} bytes",
                    body.bytes()
                ));
                continue;
            }
            let names = body.parts();
            let lost = names.iter().filter(|name| !parts.contains_key(*name)).count();
            if lost > 0 && !self.has_succeeded(key) {
                missing
                    .push(format!("{lost} of {} payload parts of task {key:032x} are missing", names.len()));
            }
            wanted.extend(names);
        }
        let loose = parts.iter().filter(|(name, _)| !wanted.contains(*name));
        let (names, bytes): (Vec<_>, Vec<u64>) = loose.map(|(name, bytes)| (name.clone(), *bytes)).unzip();
        (self.unreferenced, self.unreferenced_bytes) = (names.into_iter().collect(), bytes.iter().sum());
        if !self.unreferenced.is_empty() {
            self.notes.push(format!(
                "{} payload parts ({} bytes) are unreferenced; unless they belong to a submission in \
                 progress, the next leader will delete them",
                self.unreferenced.len(),
                self.unreferenced_bytes
            ));
        }
        self.report(missing);
    }

    fn report(&mut self, mut problems: Vec<String>) {
        let more = problems.len().saturating_sub(REPORTED_MAX);
        problems.truncate(REPORTED_MAX);
        self.problems.append(&mut problems);
        if more > 0 {
            self.problems.push(format!("and {more} more similar problems"));
        }
    }

    /// Returns the references to large payloads in live records, each with its record's key.
    pub(crate) fn references(&self) -> Vec<(u128, BodyRef)> {
        let live =
            self.keys.iter().filter_map(|(key, newest)| Some((key, newest.record.as_ref()?.as_ref().ok()?)));
        live.flat_map(|(key, record)| record.bodies().into_iter().map(|body| (*key, body))).collect()
    }

    /// Returns true if the task has succeeded. Its payload and result may then be missing: a busy leader purges them continuously,
    /// also while the log is being read, and clients report them as expired.
    pub(crate) fn has_succeeded(&self, key: u128) -> bool {
        let record = self.keys.get(&key).and_then(|newest| newest.record.as_ref()?.as_ref().ok());
        record.and_then(|record| record.state()) == Some(proto::task::TaskState::Succeeded)
    }

    /// Returns true if a live record appears to refer to a large value, which is stored in the archive.
    pub(crate) fn has_large_values(&self) -> bool {
        let marker = proto::value::MARKER.as_bytes();
        let entries = self.segments.values().flat_map(|segment| &segment.entries);
        entries
            .filter(|entry| self.keys.get(&entry.key).is_some_and(|newest| newest.revision == entry.revision))
            .filter_map(|entry| entry.body.as_ref())
            .any(|body| body.windows(marker.len()).any(|bytes| bytes[0] == marker[0] && bytes == marker))
    }

    /// Returns the size of all live records, in bytes.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.keys.values().filter(|newest| newest.record.is_some()).map(|newest| newest.bytes).sum()
    }

    pub(crate) fn tombstones(&self) -> usize {
        self.keys.values().filter(|newest| newest.record.is_none()).count()
    }

    /// Returns the readable live records in the order of their keys.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Inspected> {
        self.keys.values().filter_map(|newest| newest.record.as_ref()?.as_ref().ok())
    }

    /// Returns the longest time for which, according to the log, a node may run tasks without leader contact.
    pub(crate) fn fence(&self) -> Duration {
        let fence = self.live().filter_map(Inspected::fence).max().unwrap_or_default();
        fence.saturating_add(self.live().filter_map(Inspected::tolerance).max().unwrap_or_default())
    }

    /// Counts the live records by kind, such as task or schedule.
    pub(crate) fn kinds(&self) -> BTreeMap<&'static str, u64> {
        self.live().fold(BTreeMap::new(), |mut kinds, record| {
            *kinds.entry(record.kind()).or_default() += 1;
            kinds
        })
    }

    /// Counts tasks by state.
    pub(crate) fn states(&self) -> BTreeMap<TaskState, u64> {
        self.live().filter_map(Inspected::state).fold(BTreeMap::new(), |mut states, state| {
            *states.entry(state).or_default() += 1;
            states
        })
    }
}
