//! The tasks and the state of each step of a run, across all of its nodes if it proceeds node by node.

use std::collections::BTreeMap;

use jobs::{Counts, Run, StepId};
use ordered::CollectMap as _;
use proto::job::StepState;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::Engine;
use task_store::Task;

use crate::load::{first_outcome, record_of};
use crate::visits::Visits;

/// A task of a step, with its position and the final state that the run has recorded.
pub(super) type Listed = (u32, TaskId, Option<TaskState>);

/// A run's current nodes together with its finished and remaining ones.
pub(super) struct Listing<'a> {
    /// The first node that has failed, or else the first current one.
    pub(super) run: &'a Run,
    /// The other current nodes.
    others: Vec<&'a Run>,
    pub(super) round: u32,
    /// The description of the skipped nodes, if there are any.
    pub(super) skip_note: Option<String>,
    is_finished: bool,
    is_stopped: bool,
    /// The tasks of the finished nodes and of `others`, by step.
    earlier: Vec<Vec<Listed>>,
    /// The nodes that follow the current ones.
    later: Vec<NodeId>,
}

impl<'a> Listing<'a> {
    pub(super) fn new(engine: &Engine, task: &Task, mut others: Vec<&'a Run>) -> Self {
        let record = record_of(task);
        let has_fault = |run: &&Run| (0..run.job().steps.len()).any(|step| run.failures(step) > 0);
        let run = others.remove(others.iter().position(has_fault).unwrap_or(0));
        let visits = Visits::load(engine, task.id(), &record);
        let finished = visits
            .nodes()
            .iter()
            .filter(|node| visits.has_succeeded(node) && record.node_ids().all(|it| it != *node));
        let positions = finished.zip(0_usize..).collect_map();
        let children = (!positions.is_empty()).then(|| engine.db().steps_of(task)).into_iter().flatten();
        // Of two tasks for one step, node and item, the later one counts.
        let latest: BTreeMap<_, _> = children
            .filter_map(|child| {
                let of = child.step_of().filter(|of| of.round >= record.start_round)?;
                Some(((run.step_id(&of.step)?, *positions.get(of.for_node.as_ref()?)?, of.index), child))
            })
            .collect_map();
        let mut earlier: Vec<Vec<Listed>> = vec![Vec::new(); run.job().steps.len()];
        for ((step, ..), child) in latest {
            if child.state() == TaskState::Succeeded || run.allows(step, first_outcome(child)) {
                let position = earlier[step].len() as u32;
                earlier[step].push((position, child.id(), Some(child.state())));
            }
        }
        for (step, listed) in earlier.iter_mut().enumerate() {
            for (_, id, end) in others.iter().flat_map(|other| other.tasks(step, 0)) {
                listed.push((listed.len() as u32, id, end));
            }
        }
        // A cancelled run fails if one of its cleanups does.
        let is_stopped =
            matches!(task.state(), TaskState::Cancelling | TaskState::Cancelled | TaskState::TimedOut)
                || task.state() == TaskState::Failed && task.previous_state() == Some(TaskState::Cancelling);
        Self {
            run,
            others,
            round: record.round,
            skip_note: visits.skip_note(&record),
            is_finished: task.state().is_final(),
            is_stopped,
            earlier,
            later: visits.remaining(&record).cloned().collect(),
        }
    }

    /// Returns the steps of all current nodes.
    pub(super) fn runs(&self) -> impl Iterator<Item = &'a Run> {
        [self.run].into_iter().chain(self.others.iter().copied())
    }

    /// Returns the tasks of a step from the position `from` on.
    pub(super) fn tasks(&self, step: StepId, from: u32) -> impl Iterator<Item = Listed> + Clone {
        let (earlier, count) = (&self.earlier[step], self.earlier[step].len() as u32);
        let current = self.run.tasks(step, from.saturating_sub(count));
        earlier
            .iter()
            .skip(from as usize)
            .copied()
            .chain(current.map(move |(index, id, end)| (count + index, id, end)))
    }

    /// Returns the item at this position. The items of finished nodes are no longer known.
    pub(super) fn item(&self, step: StepId, position: u32) -> Option<String> {
        self.run.item(step, position.checked_sub(self.earlier[step].len() as u32)?)
    }

    pub(super) fn counts(&self, step: StepId) -> Counts {
        let mut counts = self.run.counts(step);
        for (.., end) in &self.earlier[step] {
            match end {
                None => counts.running += 1,
                Some(TaskState::Succeeded) => counts.succeeded += 1,
                Some(_) => counts.failed += 1,
            }
        }
        counts
    }

    /// Returns the number of a step's tasks, as far as it is known. Each node without tasks counts as one.
    pub(super) fn total(&self, step: StepId) -> u32 {
        let current = self.run.total(step).filter(|_| !self.is_between_nodes());
        if !self.run.job().node_by_node {
            return current.unwrap_or(0);
        }
        let unbegun = self.others.iter().filter(|run| lacks_task(run, step)).count();
        (self.earlier[step].len() + unbegun + self.later.len()) as u32
            + current.unwrap_or(self.run.node().is_some().into())
    }

    /// Returns the nodes on which a step has no task.
    pub(super) fn remaining_nodes(&self, step: StepId) -> impl Iterator<Item = &NodeId> {
        let current = self.runs().filter(move |run| lacks_task(run, step)).filter_map(|run| run.node());
        self.run.remaining_nodes(step).chain(current).chain(&self.later)
    }

    /// Returns the state of a step. After a failure or a cancellation, that is its state on the current node.
    pub(super) fn state(&self, step: StepId) -> StepState {
        let current = self.run.state(step, self.is_stopped);
        let has_earlier = !self.earlier[step].is_empty();
        let state = match current {
            _ if !self.run.job().node_by_node => current,
            _ if self.is_between_nodes() && self.is_finished && has_earlier => StepState::Succeeded,
            _ if self.is_between_nodes() && self.is_finished && !self.is_stopped => StepState::Skipped,
            _ if self.others.iter().any(|run| run.counts(step).running > 0) => StepState::Running,
            _ if !self.is_stopped && self.others.iter().any(|run| run.failures(step) > 0) => {
                StepState::Failed
            }
            _ if self.is_finished || self.is_stopped => current,
            StepState::Succeeded if self.remaining_nodes(step).next().is_none() => current,
            StepState::Failed if !self.run.is_failure_allowed(step) => current,
            _ if self.tasks(step, 0).next().is_none() => StepState::Pending,
            _ => StepState::Running,
        };
        // The failures on finished nodes are allowed ones.
        let has_failed = || self.earlier[step].iter().any(|(.., end)| end.is_some_and(TaskState::is_failure));
        if state == StepState::Succeeded && has_failed() { StepState::Failed } else { state }
    }

    fn is_between_nodes(&self) -> bool {
        self.run.job().node_by_node && self.run.node().is_none()
    }
}

/// Returns true if a step has no task for the node of a run that proceeds node by node, and may need one.
fn lacks_task(run: &Run, step: StepId) -> bool {
    run.job().node_by_node && run.total(step) != Some(0) && run.tasks(step, 0).next().is_none()
}
