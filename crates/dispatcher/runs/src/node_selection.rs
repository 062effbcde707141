//! The decisions that precede the steps of a round: the availability of its nodes, the node of its workspace, and the next node of a
//! run that proceeds node by node.
//!
//! **Invariant:** these decisions concern only nodes on which the run has no unfinished task and no setup in effect, and they are in
//! the run's record before a step follows from them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jobs::{Run, StepId};
use placement::Need;
use proto::job::{Job, UnavailableNodes};
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{NodeRecord, Owner, RunRecord, Task};

use crate::active::{NodeRun, selects_nodes};
use crate::load::{is_on_all_nodes, load_nodes};
use crate::nodes::{Hold, UNAVAILABLE_MS, joining_or_removed, needs, nodes_entry};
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
pub(crate) fn needs_placement(task: &Task, active: &Active) -> bool {
    let Some(record) = task.run.as_deref().filter(|_| selects_nodes(active.job())) else { return false };
    if task.state() != TaskState::Running || record.cleans_up.is_some() {
        return false;
    }
    if !record.is_placed || !active.job().node_by_node {
        return !record.is_placed;
    }
    let parts = record.split();
    let has_next =
        || parts.iter().any(|it| it.is_waiting) || active.visits.remaining(record).next().is_some();
    !active.begun(&parts).any(|(it, part)| it.needs_rollback(part))
        && (active.runs().any(|run| run.outcome() == Some(true))
            || may_begin_node(active, &parts) && has_next())
}

