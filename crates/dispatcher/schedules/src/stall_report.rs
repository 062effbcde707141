//! Descriptions of stalled schedules, each with its cause and hint.

use std::time::Duration;

use proto::finding::{Finding, finding};
use proto::schedule::Overlap;
use proto::task::TaskState;
use task_engine::{Engine, Now, bounded};
use task_store::{Schedule, Task};

use crate::Schedules;
use crate::stalls::{StallCause, assigned_ms, run_spec};
use crate::ticks::TickError;

impl Schedules {
    /// Explains why the runs of a stalled schedule do not start. Returns `None` for any other schedule.
    pub fn describe_stall(&self, engine: &Engine, now: Now, schedule: &Schedule) -> Option<Finding> {
        self.reported_stall(engine, now, schedule)?;
        let (cause, run) = self.stall(engine, now, schedule)?;
        let name = schedule.name();
        let backfill = engine.db().unfinished_backfills(name).find(|it| it.state() == TaskState::Running);
        let backfill = backfill.filter(|_| schedule.spec.overlap != Overlap::Allow).map(Task::id);
        let (problem, hint) = match (cause, run) {
            (StallCause::Expired | StallCause::Waiting, _) if let Some(id) = backfill => (
                format!("runs are waiting for task {id}, which runs a past tick"),
                format!("if the task is hung, run taskd task cancel {id}"),
            ),
            (StallCause::NoNode, Some(task)) if let Some(of) = task.step_of() => {
                let (reason, hint) = engine.why_no_node(now, &task.spec);
                let fix = if of.versions.is_empty() {
                    "if the requirements are wrong, correct the job"
                } else {
                    "if a removed version has declared the schedule, restart a remaining worker"
                };
                let problem = if task.is_decision() { reason } else { format!("step {}: {reason}", of.step) };
                (
                    problem,
                    format!("{}; {fix} and run taskd task cancel {}", bounded(hint.to_string()), of.run),
                )
            }
            (StallCause::NoNode, run) => {
                let spec = run.map_or_else(|| run_spec(schedule), |run| run.spec.clone());
                let (reason, hint) = engine.why_no_node(now, &spec);
                let change = format!(
                    "if the requirements are wrong, replace the schedule and cancel its queued runs with taskd task cancel \
                     --schedule {name} --state queued"
                );
                (reason, format!("{}; {change}", bounded(hint.to_string())))
            }
            (StallCause::Hung, Some(run)) => {
                let elapsed =
                    task_engine::span(Duration::from_millis(now.wall_ms.saturating_sub(assigned_ms(run))));
                let (id, skipped) = (run.id(), self.ticks_skipped(engine, schedule));
                (
                    format!("{skipped} runs were skipped because task {id} has been running for {elapsed}"),
                    format!(
                        "if the task is hung, run taskd task cancel {id}; set the schedule's \
                         --run-timeout to more than its longest expected run time"
                    ),
                )
            }
            (StallCause::Expired, _) => (
                "runs are timing out in the queue or being replaced while waiting for a slot or a lock"
                    .to_owned(),
                format!(
                    "free or add slots (taskd task list --state running), or raise the schedule's --priority or \
                     --queue-timeout; then run taskd schedule trigger {name}"
                ),
            ),
            (StallCause::Waiting, Some(run)) => {
                let elapsed = task_engine::span(Duration::from_millis(
                    now.wall_ms.saturating_sub(run.waits_since_ms()),
                ));
                (
                    format!("task {} has been waiting for a slot, a lock or a quota for {elapsed}", run.id()),
                    format!(
                        "run taskd task why {} for details; cancel hung tasks, add slots, or raise \
                         the schedule's --priority",
                        run.id()
                    ),
                )
            }
            _ => {
                let error = self.errors.get(&schedule.key())?;
                let hint = match error {
                    TickError::NoRoom => "cancel queued tasks, or raise the limit that was reached",
                    TickError::Unapplied => "apply the configuration again with taskd config apply",
                    TickError::Invalid(_) => "replace the schedule with a valid expression and time zone",
                };
                (error.to_string(), hint.to_owned())
            }
        };
        Some(finding(bounded(problem), Some(hint), None))
    }

    /// Returns the description of a stalled schedule as one sentence.
    pub(crate) fn stall_message(&self, engine: &Engine, now: Now, schedule: &Schedule) -> Option<String> {
        let Finding { problem, remedy: hint, .. } = self.describe_stall(engine, now, schedule)?;
        Some(format!("stalled: {problem}; hint: {}", hint.unwrap_or_default()))
    }
}
