//! Counts of accepted tasks, finished tasks and schedule ticks, from which the caller derives its metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::message::without_output;
use proto::schedule::{ScheduleName, TickCounts};
use proto::task::{AttemptEnd, TaskState};

use crate::record::{Schedule, Task};

/// Counts of the changes since the last [`Database::take_tally`](crate::Database::take_tally).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of new tasks.
    pub accepted: u64,
    /// Number of tasks that finished, by kind and final state.
    pub ended: BTreeMap<String, BTreeMap<TaskState, u64>>,
    /// Number of failed or lost attempts that count against the retries of their tasks, by kind.
    pub failed_attempts: BTreeMap<String, u64>,
    /// Number of these attempts by kind and by the pattern of their error, which includes no output.
    pub errors: BTreeMap<String, BTreeMap<String, u64>>,
    /// Durations of the attempts that workers have finished, by kind.
    pub worker_attempts: BTreeMap<String, Vec<Duration>>,
    /// Results of ticks, for each schedule that had any.
    pub ticks: BTreeMap<ScheduleName, TickTally>,
}

/// Number of a schedule's ticks, by result. Triggered runs are not ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TickTally {
    /// Ticks whose task succeeded.
    pub succeeded: u64,
    /// Ticks whose task finished in any other state.
    pub failed: u64,
    /// Ticks that were skipped because another run had not finished.
    pub overlapped: u64,
    /// Ticks that were skipped because they were too old.
    pub missed: u64,
}

impl Tally {
    /// Returns true if nothing was counted.
    pub fn is_empty(&self) -> bool {
        self.accepted == 0
            && self.ended.is_empty()
            && self.failed_attempts.is_empty()
            && self.worker_attempts.is_empty()
            && self.ticks.is_empty()
    }

    pub(crate) fn count_accepted(&mut self, task: &Task) {
        self.accepted += u64::from(!task.is_decision());
        if task.state().is_final() {
            self.count_ended(task);
        }
    }

    pub(crate) fn count_ended(&mut self, task: &Task) {
        // A workflow and its decisions have the same kind.
        if task.is_decision() {
            return;
        }
        // The kind is copied once per tally, not once per task.
        if let Some(states) = self.ended.get_mut(&task.spec.kind) {
            *states.entry(task.state()).or_default() += 1;
        } else {
            self.ended.insert(task.spec.kind.clone(), BTreeMap::from([(task.state(), 1)]));
        }
        if let Some(origin) = task.regular_origin().filter(|origin| !origin.triggered) {
            let ticks = self.ticks.entry(origin.schedule.clone()).or_default();
            if task.state() == TaskState::Succeeded {
                ticks.succeeded += 1;
            } else {
                ticks.failed += 1;
            }
        }
    }

    pub(crate) fn count_failed_attempt(&mut self, task: &Task) {
        let kind = &task.spec.kind;
        let error = without_output(&task.error_pattern()).to_string();
        *self.failed_attempts.entry(kind.clone()).or_default() += 1;
        *self.errors.entry(kind.clone()).or_default().entry(error).or_default() += 1;
    }

    /// Records the duration of a worker task's attempt if it has finished. That of a lost or declined attempt is unknown.
    pub(crate) fn time_attempt(&mut self, task: &Task, number: u32) {
        let Some(attempt) = task.attempt(number).filter(|_| !task.is_decision()) else { return };
        let has_run = !matches!(attempt.end, Some(AttemptEnd::Lost { .. } | AttemptEnd::Refused { .. }));
        let Some(ended_ms) = attempt.ended_ms.filter(|_| has_run) else { return };
        let took = Duration::from_millis(ended_ms.saturating_sub(attempt.assigned_ms));
        if let Some(durations) = self.worker_attempts.get_mut(&task.spec.kind) {
            durations.push(took);
        } else {
            self.worker_attempts.insert(task.spec.kind.clone(), vec![took]);
        }
    }

    /// Counts the ticks that a schedule has skipped since it had the counts `before`.
    pub(crate) fn count_skipped(&mut self, schedule: &Schedule, before: TickCounts) {
        let now = schedule.progress.counts;
        let overlapped = now.overlapped.saturating_sub(before.overlapped);
        let missed = now.missed.saturating_sub(before.missed);
        if overlapped > 0 || missed > 0 {
            let ticks = self.ticks.entry(schedule.name.clone()).or_default();
            ticks.overlapped += overlapped;
            ticks.missed += missed;
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::schedule::{Origin, ScheduleSpec, TickEnd};
    use proto::task::TaskSpec;
    use proto::{ScheduleId, TaskId};

    use super::*;
    use crate::database::Database;
    use crate::database::tests::task;

    #[test]
    fn each_submission_end_and_tick_is_counted_once() {
        use TaskState::{Cancelled, Failed, Queued, Succeeded};
        let name: ScheduleName = "nightly".parse().expect("valid");
        let spec = ScheduleSpec::new("@daily", TaskSpec::new("noop", vec![]));
        let schedule = Schedule::new(name.clone(), ScheduleId::from_u128(7), spec, 1);
        let key = schedule.key();
        let mut db = Database::default();
        db.insert_schedule(schedule);
        db.change_schedule(key, |schedule| schedule.paused = true);
        assert!(db.take_tally().is_empty());

        db.insert(task(1, Cancelled, Some(1)));
        for (id, triggered, state) in [(2, false, Succeeded), (3, false, Failed), (4, true, Failed)] {
            let mut run = task(id, Queued, None);
            run.spec.origin = Some(Box::new(Origin {
                schedule: name.clone(),
                tick_ms: 1,
                triggered,
                backfill: false,
                repetition: false,
            }));
            db.insert(run);
            db.change(TaskId::from_u128(id), |run| run.finish(state, 2));
            db.change(TaskId::from_u128(id), |_| ());
        }
        for end in [TickEnd::Missed, TickEnd::Missed, TickEnd::Overlapped(TaskId::from_u128(2))] {
            db.change_schedule(key, |schedule| schedule.progress.decided(3, end));
        }
        let expected = Tally {
            accepted: 4,
            failed_attempts: BTreeMap::new(),
            errors: BTreeMap::new(),
            worker_attempts: BTreeMap::new(),
            ended: [("noop".to_owned(), [(Succeeded, 1), (Failed, 2), (Cancelled, 1)].into())].into(),
            ticks: [(name, TickTally { succeeded: 1, failed: 1, overlapped: 1, missed: 2 })].into(),
        };
        assert_eq!(db.take_tally(), expected);
        assert!(db.take_tally().is_empty());
    }
}
