//! The choice of the steps that a resumed run repeats.

use std::collections::BTreeSet;

use proto::job::StepAction;
use proto::task::Condition;

use super::{Phase, Run, StepId, descendants};

impl Run {
    /// Returns the steps whose tasks no longer count if this stopped run is resumed. `failed` are the steps that repeat only their
    /// unsuccessful items, and `restart` those that repeat everything.
    ///
    /// A step must not run after its setup was undone. Its cleanup is among its descendants, so the setup of each such cleanup
    /// restarts too, as does one that was rolled back. The successes of a step with `once` count unless it is in `restart`.
    pub fn to_repeat(&self, failed: &BTreeSet<StepId>, restart: &[StepId]) -> BTreeSet<StepId> {
        let is_stopped = |id: &StepId| self.steps[*id].phase == Phase::Stopped && !self.is_cleanup(*id);
        let unfinished = (0..self.steps.len()).filter(is_stopped).chain(failed.iter().copied());
        let mut repeated = descendants(&self.job, unfinished);
        let mut roots: Vec<_> = restart.iter().copied().filter(|id| *id < self.steps.len()).collect();
        roots.extend(self.rolled_back());
        loop {
            repeated.extend(descendants(&self.job, roots.iter().copied()));
            repeated.extend(roots);
            let setups = repeated.iter().filter_map(|id| self.steps[*id].setup);
            roots = setups.filter(|setup| !repeated.contains(setup)).collect();
            if roots.is_empty() {
                repeated.retain(|id| !self.is_retained(*id) || restart.contains(id));
                return repeated;
            }
        }
    }

    /// Returns the successful steps that precede a rollback, and that are not in `repeated`. The rollback need not have
    /// run yet: what they have saved is just as old when it runs in a later round.
    pub fn kept_before_rollback(&self, repeated: &BTreeSet<StepId>) -> BTreeSet<StepId> {
        let mut steps = crate::check::before_rollbacks(&self.job);
        steps.retain(|id| self.steps[*id].counts.succeeded > 0 && !repeated.contains(id));
        steps
    }

    /// Returns true if only an operator's request repeats the successful tasks of a step.
    fn is_retained(&self, id: StepId) -> bool {
        self.job.steps[id].once && self.steps[id].counts.succeeded > 0
    }

    /// Returns the steps that depend directly on a pending cleanup and have to be repeated after it.
    pub fn after_pending_cleanups(&self) -> Vec<StepId> {
        let pending: BTreeSet<_> = self.pending_cleanups().collect();
        let follows = |id: &StepId| self.steps[*id].after.iter().any(|(other, _)| pending.contains(other));
        (0..self.steps.len())
            .filter(|id| !self.is_cleanup(*id) && !self.is_retained(*id))
            .filter(follows)
            .collect()
    }

    /// Returns the work of each step in the next round. `failed` and `repeated` are the argument and the result of
    /// [`to_repeat`](Self::to_repeat).
    pub fn actions(&self, failed: &BTreeSet<StepId>, repeated: &BTreeSet<StepId>) -> Vec<StepAction> {
        let is_unfinished = |id: StepId| {
            failed.contains(&id) || self.steps[id].phase == Phase::Stopped && !self.is_cleanup(id)
        };
        let runs = |id: StepId| repeated.contains(&id) || is_unfinished(id);
        // A condition on a step that does not run again was evaluated before.
        let is_open = |id: StepId| {
            self.job.steps[id].is_rollback
                || self.steps[id].tasks.is_empty() && !self.job.steps[id].when.is_empty()
                || repeated.contains(&id)
                    && (!self.job.steps[id].when.is_empty()
                        || self.steps[id].after.iter().any(|(other, on)| {
                            *on == Condition::Failure
                                || *on == Condition::Success
                                    && !runs(*other)
                                    && self.is_skipped_for(id, *other)
                        }))
        };
        let mut conditional: BTreeSet<_> =
            (0..self.steps.len()).filter(|id| runs(*id) && is_open(*id)).collect();
        let mut stack = Vec::from_iter(conditional.iter().copied());
        while let Some(other) = stack.pop() {
            let next = (0..self.steps.len()).filter(|id| self.requires(*id, other));
            stack.extend(next.filter(|id| conditional.insert(*id)));
        }
        let action = |id: StepId| match self.steps[id].counts.succeeded {
            _ if !runs(id) => StepAction::Keep,
            _ if conditional.contains(&id) => StepAction::Conditional,
            1.. if !repeated.contains(&id) && self.total(id) > Some(1) => StepAction::Continue,
            _ => StepAction::Run,
        };
        (0..self.steps.len()).map(action).collect()
    }

    /// Returns true if `other` was skipped, and that also skips the step `id`.
    fn is_skipped_for(&self, id: StepId, other: StepId) -> bool {
        self.steps[other].phase == Phase::Unneeded && self.requires(id, other)
    }

    /// Returns true if the step `id` runs only if the step `other` does.
    fn requires(&self, id: StepId, other: StepId) -> bool {
        let mut after = self.steps[id].after.iter().zip(&self.job.steps[id].after);
        self.steps[id].setup == Some(other)
            || after.any(|((step, on), it)| *step == other && *on == Condition::Success && !it.or_skipped)
    }
}
