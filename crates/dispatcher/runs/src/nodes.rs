//! The nodes of a step on all nodes. The log retains the labels of each node, so that an absent node is reported and not skipped.

use std::collections::{BTreeMap, BTreeSet};

use jobs::{Run, StepId};
use ordered::CollectMap as _;
use placement::{Need, Runner, extract_requirements};
use proto::level::Feature;
use proto::message::ResumeAdvice;
use proto::placement::NODE_LABEL;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use serde::{Deserialize, Serialize};
use task_engine::{Control, Engine, Now};
use task_store::{Database, Owner, RunRecord, Task};

use crate::load::place_of_start;
use crate::{Runs, reboots};

/// Time for which a task without a queue timeout waits for its node, in milliseconds. It covers a restart of the daemon.
pub(crate) const UNAVAILABLE_MS: u64 = 30_000;

/// Time after which a node that is not responding counts as lost, or as removed if the cluster has no record of it, in milliseconds.
const MISSING_MS: u64 = 15_000;

/// The name prefix of a run's entries that list nodes.
pub(crate) const NODES_PREFIX: &str = "nodes/";

/// `Ok` if a node is responding, or the reason why it counts as lost.
pub type Health = Result<(), NodeLoss>;

/// The reason why a node counts as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeLoss {
    /// The node's session is alive, but its heartbeats have stopped.
    #[error("the node is a cluster member but is not sending heartbeats")]
    NoHeartbeats,
    /// The node is no longer a member, and did not report a shutdown.
    #[error("the node left the cluster without a graceful shutdown")]
    Left,
}

/// Describes a node whose removal is not confirmed.
pub(crate) fn joining_or_removed(node: &NodeId) -> String {
    format!("node {node} is joining the cluster or has just been removed")
}

/// The reason why a run has no nodes for its steps.
pub(crate) enum Hold {
    /// The run tries again later.
    Wait(String),
    /// The run or the step fails.
    Reject(String),
}

/// The labels and the task kinds of a node, as the log stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Profile {
    labels: BTreeMap<String, String>,
    kinds: Vec<String>,
}

impl Profile {
    /// Returns the profile of a member that has sent a heartbeat.
    fn of(runner: &Runner) -> Option<Self> {
        let capacity = &runner.capacity;
        let kinds = if capacity.slots == 0 { Vec::new() } else { capacity.kinds.clone() };
        runner.member.and(runner.acknowledged).map(|_| Self { labels: capacity.labels.clone(), kinds })
    }

    fn matches(&self, need: &Need) -> bool {
        self.kinds.contains(&need.kind)
            && need.labels.iter().all(|(key, value)| self.labels.get(key) == Some(value))
            && need.terms.iter().all(|term| term.is_met_by(&self.labels))
    }
}

/// The nodes of the cluster, including absent ones, and the tasks that must run on one of them.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    profiles: BTreeMap<NodeId, Profile>,
    /// The time at which this leader first observed each unresponsive node, in Unix milliseconds.
    missing_since_ms: BTreeMap<NodeId, u64>,
    /// The nodes that the cluster listed as absent at the last scan.
    listed: BTreeSet<NodeId>,
    /// The nodes that seemed to be removed at the last scan, and still have their profiles.
    removed: BTreeSet<NodeId>,
    /// The unfinished tasks that must run on one node, or will have to once they start, each with the time since which its node has been unavailable.
    pinned: BTreeMap<TaskId, Option<u64>>,
}

impl Roster {
    pub(crate) fn recover(&mut self, db: &Database) {
        self.profiles = db
            .entries(Owner::Nodes)
            .filter_map(|(node, profile)| Some((node.parse().ok()?, profile)))
            .collect_map();
    }

    /// Returns the time at which this leader first observed that a node is not responding, in Unix milliseconds.
    pub(crate) fn missing_since_ms(&self, node: &NodeId) -> Option<u64> {
        self.missing_since_ms.get(node).copied()
    }

