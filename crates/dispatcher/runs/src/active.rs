//! The in-memory state of a run that has started, other than a workflow.

use clock::Instant;
use jobs::{Mode, Run};
use proto::job::{Job, StepOf};
use task_engine::{Engine, RunClaim};
use task_store::RunRecord;

use crate::setups::Setups;
use crate::visits::Visits;
use crate::workspaces::Exits;

/// A run that has started and not finished.
#[derive(Debug)]
pub(crate) struct Active {
    /// The state of the steps for each of [`RunRecord::nodes`], in the same order. It is never empty.
    pub(crate) nodes: Vec<NodeRun>,
    pub(crate) claim: RunClaim,
    pub(crate) visits: Visits,
    /// The users of the steps that share the run's workspace.
    pub(crate) users: Vec<Option<String>>,
    /// The reason why the run cannot create its next task, and the time at which that began.
    pub(crate) obstacle: Option<(String, Instant)>,
}

/// The steps of a run, or those for one of its nodes if it proceeds node by node.
#[derive(Debug)]
pub(crate) struct NodeRun {
    pub(crate) run: Run,
    pub(crate) exits: Exits,
    pub(crate) setups: Setups,
}

impl NodeRun {
    pub(crate) fn new(engine: &Engine, run: Run) -> Self {
        Self { exits: Exits::load(engine, &run), setups: Setups::load(engine, &run), run }
    }

    /// Returns true if the run may create the tasks of these steps. `record` is the [part](RunRecord::split) for them.
    pub(crate) fn has_begun(&self, record: &RunRecord) -> bool {
        let job = self.run.job();
        let has_node = !job.node_by_node || record.node.is_some() && !record.is_waiting;
        self.run.mode() != Mode::Normal || !selects_nodes(job) || record.is_placed && has_node
    }

    /// Returns whether the steps have succeeded, once all of them have finished.
    pub(crate) fn outcome(&self, record: &RunRecord) -> Option<bool> {
        let is_interrupted =
            record.interruption.is_some() && !(self.run.job().node_by_node && record.restart.is_empty());
        Some(self.run.outcome().filter(|_| self.run.open().len() == 0)? && !is_interrupted)
    }

    /// Returns true if the steps have finished unsuccessfully, so that their deferred rollbacks have to run.
    pub(crate) fn needs_rollback(&self, record: &RunRecord) -> bool {
        let is_undecided = !record.rolls_back && record.cleans_up.is_none();
        is_undecided && self.outcome(record) == Some(false) && self.run.has_rollbacks()
    }
}

impl Active {
    /// Returns the steps of the first node. All nodes have the same definition and parameters.
    pub(crate) fn first(&self) -> &Run {
        &self.nodes[0].run
    }

    pub(crate) fn job(&self) -> &Job {
        self.first().job()
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> + Clone {
        self.nodes.iter().map(|it| &it.run)
    }

    /// Returns the position of the node that a task was created for.
    pub(crate) fn position(&self, of: &StepOf) -> Option<usize> {
        self.runs().position(|run| run.for_node() == of.for_node.as_ref())
    }

    pub(crate) fn run_of(&self, of: &StepOf) -> Option<&Run> {
        Some(&self.nodes[self.position(of)?].run)
    }

    /// Returns true if the run has no unfinished task.
    pub(crate) fn is_idle(&self) -> bool {
        self.runs().all(|run| run.open().len() == 0)
    }

    /// Returns the nodes with which the current round has begun, each with its part of the record.
    pub(crate) fn begun<'a>(
        &'a self,
        parts: &'a [RunRecord],
    ) -> impl Iterator<Item = (&'a NodeRun, &'a RunRecord)> {
        self.nodes.iter().zip(parts).filter(|(it, part)| it.has_begun(part))
    }
}

/// Returns true if each round of the job's runs has to be [placed](crate::Runs::place) before its first step.
pub(crate) const fn selects_nodes(job: &Job) -> bool {
    job.node_by_node || job.workspace_bytes.is_some() || job.unavailable_nodes.is_some()
}
