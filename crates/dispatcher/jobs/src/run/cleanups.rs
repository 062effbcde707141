//! Cleanups: steps that undo the started tasks of another step.

use proto::job::{Job, JobStep};
use proto::task::TaskState;
use proto::{NodeId, TaskId};

use super::{Phase, Run, StepId};

/// Returns true if the effect of a setup outlasts a reboot of its node.
pub(crate) fn survives_reboot(job: &Job, setup: &JobStep) -> bool {
    setup.survives_reboot.unwrap_or(job.node_by_node)
}

impl Run {
    /// Returns the step that a cleanup undoes.
    pub fn setup_of(&self, cleanup: StepId) -> Option<StepId> {
        self.steps[cleanup].setup
    }

    fn cleanup_of(&self, setup: StepId) -> Option<StepId> {
        self.steps.iter().position(|step| step.setup == Some(setup))
    }

    /// Returns true if the effect of a setup outlasts a reboot of its node.
    pub fn survives_reboot(&self, setup: StepId) -> bool {
        survives_reboot(&self.job, &self.job.steps[setup])
    }

    /// Returns true if the cleanup of a setup runs on the node of that setup, and not on a worker.
    pub fn is_undone_on_node(&self, setup: StepId) -> bool {
        self.cleanup_of(setup).is_some_and(|cleanup| !self.job.steps[cleanup].task.rules().worker)
    }

    /// Returns true if steps that precede the cleanup of a setup have yet to finish.
    pub fn is_relied_on(&self, setup: StepId) -> bool {
        self.cleanup_of(setup).is_some_and(|cleanup| {
            self.steps[cleanup].phase == Phase::Waiting
                || self.is_deferred(cleanup) && self.outcome().is_none()
        })
    }

    /// Returns true if the step undoes another one.
    pub fn is_cleanup(&self, step: StepId) -> bool {
        self.steps[step].setup.is_some()
    }

    /// Determines the items of a ready cleanup. `started` returns `None` for a task that has never started, and otherwise its node,
    /// if it has run on one.
    pub fn prepare_cleanup(&mut self, id: StepId, started: &dyn Fn(TaskId) -> Option<Option<NodeId>>) {
        let Some(setup) = self.steps[id].setup.map(|setup| &self.steps[setup]) else { return };
        let is_on_worker = self.job.steps[id].task.rules().worker;
        let targets = setup
            .tasks
            .iter()
            .filter_map(|(index, (task, _))| Some((*index, started(*task)?.filter(|_| !is_on_worker))));
        (self.steps[id].targets, self.steps[id].items) = (Some(targets.collect()), setup.items.clone());
        self.update(id);
    }

    /// Returns the final phase of a cleanup that has nothing to undo, so that its dependents see the outcome of the setup.
    pub(super) fn phase_without_targets(&self, setup: StepId) -> Phase {
        match self.steps[setup].phase {
            Phase::Failed => Phase::Prevented,
            Phase::Tolerated => Phase::Unneeded,
            phase => phase,
        }
    }

    /// Returns the prepared cleanups that have not undone all started tasks of their setups.
    pub fn pending_cleanups(&self) -> impl Iterator<Item = StepId> {
        (0..self.steps.len()).filter(|id| self.is_cleanup(*id) && self.not_undone(*id).next().is_some())
    }

    /// Returns the tasks of setups for which a cleanup has yet to run on their node.
    pub fn setups_in_effect(&self) -> impl Iterator<Item = TaskId> {
        let unfinished = (0..self.steps.len()).filter(|id| {
            (!self.is_finished(*id) || self.is_deferred(*id)) && !self.job.steps[*id].task.rules().worker
        });
        unfinished.map(|id| &self.steps[id]).flat_map(|cleanup| {
            let tasks = cleanup.setup.into_iter().flat_map(|setup| &self.steps[setup].tasks);
            tasks
                .filter(|(index, _)| cleanup.tasks.get(index).is_none_or(|(_, end)| end.is_none()))
                .map(|(_, (task, _))| *task)
        })
    }

    /// Returns the node, if any, of each task that a cleanup has not undone.
    pub fn not_undone(&self, id: StepId) -> impl Iterator<Item = Option<&NodeId>> {
        let step = &self.steps[id];
        let is_undone =
            |index| step.tasks.get(index).is_some_and(|(_, end)| *end == Some(TaskState::Succeeded));
        step.targets
            .iter()
            .flatten()
            .filter(move |(index, _)| !is_undone(*index))
            .map(|(_, node)| node.as_ref())
    }
}
