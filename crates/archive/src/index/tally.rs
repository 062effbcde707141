//! Counters and histograms of finished tasks, which can be added and subtracted.

use std::collections::BTreeMap;

use proto::archive::{Figures, Grouping};
use proto::job;
use proto::task::{TaskState, TaskView};
use serde::{Deserialize, Serialize};

use super::Version;
use crate::format::Columns;

/// The period that one rollup covers.
pub(crate) const HOUR_MS: u64 = 3_600_000;

/// The ratio between the bounds of a histogram bucket. The error of 1% leaves room for rounding to whole milliseconds.
const BUCKET_RATIO: f64 = 1.02;

/// The tasks of one job, schedule or kind in one period. The counts are signed, because a tally can also be a difference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tally {
    #[serde(rename = "s")]
    succeeded: i64,
    #[serde(rename = "f")]
    failed: i64,
    #[serde(rename = "c")]
    cancelled: i64,
    /// The number of tasks whose usage is known.
    #[serde(rename = "n")]
    commands: i64,
    #[serde(rename = "t")]
    cpu_ms: i64,
    /// A maximum cannot be subtracted, so it remains until the rollup of its hour is empty.
    #[serde(rename = "m")]
    peak_memory_bytes: u64,
    /// The number of successful tasks in each bucket.
    #[serde(rename = "d")]
    durations: BTreeMap<u16, i64>,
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
            p50_ms: self.percentile(50),
            p95_ms: self.percentile(95),
            cpu_mean_ms: count(self.cpu_ms).checked_div(count(self.commands)),
            peak_memory_bytes: (self.commands > 0).then_some(self.peak_memory_bytes),
        }
    }

    pub(super) fn encode(&self) -> String {
        // Numbers can always be serialized.
        serde_json::to_string(self).unwrap_or_default()
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    fn count(&mut self, task: &TaskView) {
        match task.state {
            TaskState::Succeeded => {
                self.succeeded += 1;
                if let Some(ms) = Columns::of(task).duration_ms {
                    *self.durations.entry(bucket(ms)).or_default() += 1;
                }
            }
            TaskState::Cancelled => self.cancelled += 1,
            _ => self.failed += 1,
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
        for (bucket, count) in &other.durations {
            let sum = self.durations.entry(*bucket).or_default();
            combine(sum, *count);
            if *sum == 0 {
                self.durations.remove(bucket);
            }
        }
    }

    /// Returns a percentile by the nearest-rank method.
    fn percentile(&self, percent: i64) -> Option<u64> {
        let total: i64 = self.durations.values().sum();
        let mut seen = 0;
        let (bucket, _) = self.durations.iter().find(|(_, count)| {
            seen += **count;
            seen * 100 >= total * percent
        })?;
        Some(middle_ms(*bucket))
    }
}

/// The prefix under which functions are stored among the kinds. It sorts last, so that many functions cannot displace a kind.
pub(crate) const FUNCTION_PREFIX: char = '~';

/// The tallies of a group of records, by grouping, name and hour.
#[derive(Clone, Debug, Default)]
pub(super) struct Tallies(BTreeMap<(Grouping, String, u64), Tally>);

impl Tallies {
    pub(super) fn count(&mut self, task: &TaskView) {
        let (spec, hour) = (&task.spec, Version::of(task).finished_ms / HOUR_MS);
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
        ];
        for (by, name) in names {
            if let Some(name) = name {
                self.0.entry((by, name.to_owned(), hour)).or_default().count(task);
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

    pub(super) fn encode(&self) -> String {
        // Numbers and strings can always be serialized.
        serde_json::to_string(&self.iter().collect::<Vec<_>>()).unwrap_or_default()
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str::<Vec<_>>(text).ok().map(|tallies| Self(tallies.into_iter().collect()))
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

fn bucket(ms: u64) -> u16 {
    if ms == 0 { 0 } else { (ms as f64).log(BUCKET_RATIO).round() as u16 + 1 }
}

fn middle_ms(bucket: u16) -> u64 {
    if bucket == 0 { 0 } else { BUCKET_RATIO.powi(i32::from(bucket) - 1).round() as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_accurate_to_two_percent() {
        for ms in (0..5_000).chain((13..63).map(|bits| (1 << bits) + 12_345)) {
            assert!(middle_ms(bucket(ms)).abs_diff(ms) <= ms / 50, "{ms}");
        }
    }
}
