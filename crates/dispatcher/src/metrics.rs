//! The leader's counters and histograms.
//!
//! Decisions are ahead of the log, and a counter cannot be decremented. Increments therefore wait in [`Counted`] for their
//! commit.

use std::time::Duration;

use instruments::{ByName, ByValue, Counter, Durations, Registry, Table, Value};
use proto::task::TaskState;
use task_engine::Rejection;
use task_store::{Tally, TickTally};

/// Number of task kinds that are counted separately, besides those that this node runs. Each has up to 24
/// series.
const KINDS_MAX: usize = 200;

/// Number of schedules whose ticks are counted separately. Those of further schedules are counted together.
pub(crate) const SCHEDULES_MAX: usize = 500;

/// Bounds of the buckets for the time until a task is started, in seconds: from 5 ms to an hour.
const START: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0];

/// Bounds of the buckets for a worker's attempt, in seconds: from 10 ms to an hour.
const WORKER_ATTEMPT: &[f64] =
    &[0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0];

/// Bounds of the buckets for a commit, in seconds.
const COMMIT: &[f64] = &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// Final state of a task, as a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Final(TaskState);

impl Value for Final {
    const LABEL: &'static str = "state";
}

impl strum::VariantArray for Final {
    const VARIANTS: &'static [Self] = &[
        Self(TaskState::Succeeded),
        Self(TaskState::Failed),
        Self(TaskState::Cancelled),
        Self(TaskState::TimedOut),
        Self(TaskState::Lost),
        Self(TaskState::Dead),
    ];
}

impl From<Final> for &'static str {
    fn from(state: Final) -> Self {
        state.0.as_str()
    }
}

/// The outcome of a schedule's tick, as a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
enum TickOutcome {
    Succeeded,
    Failed,
    Overlapped,
    Missed,
}

impl Value for TickOutcome {
    const LABEL: &'static str = "outcome";
}

/// Counters of a leader. Clones share their values, which span all terms of a node. The default value is not exported.
#[derive(Clone, Debug)]
pub struct Metrics {
    accepted: Counter,
    rejected: ByValue<Rejection>,
    ended: ByName<ByValue<Final>>,
    attempts_failed: ByName<Counter>,
    worker_attempts: ByName<Durations>,
    start_delay: Durations,
    pub(crate) log_commit: Durations,
    ticks: ByName<ByValue<TickOutcome>>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new([])
    }
}

impl Metrics {
    /// Creates counters for a node that runs these kinds of tasks. Counters for other kinds are created on first use.
    pub fn new(kinds: impl IntoIterator<Item = String>) -> Self {
        let kinds: Vec<_> = kinds.into_iter().collect();
        Self {
            accepted: Counter::default(),
            rejected: ByValue::default(),
            attempts_failed: ByName::new("kind", kinds.clone(), KINDS_MAX, Counter::default),
            ended: ByName::new("kind", kinds, KINDS_MAX, ByValue::default),
            worker_attempts: ByName::new("kind", [], KINDS_MAX, || Durations::new(WORKER_ATTEMPT)),
            start_delay: Durations::new(START),
            log_commit: Durations::new(COMMIT),
            ticks: ByName::new("schedule", [], SCHEDULES_MAX, ByValue::default),
        }
    }

    /// Exports the counters.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("tasks_accepted", "Number of tasks accepted", self.accepted.clone());
        registry.register("tasks_refused", "Number of submitted tasks rejected", self.rejected.clone());
        registry.register("tasks_ended", "Number of tasks finished", self.ended.clone());
        let help = "Number of attempts that failed or were lost, including those that are retried";
        registry.register("attempts_failed", help, self.attempts_failed.clone());
        let help = "Duration of the attempts that workers have finished, from their assignment";
        registry.register("worker_attempt_seconds", help, self.worker_attempts.clone());
        let help = "Time that tasks spent waiting for a slot before their first attempt started";
        registry.register("start_delay_seconds", help, self.start_delay.clone());
        registry.register(
            "log_commit_seconds",
            "Duration of commits to the task log",
            self.log_commit.clone(),
        );
        let help = "Number of schedule ticks by outcome: the task succeeded, the task failed, or the tick was \
             skipped";
        registry.register("schedule_ticks", help, self.ticks.clone());
    }

    /// Returns the usage of the labels whose values come from users.
    pub fn tables(&self) -> [Table; 2] {
        [self.ended.table("kind_labels"), self.ticks.table("schedule_labels")]
    }

    pub(crate) fn count_rejected(&self, reason: Rejection, tasks: usize) {
        self.rejected.of(reason).inc_by(tasks as u64);
    }

    /// Adds the counts of committed changes.
    pub(crate) fn count(&self, Counted { tally, start_delays }: Counted) {
        self.accepted.inc_by(tally.accepted);
        for (kind, states) in tally.ended {
            for (state, tasks) in states {
                self.ended.of(&kind).of(Final(state)).inc_by(tasks);
            }
        }
        for (kind, attempts) in tally.failed_attempts {
            self.attempts_failed.of(&kind).inc_by(attempts);
        }
        for (kind, durations) in tally.worker_attempts {
            let histogram = self.worker_attempts.of(&kind);
            durations.into_iter().for_each(|took| histogram.observe(took));
        }
        for (schedule, TickTally { succeeded, failed, overlapped, missed }) in tally.ticks {
            let ticks = self.ticks.of(schedule.as_str());
            ticks.of(TickOutcome::Succeeded).inc_by(succeeded);
            ticks.of(TickOutcome::Failed).inc_by(failed);
            ticks.of(TickOutcome::Overlapped).inc_by(overlapped);
            ticks.of(TickOutcome::Missed).inc_by(missed);
        }
        for waited in start_delays {
            self.start_delay.observe(waited);
        }
    }
}

/// The counts of one turn, which are added to the metrics once its changes have committed.
#[derive(Debug)]
pub(crate) struct Counted {
    pub(crate) tally: Tally,
    /// For each task whose first attempt was started, the time that it had waited for a slot.
    pub(crate) start_delays: Vec<Duration>,
}
