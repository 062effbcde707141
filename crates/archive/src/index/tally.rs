//! Counters and histograms of finished tasks, which can be added and subtracted.

use std::collections::BTreeMap;

use proto::archive::{Figures, Grouping};
use proto::job;
use proto::task::{TaskState, TaskView};

use super::histogram::Histogram;
use super::{Version, varint};
use crate::format::Columns;

/// The unit of time in tallies and rollups.
pub(crate) const MINUTE_MS: u64 = 60_000;

/// An hour, in minutes.
pub(crate) const HOUR: u64 = 60;

/// The tasks of one job, schedule or kind in one period. The counts are signed, because a tally can also be a difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    succeeded: i64,
    failed: i64,
    cancelled: i64,
    /// The number of tasks whose usage is known.
    commands: i64,
    cpu_ms: i64,
    /// A maximum cannot be subtracted, so it remains until the rollup of its period is empty.
    peak_memory_bytes: u64,
    /// The durations of the successful tasks.
    durations: Histogram,
    waits: Histogram,
}

impl Tally {
    pub(super) fn add(&mut self, other: &Self) {
        self.combine(other, 1);
        self.peak_memory_bytes = self.peak_memory_bytes.max(other.peak_memory_bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.succeeded <= 0 && self.failed <= 0 && self.cancelled <= 0
    }

    pub(super) fn figures(&self, at_ms: u64) -> Figures {
        let count = |count: i64| u64::try_from(count).unwrap_or(0);
        Figures {
            at_ms,
            succeeded: count(self.succeeded),
            failed: count(self.failed),
            cancelled: count(self.cancelled),
            p50_ms: self.durations.percentile(50),
            p95_ms: self.durations.percentile(95),
            cpu_mean_ms: count(self.cpu_ms).checked_div(count(self.commands)),
            peak_memory_bytes: (self.commands > 0).then_some(self.peak_memory_bytes),
            wait_p50_ms: self.waits.percentile(50),
            wait_p95_ms: self.waits.percentile(95),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let peak_memory_bytes = self.peak_memory_bytes.cast_signed();
        for number in
            [self.succeeded, self.failed, self.cancelled, self.commands, self.cpu_ms, peak_memory_bytes]
        {
            varint::write(&mut bytes, number);
        }
        self.durations.write(&mut bytes);
        self.waits.write(&mut bytes);
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).filter(|_| bytes.is_empty())
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            succeeded: varint::read(bytes)?,
            failed: varint::read(bytes)?,
            cancelled: varint::read(bytes)?,
            commands: varint::read(bytes)?,
            cpu_ms: varint::read(bytes)?,
            peak_memory_bytes: varint::read(bytes)?.cast_unsigned(),
            durations: Histogram::read(bytes)?,
            waits: Histogram::read(bytes)?,
        })
    }

    fn count(&mut self, task: &TaskView) {
        match task.state {
            TaskState::Succeeded => {
                self.succeeded += 1;
                if let Some(ms) = Columns::of(task).duration_ms {
                    self.durations.count(ms);
                }
            }
            TaskState::Cancelled => self.cancelled += 1,
            _ => self.failed += 1,
        }
        if let Some(ms) = queue_wait_ms(task) {
            self.waits.count(ms);
        }
        if let Some(usage) = task.attempts.last().and_then(|attempt| attempt.usage.as_deref()) {
            self.commands += 1;
            self.cpu_ms = self.cpu_ms.wrapping_add(usage.cpu_ms.cast_signed());
            self.peak_memory_bytes = self.peak_memory_bytes.max(usage.peak_memory_bytes);
        }
    }

    fn combine(&mut self, other: &Self, sign: i64) {
        let combine = |sum: &mut i64, value: i64| *sum = sum.wrapping_add(value.wrapping_mul(sign));
        combine(&mut self.succeeded, other.succeeded);
        combine(&mut self.failed, other.failed);
        combine(&mut self.cancelled, other.cancelled);
        combine(&mut self.commands, other.commands);
        combine(&mut self.cpu_ms, other.cpu_ms);
        self.durations.combine(&other.durations, sign);
        self.waits.combine(&other.waits, sign);
    }
}

/// The prefix under which functions are stored among the kinds. It sorts last, so that many functions cannot displace a kind.
pub(crate) const FUNCTION_PREFIX: char = '~';

/// The name under which the sum of all kinds is stored among the kinds.
pub(super) const ALL_KINDS: &str = "";

/// The tallies of a group of records, by grouping, name and minute.
#[derive(Clone, Debug, Default)]
pub(super) struct Tallies(BTreeMap<(Grouping, String, u64), Tally>);