    /// Makes a task fail if it must run on one node and that node remains unavailable, and finishes a reboot.
    pub(crate) fn watch(&mut self, task: &Task) {
        if task.step_of().is_some_and(|step| step.node.is_some() || step.has_cleanup) || task.reboots() {
            self.pinned.insert(task.id(), None);
        }
    }
}

impl Runs {
    /// Returns the runs that will start steps on `node` even if it is drained: those that have reached it node by node, and those
    /// that have a setup to undo there.
    pub fn at_node(&self, engine: &Engine, node: &NodeId) -> impl Iterator<Item = TaskId> {
        let has_run_here =
            move |id| engine.db().get(id).and_then(place_of_start).flatten().as_ref() == Some(node);
        let is_here = move |run: &Run| {
            run.for_node() == Some(node) && run.outcome().is_none()
                || run.setups_in_effect().any(has_run_here)
        };
        self.active.iter().filter(move |(_, active)| active.runs().any(is_here)).map(|(id, _)| *id)
    }

    /// Returns the nodes that match all of these steps, by name or in the order in which a parameter lists them.
    ///
    /// # Errors
    /// The nodes are not known yet, none matches, or a parameter names one that does not match.
    pub(crate) fn matching_nodes(
        &self,
        engine: &Engine,
        now: Now,
        run: &Run,
        steps: &[StepId],
    ) -> Result<Vec<NodeId>, Hold> {
        let mut nodes = self.select_nodes(engine, now, &needs(run, steps)).map_err(Hold::Wait)?;
        for names in BTreeSet::from_iter(steps.iter().filter_map(|step| run.named_nodes(*step))) {
            let (known, mut seen) =
                (BTreeMap::from_iter(nodes.iter().map(|it| (it.as_str(), it))), BTreeSet::new());
            let named = names.into_iter().filter(|name| seen.insert(*name)).map(|name| {
                known.get(name).map(|node| (*node).clone()).ok_or_else(|| {
                    let name = text::excerpt(name, 64);
                    Hold::Reject(format!(
                        "node {name:?} is not in the cluster, or lacks a required kind or label"
                    ))
                })
            });
            nodes = named.collect::<Result<_, _>>()?;
        }
        match steps {
            _ if !nodes.is_empty() => Ok(nodes),
            [_] => Err(Hold::Reject("no node matches the task's kind and labels".to_owned())),
            _ => Err(Hold::Reject("no node matches the kinds and labels of all steps".to_owned())),
        }
    }

    /// Returns the nodes whose kinds and labels meet all needs, by name.
    ///
    /// # Errors
    /// The labels of a member are not known yet, or the removal of a node is not confirmed.
    fn select_nodes(&self, engine: &Engine, now: Now, needs: &[Need]) -> Result<Vec<NodeId>, String> {
        let roster = &self.roster;
        let members =
            engine.fleet().iter().filter(|(_, runner)| runner.member.is_some()).map(|(node, _)| node.clone());
        let absent: Vec<NodeId> = engine.settings().absent.iter().map(|it| it.node.clone()).collect();
        let all: BTreeSet<NodeId> = members.chain(absent).chain(roster.profiles.keys().cloned()).collect();
        if !engine.fleet().knows_members(now.at) {
            return Err("the leader has just been elected, and is waiting for the list of nodes".to_owned());
        }
        let mut nodes = Vec::new();
        for node in all {
            if self.is_removed(engine, now.wall_ms, &node) {
                return Err(joining_or_removed(&node));
            }
            let runner = engine.fleet().get(&node);
            let is_new = roster
                .missing_since_ms
                .get(&node)
                .is_none_or(|ms| now.wall_ms.saturating_sub(*ms) < MISSING_MS);
            let matches = match runner.and_then(Profile::of).or_else(|| roster.profiles.get(&node).cloned()) {
                Some(profile) => needs.iter().all(|need| profile.matches(need)),
                None if is_new && runner.is_some_and(|runner| runner.member.is_some()) => {
                    return Err(format!("waiting for the first heartbeat of node {node}"));
                }
                // A node with unknown labels might match, so it is reported.
                None => needs
                    .iter()
                    .flat_map(|need| &need.labels)
                    .all(|(key, value)| key != NODE_LABEL || value == node.as_str()),
            };
            nodes.extend(matches.then_some(node));
        }
        Ok(nodes)
    }

