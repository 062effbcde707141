//! Operations on runs: tasks that a controller starts and finishes, and that have no attempts.

use clock::Instant;
use placement::{Now, Timer};
use proto::TaskId;
use proto::level::Feature;
use proto::task::TaskState;
use task_store::{Task, TaskEvent, Transition};

use super::Control;
use crate::dependencies::is_released_by_old_result;
use crate::start_conditions::locks::{run_holder, run_limits};

/// The locks and the timeout of an active run. [`Control::finish_run`] releases them.
#[derive(Debug)]
pub struct RunClaim {
    id: TaskId,
    keys: Vec<String>,
    deadline: Option<Instant>,
}

impl Control<'_> {
    /// Blocks or cancels a queued run if a dependency has been retried since it released the run. Returns true if so.
    pub fn recheck_dependencies(&mut self, now: Now, id: TaskId) -> bool {
        let is_outdated = self.db.get(id).is_some_and(|task| is_released_by_old_result(&self.db, task));
        if is_outdated {
            self.0.check_dependencies_again(now, id);
        }
        is_outdated
    }

    /// Starts a queued run whose locks are free. If its job has become invalid, fails the run and returns false.
    pub fn start_run(&mut self, now: Now, id: TaskId) -> bool {
        self.0.waiting.clear_queue_deadline(id);
        if let Err(message) = self.0.copy_definition(id) {
            self.abort(now, id, TaskState::Failed, &message);
            return false;
        }
        if self.db.get(id).is_some_and(|task| {
            self.start_conditions.exhausted(&run_limits(&self.db, &self.jobs, task)).is_some()
        }) {
            // The run has only now received its definition, and with it further locks.
            self.0.db.publish(TaskEvent::RunReady(id));
            return false;
        }
        // A workflow that has made a decision retains the time that it has seen.
        let is_new = |run: &Task| run.spec.rules().workflow && self.db.steps_of(run).next().is_none();
        let records_start =
            self.has_feature(Feature::WorkflowStartTimes) && self.db.get(id).is_some_and(is_new);
        self.0.db.change(id, |task| {
            task.transition(Transition::Start);
            task.not_before_ms = None;
            let record = task.run.get_or_insert_default();
            record.started_ms = Some(now.wall_ms);
            record.began_ms = record.began_ms.or(records_start.then_some(now.wall_ms));
        });
        true
    }

    /// Takes the locks of a run that this or an earlier leader has started, and stops the run at `deadline`.
    pub fn claim_run(&mut self, now: Now, id: TaskId, deadline: Option<Instant>) -> RunClaim {
        let keys = self.0.start_conditions.acquire_for_run(&self.0.db, &self.0.jobs, id);
        if let Some(at) = deadline {
            self.0.waiting.set_timer(at, Timer::RunTimeout(id));
        }
        // The log may contain the cancellation of the run without those of its steps.
        if self.db.state_of(id) == Some(TaskState::Cancelling) {
            self.0.cancel_steps(now, id);
        }
        RunClaim { id, keys, deadline }
    }

    /// Gives a running workflow whose steps have finished an empty history, and a new payload. `version` is
    /// that of the history that ends.
    pub fn restart_workflow(&mut self, id: TaskId, payload: &str, version: Option<u32>) {
        self.0.db.restart(id, payload, version);
        self.0.replace_payload(id, payload);
    }

    /// Retries an unsuccessful child workflow in the given round of its parent.
    pub fn resume_child(&mut self, now: Now, id: TaskId, round: u32) {
        self.0.reopen(now, id, None);
        self.0.db.change(id, |task| {
            let step = task.spec.rules.as_mut().and_then(|rules| rules.step.as_mut());
            step.into_iter().for_each(|of| of.round = round);
        });
    }

    /// Finishes a run that has no unfinished steps.
    pub fn finish_run(&mut self, now: Now, claim: RunClaim, state: TaskState, note: Option<&str>) {
        self.0.finish(now, claim.id, state, note);
        self.0.release_locks(run_holder(claim.id), &claim.keys);
        if let Some(at) = claim.deadline {
            self.0.waiting.clear_timer(at, Timer::RunTimeout(claim.id));
        }
    }
}