impl Tallies {
    pub(super) fn count(&mut self, task: &TaskView) {
        let spec = &task.spec;
        let minute = Version::of(task).finished_ms / MINUTE_MS;
        let function = function_of(spec).map(|name| format!("{FUNCTION_PREFIX}{}/{name}", spec.kind));
        let is_gate = spec.rules().step.as_ref().is_some_and(|step| step.gate.is_some());
        let has_kind = spec.rules().workflow || !(job::is_run(spec) || is_gate);
        let names = [
            (Grouping::Job, spec.rules().job.as_ref().map(|job| job.as_str())),
            (
                Grouping::Schedule,
                spec.origin.as_ref().filter(|it| !it.backfill).map(|it| it.schedule.as_str()),
            ),
            (Grouping::Kind, has_kind.then_some(spec.kind.as_str())),
            (Grouping::Kind, function.as_deref()),
            // The steps of a workflow are counted, whereas its own duration can include days of waiting.
            (Grouping::Kind, (has_kind && !spec.rules().workflow).then_some(ALL_KINDS)),
        ];
        for (by, name) in names {
            if let Some(name) = name {
                self.0.entry((by, name.to_owned(), minute)).or_default().count(task);
            }
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        for (key, tally) in other.0 {
            self.0.entry(key).or_default().add(&tally);
        }
    }

    pub(super) fn subtract(&mut self, other: Self) {
        for (key, tally) in other.0 {
            self.0.entry(key).or_default().combine(&tally, -1);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&(Grouping, String, u64), &Tally)> {
        self.0.iter()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for ((by, name, minute), tally) in &self.0 {
            for number in [*by as i64, minute.cast_signed(), name.len() as i64] {
                varint::write(&mut bytes, number);
            }
            bytes.extend(name.as_bytes());
            bytes.extend(tally.encode());
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut tallies = Self::default();
        while !bytes.is_empty() {
            let code = varint::read(&mut bytes)?;
            let by = [Grouping::Job, Grouping::Schedule, Grouping::Kind]
                .into_iter()
                .find(|by| *by as i64 == code)?;
            let minute = varint::read(&mut bytes)?.cast_unsigned();
            let length = usize::try_from(varint::read(&mut bytes)?).ok()?;
            let name = str::from_utf8(bytes.split_off(..length)?).ok()?;
            tallies.0.insert((by, name.to_owned(), minute), Tally::read(&mut bytes)?);
        }
        Some(tallies)
    }
}

/// Returns the name of a worker task if it is the dotted path of a function, such as `polls.tasks.greet`.
fn function_of(spec: &proto::task::TaskSpec) -> Option<&str> {
    let is_identifier = |part: &str| {
        part.starts_with(|c: char| !c.is_numeric()) && part.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    let name = spec.name.as_deref().filter(|name| spec.rules().worker && *name != spec.kind)?;
    (name.contains('.') && name.split('.').all(is_identifier)).then_some(name)
}

/// Returns the time for which a task was queued before it last started, or before it timed out without having started.
fn queue_wait_ms(task: &TaskView) -> Option<u64> {
    let started_ms = task.attempts.last().map(|last| last.assigned_ms).or(task.run_started_ms);
    let until_ms = started_ms.or(task.finished_ms.filter(|_| task.state == TaskState::TimedOut))?;
    let latest =
        task.steps.steps.iter().rfind(|step| step.at_ms <= until_ms && step.state != TaskState::Running);
    let ready_ms = latest.map_or(task.submitted_ms, |step| step.until_ms.unwrap_or(step.at_ms));
    Some(until_ms.saturating_sub(ready_ms))
}

#[cfg(test)]
mod tests {
    use proto::history::Step;
    use proto::task::TaskState::{Blocked, Cancelled, Failed, Queued, Retrying, Scheduled, TimedOut};

    use super::*;
    use crate::testing::finished;

    #[test]
    fn the_queue_wait_excludes_delays_dependencies_and_backoffs() {
        let rows: [(&[_], u64); 5] = [
            (&[], 900),
            (&[(100, Scheduled, Some(700)), (700, Queued, None)], 300),
            (&[(100, Scheduled, Some(90_000)), (400, Queued, None)], 600),
            (&[(100, Blocked, None), (950, Queued, None)], 50),
            (&[(200, Retrying, Some(800)), (1_005, Failed, None)], 200),
        ];
        for (steps, expected) in rows {
            let mut task = finished(1, Failed, 1_009).task;
            task.submitted_ms = 100;
            task.steps.steps =
                steps.iter().map(|&(at_ms, state, until_ms)| Step { at_ms, state, until_ms }).collect();
            assert_eq!(queue_wait_ms(&task), Some(expected), "{steps:?}");
        }
    }

    #[test]
    fn tallies_are_decoded_unless_they_are_truncated() {
        let mut tally = Tally {
            succeeded: 127,
            failed: 128,
            cancelled: -1,
            commands: 3,
            cpu_ms: i64::MIN,
            peak_memory_bytes: 1 << 40,
            ..Tally::default()
        };
        for ms in [0, 9, 9, u64::MAX] {
            tally.durations.count(ms);
        }
        tally.waits.count(5);
        for by in [Grouping::Job, Grouping::Schedule, Grouping::Kind] {
            let tallies = Tallies([((by, "café".to_owned(), 30_000_000), tally.clone())].into());
            let bytes = tallies.encode();
            assert_eq!(Tallies::decode(&bytes).unwrap().0, tallies.0);
            assert!((1..bytes.len()).all(|length| Tallies::decode(&bytes[..length]).is_none()));
        }
    }

    #[test]
    fn the_sum_of_all_kinds_excludes_workflows() {
        let mut task = finished(1, Failed, 1_000).task;
        let mut tallies = Tallies::default();
        tallies.count(&task);
        task.spec.rules.get_or_insert_default().workflow = true;
        tallies.count(&task);
        let failed: Vec<_> = tallies.iter().map(|((_, name, _), it)| (name.as_str(), it.failed)).collect();
        assert_eq!(failed, [(ALL_KINDS, 1), ("noop", 2)]);
    }

    #[test]
    fn a_task_that_never_started_has_a_wait_only_if_it_timed_out() {
        for (state, expected) in [(TimedOut, Some(10)), (Cancelled, None)] {
            let mut task = finished(1, state, 1_000).task;
            task.attempts.clear();
            assert_eq!(queue_wait_ms(&task), expected, "{state}");
        }
    }
}
