//! Acknowledges the failed runs whose work a successful repetition has done, so that nobody retries them.
//!
//! The acknowledgment is the only record of a repair. It outlives the repetition, and a retry removes it.

use proto::TaskId;
use proto::operate::Annotation;
use proto::placement::NODE_LABEL;
use proto::task::TaskState;

use super::Database;
use crate::record::Task;

/// Number of failures that one success examines.
const FAILURES_MAX: usize = 100;

/// The text before the ID of the repetition, in the reason of an acknowledgment.
const REASON_PREFIX: &str = "repaired by run ";

impl Task {
    /// Returns the run that has successfully repeated this failed one.
    pub fn repaired_by(&self) -> Option<TaskId> {
        self.acknowledged.as_ref()?.reason.as_deref()?.strip_prefix(REASON_PREFIX)?.parse().ok()
    }

    /// Returns true if the task is a backfill, a repetition or a retry of a run.
    pub(super) fn can_repair(&self) -> bool {
        self.spec.rules().repeats.is_some()
            || self.spec.origin.is_some()
                && (self.is_backfill() || self.is_repetition() || self.was_retried())
    }
}

impl Database {
    /// Acknowledges the failures that the successful run `id` has repaired.
    pub(super) fn acknowledge_repaired(&mut self, id: TaskId) {
        let Some(run) = self.get(id).filter(|run| run.state() == TaskState::Succeeded) else { return };
        let annotation = Annotation {
            by: Some("taskd".to_owned()),
            reason: Some(format!("{REASON_PREFIX}{id}")),
            at_ms: run.finished_ms.unwrap_or(self.wall_ms),
        };
        let failures = self.failures_of_same_tick(run).unwrap_or_else(|| self.repeated_failures(run));
        for failure in failures {
            self.change(failure, |task| task.acknowledged = Some(Box::new(annotation.clone())));
        }
    }

    /// Returns the failures with the schedule, the time and the parameters of `run`, if it has a schedule.
    fn failures_of_same_tick(&self, run: &Task) -> Option<Vec<TaskId>> {
        let origin = run.spec.origin.as_deref()?;
        let node = run.spec.labels.get(NODE_LABEL);
        // The runs of `@reboot` on different nodes can share a tick.
        let covers_all_nodes =
            self.schedule(&origin.schedule).is_some_and(|it| it.spec.task.labels.get(NODE_LABEL) == node);
        let failures = self.failures_of_tick(&origin.schedule, origin.tick_ms).take(FAILURES_MAX);
        let repaired = failures.filter(|failure| {
            self.has_schedule_params(run)
                && self.has_schedule_params(failure)
                && (covers_all_nodes || failure.spec.labels.get(NODE_LABEL) == node)
        });
        Some(repaired.map(Task::id).collect())
    }

    /// Returns the failures that a manual run repeats with unchanged parameters, directly or indirectly.
    fn repeated_failures(&self, run: &Task) -> Vec<TaskId> {
        let original =
            |run: &&Task| self.get(run.spec.rules().repeats.filter(|_| self.has_schedule_params(run))?);
        let originals = std::iter::successors(original(&run), original).take(FAILURES_MAX);
        originals.filter(|it| it.state().is_failure() && it.acknowledged.is_none()).map(Task::id).collect()
    }
}
