//! The setups that are in effect on nodes, and the effects of drains and reboots on their runs.
//!
//! **Invariant:** a run succeeds only if each setup and its cleanup have succeeded in the same boot of their node, unless the setup
//! survives reboots. The run is stopped before the engine assigns tasks to a node with another boot.

use std::collections::BTreeMap;

use jobs::{Run, StepId};
use placement::Need;
use proto::level::Feature;
use proto::task::TaskState;
use proto::{Incarnation, NodeId, TaskId};
use task_engine::{Annotation, Control, Engine, Now};
use task_store::{RunRecord, Task};

use crate::load::place_of_start;
use crate::{Active, Runs};

/// The finished setups of a run that a cleanup has to undo on their nodes.
#[derive(Debug, Default)]
pub(crate) struct Setups {
    /// Each setup with its node, and the boot on which it depends.
    in_effect: BTreeMap<(StepId, NodeId), Option<Incarnation>>,
    /// The setups whose cleanups have succeeded in another boot.
    invalid: Vec<(StepId, NodeId)>,
}

impl Setups {
    pub(crate) fn load(engine: &Engine, run: &Run) -> Self {
        let cleanups = (0..run.job().steps.len()).filter_map(|step| Some([run.setup_of(step)?, step]));
        let tasks = cleanups.flatten().flat_map(|step| run.tasks(step, 0)).filter(|(.., end)| end.is_some());
        let mut setups = Self::default();
        tasks.filter_map(|(_, id, _)| engine.db().get(id)).for_each(|task| setups.add(run, task));
        setups
    }

    /// Adds the task of a step that has finished.
    pub(crate) fn add(&mut self, run: &Run, task: &Task) {
        let Some((of, step)) = task.step_of().and_then(|of| Some((of, run.step_of(of)?))) else { return };
        let has_succeeded = task.state() == TaskState::Succeeded;
        if let Some(key) = run.setup_of(step).zip(of.node.clone()).filter(|_| has_succeeded) {
            let boots = self.in_effect.remove(&key).flatten().zip(of.boot);
            self.invalid.extend(boots.is_some_and(|(before, after)| before != after).then_some(key));
        } else if of.has_cleanup
            && run.is_undone_on_node(step)
            && let Some(Some(node)) = place_of_start(task)
        {
            let boot = self.in_effect.entry((step, node)).or_default();
            *boot = boot.or(of.boot.filter(|_| has_succeeded && !run.survives_reboot(step)));
        }
    }

    /// Returns the setups that a reboot has invalidated, each with its node.
    fn rebooted<'a>(
        &'a self,
        engine: &'a Engine,
        run: &'a Run,
    ) -> impl Iterator<Item = &'a (StepId, NodeId)> {
        let current = |node| Some(engine.fleet().get(node)?.capacity.boot?.id);
        let has_changed = move |(_, node): &'a (StepId, NodeId), boot: Option<Incarnation>| {
            boot.zip(current(node)).is_some_and(|(before, now)| before != now)
        };
        let in_effect = self.in_effect.iter().filter(|_| run.outcome().is_none());
        in_effect.filter(move |(key, boot)| has_changed(key, **boot)).map(|(key, _)| key).chain(&self.invalid)
    }

    /// Returns the setups on drained nodes on which steps may still rely, each with the deadline of the drain.
    fn drained<'a>(
        &'a self,
        engine: &'a Engine,
        run: &'a Run,
    ) -> impl Iterator<Item = (StepId, &'a NodeId, Option<u64>)> {
        // A run that proceeds node by node ignores the drains of its nodes.
        let in_effect = self.in_effect.keys().filter(|_| !run.job().node_by_node);
        in_effect.filter_map(|(step, node)| {
            let drain = engine.db().settings().drain(node).filter(|_| run.is_relied_on(*step))?;
            Some((*step, node, drain.deadline_ms))
        })
    }
}

impl Runs {
    /// Returns true if a step waits for a node that is only drained, and on which it can start because of a setup.
    pub(crate) fn waits_for_setup_node(&self, engine: &Engine, now: Now, task: &Task) -> bool {
        let Some(of) = task.step_of().filter(|_| engine.has_feature(Feature::SetupGuarantees)) else {
            return false;
        };
        let nodes = self.active.get(&of.run).into_iter().flat_map(|active| &active.nodes);
        let mut drained = nodes.flat_map(|it| it.setups.drained(engine, &it.run));
        drained.any(|(_, node, _)| {
            of.node.as_ref() == Some(node)
                && engine.node_problem(now, node, &[Need::of(&task.spec)], true).is_none()
        })
    }

    /// Applies drains and reboots to all runs.
    pub(crate) fn review_setups(&mut self, engine: &mut Control<'_>, now: Now) {
        self.boots_seen = engine.fleet().boots_seen();
        for (id, active) in &self.active {
            if !stop_if_invalid(engine, now, *id, active) {
                continue_on_drained_nodes(engine, now, active);
            }
        }
    }
}

/// Stops a run if one of its setups is invalid, or has reached the deadline of a drain. Returns true if its record has changed.
pub(crate) fn stop_if_invalid(engine: &mut Control<'_>, now: Now, id: TaskId, active: &Active) -> bool {
    let Some(task) = engine.db().get(id) else { return false };
    let Some(record) = task.run.as_deref() else { return false };
    let describe = |step: StepId, node: &NodeId, event: &str| {
        format!("node {node} {event} while step {} was in effect", active.job().steps[step].name)
    };
    let (mut reason, mut changed) = (None, None);
    for (index, it) in active.nodes.iter().enumerate() {
        for (step, node) in it.setups.rebooted(engine, &it.run) {
            let nodes = changed.get_or_insert_with(|| record.nodes());
            if let Some(restart) =
                nodes.get_mut(index).map(|it| &mut it.restart).filter(|it| !it.contains(step))
            {
                restart.push(*step);
                reason = Some(describe(*step, node, "rebooted"));
            }
        }
        let is_overdue =
            |(.., deadline_ms): &(_, _, Option<u64>)| deadline_ms.is_some_and(|ms| ms <= now.wall_ms);
        if task.state() == TaskState::Running
            && record.cleans_up.is_none()
            && let Some((step, node, _)) = it.setups.drained(engine, &it.run).find(is_overdue)
        {
            reason = reason.or_else(|| Some(describe(step, node, "was drained")));
        }
    }
    if reason.is_none() || !engine.has_feature(Feature::SetupGuarantees) {
        return false;
    }
    // A round that only completes cleanups continues, and the next one repeats the setup.
    let stops = record.cleans_up.is_none();
    let interruption = record.interruption.clone().or(reason).filter(|_| stops);
    let record = RunRecord { interruption, ..record.with_nodes(changed.unwrap_or_else(|| record.nodes())) };
    engine.annotate(id, Annotation::Round(Box::new(record)));
    if stops {
        _ = engine.cancel(now, id);
    }
    true
}

/// Starts the waiting steps of a run on the drained nodes of its setups, if no other node can run them.
pub(crate) fn continue_on_drained_nodes(engine: &mut Control<'_>, now: Now, active: &Active) {
    if !engine.has_feature(Feature::SetupGuarantees) {
        return;
    }
    for it in &active.nodes {
        let drained: Vec<NodeId> =
            it.setups.drained(engine, &it.run).map(|(_, node, _)| node.clone()).collect();
        for node in &drained {
            it.run.open().for_each(|(task, _)| engine.assign_to_setup_node(now, task, node));
        }
    }
}
