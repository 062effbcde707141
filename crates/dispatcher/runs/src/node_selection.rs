//! The decisions that precede the steps of a round: the availability of its nodes, the node of its workspace, and the next node of a
//! run that proceeds node by node.
//!
//! **Invariant:** these decisions are made only while the run has no unfinished task and no setup in effect, and they are in the
//! run's record before a step follows from them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jobs::{Mode, Run, StepId};
use placement::Need;
use proto::job::UnavailableNodes;
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{Owner, RunRecord, Task};

use crate::load::{is_on_all_nodes, load_run, mode};
use crate::nodes::{Hold, UNAVAILABLE_MS, needs, nodes_entry};
use crate::steps::has_open_attempts;
use crate::visits::{Visits, describe};
use crate::{Active, Runs};

/// The result of a run's placement.
pub(crate) enum Placed {
    /// The run creates its steps in the next turn.
    Ready,
    /// The run has processed all of its nodes.
    Complete,
}

/// Returns true if the run has to be [placed](Runs::place) before it creates further steps or finishes.
pub(crate) fn needs_placement(task: &Task, run: &Run) -> bool {
    let job = run.job();
    let selects_nodes = job.node_by_node || job.workspace_bytes.is_some() || job.unavailable_nodes.is_some();
    let is_new_round = selects_nodes && task.run.as_ref().is_some_and(|record| !record.is_placed);
    mode(task) == Mode::Normal && (is_new_round || job.node_by_node && run.outcome() == Some(true))
}

impl Runs {
    /// Checks and selects the nodes of a run, and updates its record.
    ///
    /// # Errors
    /// The run has to wait for a node, or has to fail.
    pub(crate) fn place(
        &self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        active: &mut Active,
        mut record: RunRecord,
    ) -> Result<Placed, Hold> {
        let job = active.run.job();
        let (is_by_node, has_workspace, previous) =
            (job.node_by_node, job.workspace_bytes.is_some(), record.node.clone());
        let selected = if is_by_node {
            self.select_next_node(engine, now, id, active, &mut record)
        } else {
            self.check_nodes(engine, now, id, active, &record).and_then(|()| {
                if has_workspace && record.node.is_none() {
                    record.node = Some(self.select_workspace_node(engine, now, &active.run)?);
                }
                Ok(Placed::Ready)
            })
        };
        if matches!(selected, Err(Hold::Wait(_))) {
            return selected;
        }
        let (node, has_moved) = (record.node.clone(), record.node != previous);
        if has_moved {
            record.workspace = (has_workspace && node.is_some()).then(|| engine.random_id() as u64);
        }
        if has_moved && is_by_node && record.round > 0 {
            // A node that was skipped halfway begins again.
            record.valid_from = vec![record.round; active.run.job().steps.len()];
        }
        engine.annotate(id, Annotation::Round(Box::new(RunRecord { is_placed: true, ..record })));
        if has_moved && is_by_node {
            // The node has no tasks that count, and a search would visit those of all earlier nodes.
            let run = Run::new(active.run.job().clone(), active.run.params().clone()).on_node(node);
            active.set_run(engine, run);
        } else if let Some(task) = engine.db().get(id) {
            active.set_run(engine, load_run(engine, task));
        }
        selected
    }

