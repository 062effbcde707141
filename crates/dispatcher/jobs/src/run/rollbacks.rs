//! Rollbacks: cleanups that apply only if the run does not succeed.
//!
//! A rollback has its turn like any cleanup. If no step has failed by then, it is *deferred*: the outer cleanups proceed, and it runs
//! after all other steps if one of them fails.

use super::{Phase, Run, StepId, descendants};

impl Run {
    /// Makes all rollbacks apply, because the run has not succeeded. Call this before any task is recorded.
    #[must_use]
    pub fn rolling_back(self, rolls_back: bool) -> Self {
        Self { rolls_back, ..self }
    }

    /// Returns true if the job has a rollback.
    pub fn has_rollbacks(&self) -> bool {
        self.job.steps.iter().any(|step| step.is_rollback)
    }

    /// Returns true if the run can no longer succeed.
    pub fn has_failed(&self) -> bool {
        self.rolls_back || self.steps.iter().any(|step| step.failures() > 0 || step.phase == Phase::Stopped)
    }

    /// Returns true if a rollback whose dependencies have finished has to be deferred.
    pub(super) fn defers(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        if !self.job.steps[id].is_rollback || self.rolls_back || !step.tasks.is_empty() {
            return false;
        }
        // A run that is being restored can have failed after the rollback's turn.
        let has_missed_turn = || {
            descendants(&self.job, [id])
                .iter()
                .any(|it| self.is_cleanup(*it) && !self.steps[*it].tasks.is_empty())
        };
        !self.has_failed()
            || step.after.iter().any(|(inner, _)| self.is_deferred(*inner))
            || has_missed_turn()
    }

    pub(super) fn is_deferred(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        self.job.steps[id].is_rollback && step.phase == Phase::Unneeded && step.targets.is_none()
    }

    /// Returns the setups that a rollback has undone, or has yet to undo.
    pub(super) fn rolled_back(&self) -> impl Iterator<Item = StepId> {
        let rollbacks = (0..self.steps.len()).filter(|id| self.job.steps[*id].is_rollback);
        rollbacks.filter(|id| self.total(*id) > Some(0)).filter_map(|id| self.steps[id].setup)
    }
}
