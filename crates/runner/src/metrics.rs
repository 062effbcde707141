//! The runner's metrics.

use std::time::Duration;

use instruments::{ByName, ByValue, Durations, Registry, Value};
use prometheus_client::metrics::gauge::Gauge;
use proto::runner::Outcome;
use proto::task::AttemptEnd;

/// Number of task kinds that get their own label value, in addition to those that this node runs.
const KINDS_MAX: usize = 32;

/// Bounds of the buckets for the duration of an attempt, in seconds: from 10 ms to a day.
const ATTEMPT: &[f64] = &[0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0, 14_400.0, 86_400.0];

/// The result of an attempt, as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum End {
    Succeeded,
    Failed,
    Signaled,
    TimedOut,
    Cancelled,
    Lost,
}

impl Value for End {
    const LABEL: &'static str = "end";
}

impl From<&AttemptEnd> for End {
    fn from(end: &AttemptEnd) -> Self {
        match end {
            AttemptEnd::Exited { code: 0 } => Self::Succeeded,
            AttemptEnd::Exited { .. } | AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. } => {
                Self::Failed
            }
            AttemptEnd::Signaled { .. } => Self::Signaled,
            AttemptEnd::TimedOut | AttemptEnd::NoProgress { .. } => Self::TimedOut,
            AttemptEnd::Cancelled => Self::Cancelled,
            AttemptEnd::Lost { .. } => Self::Lost,
        }
    }
}

/// Counters of a runner. Clones share their values, and the default is not exported.
#[derive(Clone, Debug)]
pub struct Metrics {
    ended: ByName<ByValue<End>>,
    took: ByName<Durations>,
    unremovable: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new([])
    }
}

impl Metrics {
    /// Creates counters for a node that runs these kinds of tasks.
    pub fn new(kinds: impl IntoIterator<Item = String>) -> Self {
        let kinds: Vec<_> = kinds.into_iter().collect();
        Self {
            ended: ByName::new("kind", kinds.iter().cloned(), KINDS_MAX, ByValue::default),
            took: ByName::new("kind", kinds, KINDS_MAX, || Durations::new(ATTEMPT)),
            unremovable: Gauge::default(),
        }
    }

    /// Exports the counters.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("attempts_ended", "Attempts that finished on this node", self.ended.clone());
        registry.register(
            "attempt_seconds",
            "Duration of attempts that finished on this node",
            self.took.clone(),
        );
        registry.register(
            "unremovable_files",
            "Files, directories and mount points of finished attempts that this node could not remove",
            self.unremovable.clone(),
        );
    }

    pub(crate) fn set_unremovable(&self, entries: u64) {
        self.unremovable.set(i64::try_from(entries).unwrap_or(i64::MAX));
    }

    pub(crate) fn ended(&self, kind: &str, outcome: &Outcome) {
        self.ended.of(kind).of((&outcome.end).into()).inc();
        if let Some(started_ms) = outcome.started_ms {
            let took = Duration::from_millis(outcome.ended_ms.saturating_sub(started_ms));
            self.took.of(kind).observe(took);
        }
    }
}