/// Returns true if `parallel` and `max_failures` allow a run to begin with a further node.
fn may_begin_node(active: &Active, parts: &[RunRecord]) -> bool {
    let (job, begun) = (active.job(), || active.begun(parts).map(|(it, _)| &it.run));
    let unfinished = begun().filter(|run| run.outcome().is_none()).count();
    let failed = begun().filter(|run| run.has_failed()).count();
    unfinished < job.parallel.unwrap_or(1) as usize && failed <= job.max_failures.unwrap_or(0) as usize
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
        let is_by_node = active.job().node_by_node;
        let is_busy = active.begun(&record.split()).any(|(it, _)| it.run.outcome().is_none());
        let selected = if is_by_node {
            self.select_next_node(engine, now, id, active, &mut record)
        } else {
            self.check_nodes(engine, now, id, active, &record).and_then(|()| {
                if active.job().workspace_bytes.is_some() && record.node.is_none() {
                    record.node = Some(self.select_workspace_node(engine, now, active.first())?);
                    record.workspace = Some(engine.random_id() as u64);
                }
                Ok(Placed::Ready)
            })
        };
        match selected {
            Err(Hold::Wait(_)) => return selected,
            // The run first completes its other nodes.
            Err(Hold::Reject(reason)) if is_busy => return Err(Hold::Wait(reason)),
            _ => {}
        }
        let nodes = record.nodes();
        engine.annotate(id, Annotation::Round(Box::new(RunRecord { is_placed: true, ..record })));
        if is_by_node {
            let (job, params) = (active.job().clone(), active.first().params().clone());
            let mut known = std::mem::take(&mut active.nodes);
            // A new node has no tasks that count, and a search would visit those of all earlier nodes.
            let state_of =
                |NodeRecord { node, .. }| match known.iter().position(|it| it.run.node() == node.as_ref()) {
                    Some(position) => known.swap_remove(position),
                    None => NodeRun::new(engine, Run::new(job.clone(), params.clone()).on_node(node)),
                };
            active.nodes = nodes.into_iter().map(state_of).collect();
        } else if let Some(task) = engine.db().get(id) {
            active.nodes = load_nodes(engine, task);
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
            return Err(Hold::Wait(joining_or_removed(node)));
        }
        // The run may have drained its current node itself.
        let ignores_drain = active.runs().any(|run| run.for_node() == Some(node));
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

    /// Removes the successful nodes from `record`, and begins with one further node if the job allows that.
    fn select_next_node(
        &self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        active: &mut Active,
        record: &mut RunRecord,
    ) -> Result<Placed, Hold> {
        let (steps, round) = (bound_steps(active.first()), record.round);
        let needs = needs(active.first(), &steps);
        let skips = active.job().unavailable_nodes == Some(UnavailableNodes::Skip);
        let may_begin = may_begin_node(active, &record.split());
        leave_successful_nodes(engine, id, active, record)?;
        let mut selected = Vec::new();
        if active.visits.nodes().is_empty() {
            selected = self.matching_nodes(engine, now, active.first(), &steps)?;
            let limits = engine.db().get(id).map_or(&[][..], |task| &task.spec.rules().limits[..]);
            active
                .first()
                .check_locks_on(&selected, limits)
                .map_err(|error| Hold::Reject(error.to_string()))?;
        }
        if !record.is_placed && !skips {
            let mut unavailable = Vec::new();
            for node in selected.iter().chain(record.node_ids()).chain(active.visits.remaining(record)) {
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
        let waiting = |record: &RunRecord| record.nodes().into_iter().find(|it| it.is_waiting)?.node;
        while may_begin && let Some(node) = waiting(record).or_else(|| active.visits.next(record)) {
            let problem = if self.is_removal_confirmed(engine, now.wall_ms, &node) {
                "is no longer in the cluster"
            } else if let Some(problem) = self.absence(engine, now, active, &node, &needs)? {
                if !skips {
                    reject_unavailable(&[(&node, problem)])?;
                }
                problem
            } else {
                begin_node(engine, active.job(), record, node);
                return Ok(Placed::Ready);
            };
            active.visits.record(engine, id, round, &node, Some(problem));
            active.obstacle = None;
            *record =
                record.with_nodes(record.nodes().into_iter().filter(|it| it.node.as_ref() != Some(&node)));
        }
        match active.visits.counts() {
            _ if record.node.is_some() => Ok(Placed::Ready),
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
        let run = &active.nodes[0].run;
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

/// Records the nodes on which all steps have succeeded, and removes them from `record`. In a new round, the others have to wait
/// for their turn.
fn leave_successful_nodes(
    engine: &mut Control<'_>,
    id: TaskId,
    active: &mut Active,
    record: &mut RunRecord,
) -> Result<(), Hold> {
    if active.runs().any(|run| run.open().len() == 0 && has_open_attempts(engine, run)) {
        return Err(Hold::Wait("an attempt of an earlier step is being terminated".to_owned()));
    }
    let successful = active.nodes.iter().filter(|it| it.run.outcome() == Some(true));
    for node in successful.filter_map(|it| it.run.node()) {
        if !active.visits.is_settled(node, record.round) {
            active.visits.record(engine, id, record.round, node, None);
        }
    }
    let is_open =
        |it: &NodeRecord| it.node.as_ref().is_some_and(|node| !active.visits.is_settled(node, record.round));
    let open = record.nodes().into_iter().filter(is_open);
    *record =
        record.with_nodes(open.map(|it| NodeRecord { is_waiting: it.is_waiting || !record.is_placed, ..it }));
    Ok(())
}

/// Continues with a node that has waited, or adds a new one to `record`.
fn begin_node(engine: &mut Control<'_>, job: &Job, record: &mut RunRecord, node: NodeId) {
    let mut nodes: Vec<_> = record.nodes().into_iter().filter(|it| it.node.is_some()).collect();
    match nodes.iter_mut().find(|it| it.node.as_ref() == Some(&node)) {
        Some(waiting) => waiting.is_waiting = false,
        None => nodes.push(NodeRecord {
            node: Some(node),
            workspace: job.workspace_bytes.map(|_| engine.random_id() as u64),
            // A node that was skipped halfway begins again.
            valid_from: if record.round > 0 { vec![record.round; job.steps.len()] } else { Vec::new() },
            ..NodeRecord::default()
        }),
    }
    *record = record.with_nodes(nodes);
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
