//! The node to which a run binds its steps: that of its workspace, or the current one if it proceeds node by node.
//!
//! A [`Run`] covers one node. The leader creates another for each further node, so the rules for dependencies, cleanups and resuming
//! apply to each node unchanged.

use std::collections::BTreeSet;

use proto::NodeId;
use proto::job::{Job, JobStep, StepOf};
use proto::placement::NODE_LABEL;
use proto::task::{Limit, TaskSpec};

use super::{Run, StepId};
use crate::{LockConflict, json, selectors};

/// The key of the skipped nodes in a run's result. Neither a step nor a node can have this name.
const SKIPPED_KEY: &str = "$skipped";

/// Returns true if a step runs on the node of its run.
pub(crate) fn is_bound(job: &Job, step: &JobStep) -> bool {
    let rules = step.task.rules();
    (job.node_by_node || job.workspace_bytes.is_some())
        && !rules.worker
        && step.gate.is_none()
        && !rules.fan_out.is_some_and(|it| it.all_nodes)
}

impl Run {
    /// Binds the run to a node. Call this before any task is recorded.
    #[must_use]
    pub fn on_node(self, node: Option<NodeId>) -> Self {
        Self { node, ..self }
    }

    /// Returns the node to which the run is bound.
    pub const fn node(&self) -> Option<&NodeId> {
        self.node.as_ref()
    }

    /// Returns the current node if the run proceeds node by node.
    pub fn for_node(&self) -> Option<&NodeId> {
        self.node().filter(|_| self.job.node_by_node)
    }

    /// Returns the step of a task, unless the task was created for another node.
    pub fn step_of(&self, of: &StepOf) -> Option<StepId> {
        self.step_id(&of.step).filter(|_| of.for_node.as_ref() == self.for_node())
    }

    /// Returns true if the step runs on the node of the run.
    pub fn is_bound(&self, step: StepId) -> bool {
        is_bound(&self.job, &self.job.steps[step])
    }

    /// Returns a step's task with the labels by which its nodes are selected, except for its [`named_nodes`](Self::named_nodes).
    pub fn selector(&self, step: StepId) -> TaskSpec {
        let mut task = self.job.steps[step].task.clone();
        selectors::fill(&mut task, &self.job, &self.params, None, true);
        task
    }

    /// Returns a bound step whose `node` label excludes one of these nodes, and that node.
    pub fn excluded_node<'a>(&self, nodes: &[&'a NodeId]) -> Option<(StepId, &'a NodeId)> {
        (0..self.steps.len()).filter(|step| self.is_bound(*step)).find_map(|step| {
            let label = self.job.steps[step].task.labels.get(NODE_LABEL)?;
            let names = BTreeSet::from_iter(self.named_nodes(step).unwrap_or_else(|| vec![label]));
            Some((step, *nodes.iter().find(|node| !names.contains(node.as_str()))?))
        })
    }

    /// Like [`check_locks`](crate::check_locks), for the keys that contain `{node}`.
    ///
    /// # Errors
    /// On one of the nodes, a step would wait for a lock of its own run.
    pub fn check_locks_on(&self, nodes: &[NodeId], of_run: &[Limit]) -> Result<(), LockConflict> {
        nodes
            .iter()
            .try_for_each(|node| selectors::check_locks_on(&self.job, &self.params, of_run, Some(node)))
    }

    /// Returns the nodes that a parameter names for a step, in the caller's order.
    pub fn named_nodes(&self, step: StepId) -> Option<Vec<&str>> {
        selectors::label_values(&self.job, &self.params, self.job.steps[step].task.labels.get(NODE_LABEL)?)
    }
}

/// Combines the results of the nodes of a run that has proceeded node by node.
pub fn result_by_node(results: Vec<(&NodeId, String)>) -> String {
    json::object(results.into_iter().map(|(node, result)| (node.as_str(), result)))
}

/// Adds the skipped nodes with their reasons to the result of a job's run, which is a JSON object.
pub fn with_skipped_nodes(result: String, skipped: &[(&NodeId, &str)]) -> String {
    let Some(open) = result.strip_suffix('}').filter(|_| !skipped.is_empty()) else { return result };
    let nodes = json::object(skipped.iter().map(|(node, reason)| (node.as_str(), json::string(reason))));
    let comma = if open == "{" { "" } else { "," };
    format!("{open}{comma}\"{SKIPPED_KEY}\":{nodes}}}")
}