    /// Returns the reason why a node counts as unavailable, if it does.
    ///
    /// # Errors
    /// The node may only be restarting, and the run has not yet waited for it.
    fn absence(
        &self,
        engine: &Engine,
        now: Now,
        active: &Active,
        node: &NodeId,
        needs: &[Need],
    ) -> Result<Option<&'static str>, Hold> {
        if self.is_removed(engine, now.wall_ms, node) && !self.is_removal_confirmed(engine, now.wall_ms, node)
        {
            return Err(Hold::Wait(format!("node {node} is joining the cluster or has just been removed")));
        }
        // The run may have drained its current node itself.
        let ignores_drain = active.run.job().node_by_node && active.run.node() == Some(node);
        let Some((problem, since_ms)) = engine.node_problem(now, node, needs, ignores_drain) else {
            return Ok(None);
        };
        let is_drained = !ignores_drain && engine.db().settings().drain(node).is_some();
        let is_unsuitable = engine.node_problem(now, node, &[], ignores_drain).is_none();
        let missed_ms =
            since_ms.or(self.roster.missing_since_ms(node)).map_or(0, |ms| now.wall_ms.saturating_sub(ms));
        let waited_ms = active.obstacle.as_ref().map_or(0, |(_, since)| proto::millis(now.at.since(*since)));
        if is_drained || is_unsuitable || missed_ms.max(waited_ms) >= UNAVAILABLE_MS {
            Ok(Some(problem))
        } else {
            Err(Hold::Wait(format!("node {node} {problem}")))
        }
    }

    /// Leaves the current node if it is finished, and sets the next one in `record`.
    fn select_next_node(
        &self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        active: &mut Active,
        record: &mut RunRecord,
    ) -> Result<Placed, Hold> {
        let (steps, round) = (bound_steps(&active.run), record.round);
        let needs = needs(&active.run, &steps);
        let skips = active.run.job().unavailable_nodes == Some(UnavailableNodes::Skip);
        if has_open_attempts(engine, &active.run) {
            return Err(Hold::Wait("an attempt of an earlier step is being terminated".to_owned()));
        }
        if let Some(node) = record.node.as_ref().filter(|_| active.run.outcome() == Some(true))
            && !active.visits.is_settled(node, round)
        {
            active.visits.record(engine, id, round, node, None);
        }
        record.node.take_if(|node| active.visits.is_settled(node, round));
        let mut selected = Vec::new();
        if active.visits.nodes().is_empty() {
            selected = self.matching_nodes(engine, now, &active.run, &steps)?;
            let limits = engine.db().get(id).map_or(&[][..], |task| &task.spec.rules().limits[..]);
            active.run.check_locks_on(&selected, limits).map_err(|error| Hold::Reject(error.to_string()))?;
        }
        if !record.is_placed && !skips {
            let mut unavailable = Vec::new();
            for node in selected.iter().chain(&record.node).chain(active.visits.remaining(record)) {
                if !self.is_removal_confirmed(engine, now.wall_ms, node) {
                    unavailable
                        .extend(self.absence(engine, now, active, node, &needs)?.map(|why| (node, why)));
                }
            }
            reject_unavailable(&unavailable)?;
        }
        if !selected.is_empty() {
            active.visits.set_nodes(engine, id, record, selected);
        }
        while let Some(node) = record.node.clone().or_else(|| active.visits.next(round)) {
            let problem = if self.is_removal_confirmed(engine, now.wall_ms, &node) {
                "is no longer in the cluster"
            } else if let Some(problem) = self.absence(engine, now, active, &node, &needs)? {
                if !skips {
                    reject_unavailable(&[(&node, problem)])?;
                }
                problem
            } else {
                record.node = Some(node);
                return Ok(Placed::Ready);
            };
            active.visits.record(engine, id, round, &node, Some(problem));
            (record.node, active.obstacle) = (None, None);
        }
        match active.visits.counts() {
            (0, ..) => Err(Hold::Reject("no node is available".to_owned())),
            _ => Ok(Placed::Complete),
        }
    }

    /// Applies `unavailable_nodes` to the unfinished steps on all nodes. A skipped node stays skipped, because later steps would
    /// otherwise run on it without the earlier ones.
    fn check_nodes(
        &self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        active: &mut Active,
        record: &RunRecord,
    ) -> Result<(), Hold> {
        let run = &active.run;
        let Some(treatment) = run.job().unavailable_nodes else { return Ok(()) };
        let is_open =
            |step: &StepId| is_on_all_nodes(run, *step) && !run.is_cleanup(*step) && !run.is_finished(*step);
        let (mut unavailable, mut lists) = (BTreeMap::new(), Vec::new());
        for step in (0..run.job().steps.len()).filter(is_open) {
            let stored: Option<Vec<NodeId>> = engine.db().entry(Owner::Task(id), &nodes_entry(record, step));
            let is_stored = stored.is_some();
            let nodes = stored.map_or_else(|| self.step_nodes(engine, now, run, step, &active.visits), Ok)?;
            let (needs, done) =
                (needs(run, &[step]), BTreeSet::from_iter(run.tasks(step, 0).map(|(index, ..)| index)));
            for (_, node) in (0..).zip(&nodes).filter(|(index, _)| !done.contains(index)) {
                unavailable
                    .extend(self.absence(engine, now, active, node, &needs)?.map(|why| (node.clone(), why)));
            }
            lists.push((step, is_stored, nodes, done));
        }
        let described: Vec<_> = unavailable.iter().map(|(node, why)| (node, *why)).collect();
        if treatment == UnavailableNodes::Fail {
            return reject_unavailable(&described);
        }
        let mut changed = Vec::new();
        for (step, is_stored, nodes, done) in &lists {
            let is_skipped = |node: &NodeId| unavailable.contains_key(node) || active.visits.is_skipped(node);
            let kept = (0..).zip(nodes).filter(|(index, node)| done.contains(index) || !is_skipped(node));
            let kept: Vec<_> = kept.map(|(_, node)| node).collect();
            if kept.is_empty() && !nodes.is_empty() {
                let name = &run.job().steps[*step].name;
                return Err(Hold::Reject(format!(
                    "no node is available for step {name}: {}",
                    describe(&described)
                )));
            }
            changed.extend((*is_stored && kept.len() < nodes.len()).then_some((*step, kept)));
        }
        // The skips precede the lists in the log, so that no node is left out without a report.
        for (node, problem) in described {
            active.visits.record(engine, id, record.round, node, Some(problem));
        }
        for (step, nodes) in changed {
            engine.put_entry(Owner::Task(id), &nodes_entry(record, step), &nodes);
        }
        Ok(())
    }

    /// Returns the nodes of a step on all nodes, without the skipped ones. Unavailable nodes come last.
    ///
    /// # Errors
    /// The nodes are not known yet, or none matches.
    pub(crate) fn step_nodes(
        &self,
        engine: &Engine,
        now: Now,
        run: &Run,
        step: StepId,
        visits: &Visits,
    ) -> Result<Vec<NodeId>, Hold> {
        let mut nodes = self.matching_nodes(engine, now, run, &[step])?;
        nodes.retain(|node| !visits.is_skipped(node));
        if nodes.is_empty() {
            return Err(Hold::Reject("all matching nodes were skipped".to_owned()));
        }
        nodes.sort_by_cached_key(|node| engine.node_problem(now, node, &[], false).is_some());
        Ok(nodes)
    }

    /// Returns an available node that can run all bound steps. Preferred nodes come first, and then those with a free slot.
    fn select_workspace_node(&self, engine: &mut Control<'_>, now: Now, run: &Run) -> Result<NodeId, Hold> {
        let steps = bound_steps(run);
        let (nodes, needs) = (self.matching_nodes(engine, now, run, &steps)?, needs(run, &steps));
        let placings = steps.iter().filter_map(|step| run.job().steps[*step].task.rules().placing.as_deref());
        let preferred: BTreeSet<_> = placings.flat_map(|placement| &placement.prefer).collect();
        let (mut available, mut unavailable) = (Vec::new(), Vec::new());
        for node in &nodes {
            // A burst of runs would otherwise choose the same node, because none of them occupies a slot yet.
            let random = engine.random_id();
            if let Some((problem, _)) = engine.node_problem(now, node, &needs, false) {
                unavailable.push((node, problem));
            } else if let Some(runner) = engine.fleet().get(node) {
                let met = preferred.iter().filter(|term| term.is_met_by(&runner.capacity.labels)).count();
                available.push((Reverse(met), runner.free() == 0, random, node));
            }
        }
        let best = available.into_iter().min().map(|(.., node)| node.clone());
        best.ok_or_else(|| {
            Hold::Wait(format!("no node is available for the workspace: {}", describe(&unavailable)))
        })
    }
}

fn bound_steps(run: &Run) -> Vec<StepId> {
    (0..run.job().steps.len()).filter(|step| run.is_bound(*step)).collect()
}

fn reject_unavailable(nodes: &[(&NodeId, &str)]) -> Result<(), Hold> {
    if nodes.is_empty() {
        return Ok(());
    }
    Err(Hold::Reject(format!("the run requires all of its nodes, but {}", describe(nodes))))
}