    /// Returns true if the cluster no longer has a record of a node, because an operator has removed it or it left long ago.
    pub(crate) fn is_removed(&self, engine: &Engine, now_ms: u64, node: &NodeId) -> bool {
        let roster = &self.roster;
        // A node that has just left is neither a member nor listed as absent for a moment.
        let is_settled = roster.listed.contains(node)
            || roster.removed.contains(node)
            || !roster.profiles.contains_key(node)
            || roster.missing_since_ms.get(node).is_some_and(|ms| now_ms.saturating_sub(*ms) >= MISSING_MS);
        is_settled
            && engine.fleet().get(node).is_none_or(|runner| runner.member.is_none())
            && !engine.settings().absent.iter().any(|it| it.node == *node)
    }

    /// Returns true if two consecutive scans have found a node removed. A node that rejoins can seem so for one turn.
    pub(crate) fn is_removal_confirmed(&self, engine: &Engine, now_ms: u64, node: &NodeId) -> bool {
        !self.roster.profiles.contains_key(node) && self.is_removed(engine, now_ms, node)
    }

    /// Removes the nodes that the cluster no longer has from the lists of a run that is being resumed, so that it can succeed.
    pub(crate) fn prune_nodes(&mut self, engine: &mut Control<'_>, run: TaskId) {
        let names = engine.db().entry_names(Owner::Task(run)).filter(|name| name.starts_with(NODES_PREFIX));
        for name in names.map(str::to_owned).collect::<Vec<_>>() {
            let nodes: Vec<NodeId> = engine.db().entry(Owner::Task(run), &name).unwrap_or_default();
            let kept: Vec<_> =
                nodes.iter().filter(|node| !self.is_removed(engine, engine.db().wall_ms(), node)).collect();
            if kept.len() < nodes.len() {
                engine.put_entry(Owner::Task(run), &name, &kept);
            }
        }
    }

    /// Updates the stored profiles, finds lost nodes, and fails the tasks whose nodes remain unavailable.
    pub(crate) fn scan_nodes(&mut self, engine: &mut Control<'_>, now: Now) -> Vec<(NodeId, Health)> {
        if !engine.has_feature(Feature::AllNodes) || !engine.fleet().knows_members(now.at) {
            return Vec::new();
        }
        let profiles = engine.fleet().iter().filter_map(|(node, it)| Some((node.clone(), Profile::of(it)?)));
        for (node, profile) in profiles.collect::<Vec<_>>() {
            if self.roster.profiles.get(&node) != Some(&profile) {
                engine.put_entry(Owner::Nodes, node.as_str(), &profile);
                self.roster.profiles.insert(node, profile);
            }
        }
        let members =
            engine.fleet().iter().filter(|(_, runner)| runner.member.is_some()).map(|(node, _)| node);
        let all: BTreeSet<NodeId> = members.chain(self.roster.profiles.keys()).cloned().collect();
        self.roster.missing_since_ms.retain(|node, _| all.contains(node));
        let health = all
            .into_iter()
            .filter_map(|node| self.scan_node(engine, now, &node).map(|it| (node, it)))
            .collect();
        self.roster.listed = engine.settings().absent.iter().map(|it| it.node.clone()).collect();
        for (id, since_ms) in std::mem::take(&mut self.roster.pinned) {
            self.scan_pinned(engine, now, id, since_ms);
        }
        health
    }

