//! The schedules and the problems that connected workers declare.

use std::collections::BTreeSet;
use std::time::Duration;

use placement::{Fleet, Now};
use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::finding::{Finding, finding};
use task_store::Schedule;

use super::{PROBLEMS_MAX, Workers};

/// The end of the kind of Celery's ticks. Workers remove these schedules without an operator.
const BEAT_KIND_SUFFIX: &str = ".taskd.beat";

impl Workers {
    /// Checks that a schedule can be removed, by a leader that has been serving for `serving`.
    ///
    /// # Errors
    /// A worker declares it, or may do so once it has reached this leader.
    pub(crate) fn check_undeclared(
        &self,
        now: Now,
        schedule: &Schedule,
        fleet: &Fleet,
        serving: Duration,
    ) -> Result<(), ApiError> {
        let name = schedule.name();
        let message = if let Some(worker) = self.declarer_of(now, schedule, fleet) {
            format!(
                "the connected worker {worker} declares the schedule {name}: remove it from the \
                 application, or run taskd schedule pause {name}"
            )
        } else if schedule.spec.task.kind.ends_with(BEAT_KIND_SUFFIX) && !self.are_all_known(serving) {
            format!("a worker that declares the schedule {name} may still be reconnecting; try again shortly")
        } else {
            return Ok(());
        };
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }

    /// Returns a connected worker that declares a schedule. Only workers of its owner or of its kind count.
    fn declarer_of(&self, now: Now, schedule: &Schedule, fleet: &Fleet) -> Option<&NodeId> {
        let task = &schedule.spec.task;
        let runs_kind = |name| fleet.get(name).is_some_and(|it| it.capacity.kinds.contains(&task.kind));
        self.sessions
            .iter()
            .filter(|(_, worker)| !worker.is_leaving && now.at.since(worker.seen) <= self.silence_max())
            .filter(|(_, worker)| worker.schedules.contains(schedule.name()))
            .find_map(|(name, worker)| (worker.principal == task.owner || runs_kind(name)).then_some(name))
    }

    /// Returns whether a worker's application has another version with different schedules, or has just had
    /// one. Returns `None` if the worker has no declaration, or if such a version may still be reconnecting.
    pub(crate) fn has_other_version(&self, now: Now, worker: &NodeId, serving: Duration) -> Option<bool> {
        // Every connected worker receives a response within this time, so none misses a short-lived version.
        let has_other = self.deployments.has_other_version(worker, now.at, self.silence_max())?;
        (has_other || self.are_all_known(serving)).then_some(has_other)
    }

    /// Returns the distinct problems that the connected workers report.
    pub fn problems(&self) -> Vec<Finding> {
        // Problems are taken round-robin, so that one application cannot hide those of another.
        let all = (0..PROBLEMS_MAX).flat_map(|index| {
            let connected = self.sessions.iter().filter(|(_, worker)| !worker.is_leaving);
            connected.filter_map(move |(name, worker)| Some((name, worker, worker.problems.get(index)?)))
        });
        let (mut seen, hint) = (BTreeSet::new(), "correct the application, and restart its workers");
        all.filter(|(.., text)| seen.insert(*text))
            .take(PROBLEMS_MAX)
            .map(|(name, worker, text)| match worker.relay {
                Some(_) => finding(
                    format!("relay {name} reports: {text}"),
                    Some("check the relay's log".to_owned()),
                    None,
                ),
                None => finding(format!("worker {name} reports: {text}"), Some(hint.to_owned()), None),
            })
            .collect()
    }
}