    fn scan_node(&mut self, engine: &mut Control<'_>, now: Now, node: &NodeId) -> Option<Health> {
        let is_removed = self.is_removed(engine, now.wall_ms, node);
        let was_removed = self.roster.removed.remove(node);
        if is_removed {
            if was_removed {
                self.roster.profiles.remove(node);
                engine.remove_entry(Owner::Nodes, node.as_str());
            } else {
                self.roster.removed.insert(node.clone());
            }
            return None;
        }
        let member = engine.fleet().get(node).filter(|runner| runner.member.is_some());
        if member
            .and_then(|runner| runner.acknowledged)
            .is_some_and(|at| now.at.since(at) <= engine.fleet().fresh)
        {
            self.roster.missing_since_ms.remove(node);
            return Some(Ok(()));
        }
        let since_ms = *self.roster.missing_since_ms.entry(node.clone()).or_insert(now.wall_ms);
        if now.wall_ms.saturating_sub(since_ms) < MISSING_MS {
            return None;
        }
        let was_stopped = engine.settings().absent.iter().find(|it| it.node == *node).map(|it| it.stopped);
        match (member.is_some(), was_stopped) {
            (false, None | Some(true)) => None,
            _ if engine.db().settings().drain(node).is_some() => None,
            (true, _) => Some(Err(NodeLoss::NoHeartbeats)),
            (false, Some(false)) => Some(Err(NodeLoss::Left)),
        }
    }

    fn scan_pinned(&mut self, engine: &mut Control<'_>, now: Now, id: TaskId, since_ms: Option<u64>) {
        let Some(task) = engine.db().get(id).filter(|task| !task.state().is_final()) else { return };
        if let Some((state, note)) = reboots::outcome(engine, now, task) {
            return engine.abort(now, id, state, &note);
        }
        let unavailability =
            engine.unavailability(now, task).filter(|_| !self.waits_for_setup_node(engine, now, task));
        let Some((reason, known_ms)) = unavailability else {
            self.roster.pinned.insert(id, None);
            return engine.assign_pinned(now, id);
        };
        let node = task.step_of().and_then(|of| of.node.as_ref()).filter(|_| task.is_cleanup());
        if let Some(node) = node.filter(|node| self.is_removal_confirmed(engine, now.wall_ms, node)) {
            let reason = format!("node {node} is no longer in the cluster{}", ResumeAdvice::SkipCleanup);
            return engine.abort(now, id, TaskState::Failed, &reason);
        }
        let since_ms = since_ms.or(known_ms).unwrap_or(now.wall_ms);
        // An explicit timeout counts from the creation of the task, so that it can wait for a node that is already absent.
        let until_ms = match task.spec.rules().queue_timeout_ms {
            Some(timeout_ms) => since_ms.max(task.submitted_ms).saturating_add(timeout_ms),
            None => since_ms.saturating_add(UNAVAILABLE_MS),
        };
        if now.wall_ms >= until_ms {
            engine.abort(now, id, TaskState::Failed, &reason);
        } else {
            self.roster.pinned.insert(id, Some(since_ms));
        }
    }
}

/// Returns the distinct needs of these steps, including their users and capabilities.
pub(crate) fn needs(run: &Run, steps: &[StepId]) -> Vec<Need> {
    let needs = steps.iter().map(|step| {
        let mut task = run.selector(*step);
        extract_requirements(&mut task);
        Need::of(&task)
    });
    BTreeSet::from_iter(needs).into_iter().collect()
}

/// Returns the name of the run's entry that lists the nodes of a step. A step that is resumed keeps its list.
pub(crate) fn nodes_entry(record: &RunRecord, step: StepId) -> String {
    let definition = if record.definition == 0 { String::new() } else { format!("/{}", record.definition) };
    format!("{NODES_PREFIX}{step}/{}{definition}", record.valid_from(step))
}
