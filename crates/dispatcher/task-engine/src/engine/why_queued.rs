//! Explains why a queued task is not assigned.

use std::collections::BTreeSet;

use placement::{Need, Now, Runner};
use proto::NodeId;
use proto::hint::Hint;
use proto::runner::NodeFault;
use proto::task::TaskSpec;
use task_store::Task;

use super::Engine;
use crate::describe::{Explanation, attribution, bounded};
use crate::start_conditions::quotas::why_quota;
use crate::unsuitable::{why_unsuitable, why_workers_too_small};
use crate::values::starts::need_of;

/// Upper bound on the number of tasks ahead in the queue that an explanation counts.
const AHEAD_MAX: usize = 10_000;

impl Engine {
    /// Explains why a task with this specification gets no node. `task` is the queued task, if there is one.
    pub fn why_unassigned(&self, now: Now, spec: &TaskSpec, task: Option<&Task>) -> Explanation {
        let need = task.map_or_else(|| Need::of(spec), |task| need_of(&self.db, task));
        if let Some(annotation) = self.db.settings().paused() {
            return Explanation::new(
                format!("the cluster was paused {}; no new tasks start", attribution(now, annotation)),
                Hint::ResumeCluster,
            );
        }
        if let Some(reason) = task.and_then(|task| self.reboots.why(task)) {
            return reason;
        }
        if need.worker.is_some() {
            return self.why_outdated(spec).unwrap_or_else(|| self.why_no_worker(now, &need, task));
        }
        let present: Vec<_> = self.fleet.iter().filter(|(_, runner)| runner.member.is_some()).collect();
        if present.is_empty() {
            return Explanation::new("the cluster has no members", Hint::ClusterStatus);
        }
        let seen: Vec<_> = present.iter().filter(|(_, runner)| runner.acknowledged.is_some()).collect();
        if seen.is_empty() {
            return Explanation::new(
                format!(
                    "the leader has not yet received a heartbeat from any of the {} nodes",
                    present.len()
                ),
                Hint::ClusterStatus,
            );
        }
        if let Some(reason) = why_unsuitable(&self.fleet, &need) {
            return reason;
        }
        let suiting: Vec<_> = seen.iter().filter(|(_, runner)| runner.suits(&need)).collect();
        let drained: Vec<_> =
            suiting.iter().filter(|(_, runner)| runner.drained()).map(|(node, _)| *node).collect();
        let takes =
            |runner: &Runner| !runner.capacity.draining && !runner.drained() && runner.fault().is_none();
        let taking = suiting.iter().filter(|(_, runner)| takes(runner));
        let slots: u32 = taking.clone().map(|(_, runner)| runner.capacity.slots).sum();
        if taking.count() == 0 {
            let unhealthy = suiting.iter().find_map(|(node, runner)| Some((*node, runner.fault()?)));
            return match (unhealthy, drained.first()) {
                (Some((node, fault)), _) => why_unhealthy(node, fault, suiting.len()),
                (None, Some(node)) => self.why_drained(now, node, drained.len()),
                (None, None) => {
                    Explanation::new("all eligible nodes are shutting down", Hint::StartEligibleNode)
                }
            };
        }
        if slots == 0 {
            return Explanation::new("the eligible nodes have no slots", Hint::StartEligibleNode);
        }
        let Some(task) = task else {
            return Explanation::without_hint("no eligible node is accepting tasks");
        };
        if let Some(reason) = self.why_held(now, &need, task) {
            return reason;
        }
        let taking = || suiting.iter().filter(|(_, runner)| takes(runner)).map(|(_, runner)| runner.free());
        let is_full = taking().all(|free| free < need.slots);
        if !is_full
            && self.fleet.available(&need, now.at).next().is_none()
            && let Some(unreachable) = self.why_unreachable(&need)
        {
            return unreachable;
        }
        let slots = if taking().all(|free| free == 0) {
            format!("all {slots} slots on eligible nodes are busy")
        } else if is_full {
            let most = taking().max().unwrap_or(0);
            format!(
                "the task needs {} slots on one node, but no eligible node has more than {most} free",
                need.slots
            )
        } else {
            "the task is about to be assigned".to_owned()
        };
        let drained = match drained.as_slice() {
            [] => String::new(),
            nodes => format!("; drained nodes (see taskd node list): {}", names(nodes.iter().copied())),
        };
        let reason = format!("{slots}; {}{drained}", self.tasks_ahead(task));
        Explanation { reason, hint: is_full.then_some(Hint::AddNodes) }
    }

    /// Explains why no node is available for such a task. Returns the cause and the hint.
    pub fn why_no_node(&self, now: Now, spec: &TaskSpec) -> (String, Hint) {
        let Explanation { reason, hint } =
            self.why_unreachable(&Need::of(spec)).unwrap_or_else(|| self.why_unassigned(now, spec, None));
        (bounded(reason), hint.unwrap_or(Hint::StartEligibleNode))
    }

    /// Names the members that should accept a task with this need, although none is available. Returns `None` if there are none.
    fn why_unreachable(&self, need: &Need) -> Option<Explanation> {
        let suiting = self.fleet.iter().filter(|(_, runner)| runner.member.is_some() && runner.suits(need));
        let mut unavailable =
            suiting.filter(|(_, runner)| !runner.drained() && !runner.capacity.draining).peekable();
        unavailable.peek()?;
        let nodes = names(unavailable.map(|(node, _)| node));
        Some(Explanation::new(
            format!("the leader cannot dispatch to the eligible nodes ({nodes})"),
            Hint::CheckNodes,
        ))
    }

    /// Explains that the workers are too old for a task of a workflow. Returns `None` if one of them is not.
    pub fn why_outdated(&self, spec: &TaskSpec) -> Option<Explanation> {
        let need = Need::of(spec);
        let (workflow, version) = self.fleet.missing_version(&need).filter(|_| !need.accepts_older)?;
        let reason = format!(
            "the task requires version {version} of workflow {workflow:?}, but the workers for kind {:?} are older",
            need.kind
        );
        Some(Explanation::new(reason, Hint::UpgradeWorkers(spec.rules().step.as_ref()?.run)))
    }

    /// Explains why a task with this need gets no worker. `task` is the queued task, if there is one.
    fn why_no_worker(&self, now: Now, need: &Need, task: Option<&Task>) -> Explanation {
        let kind = &need.kind;
        if self.fleet.workers_for(need).next().is_none() {
            return Explanation::new(format!("no worker for kind {kind:?} is connected"), Hint::StartWorker);
        }
        if self.fleet.lacks_references(need) {
            return self.workers.why_no_transfers(&self.fleet, need);
        }
        if let Some(reason) = why_workers_too_small(&self.fleet, need) {
            return reason;
        }
        let eligible = || self.fleet.available(need, now.at).map(|(_, runner)| runner);
        if eligible().next().is_none() {
            return Explanation::new(
                format!(
                    "no worker for kind {kind:?} has the required labels and slots and is accepting tasks"
                ),
                Hint::StartMatchingWorker,
            );
        }
        let Some(task) = task else {
            return Explanation::without_hint("no worker is accepting tasks");
        };
        if let Some(reason) = self.why_held(now, need, task) {
            return reason;
        }
        let free = || self.fleet.available(need, now.at).filter(|(_, it)| it.free_for(need) >= need.slots);
        if free().next().is_some() && free().all(|(worker, _)| self.fleet.is_reserved(worker, need)) {
            let reason = "the free slots of the eligible workers are reserved for a task that needs several";
            return Explanation::new(reason, Hint::AddWorkers);
        }
        if free().any(|(worker, _)| !self.fleet.is_reserved_for_suspect(worker, need, now.at)) {
            return Explanation::without_hint("the task is about to be assigned");
        }
        if free().next().is_some() {
            let reason = if need.avoids != placement::Avoids::Nothing {
                "the task was lost with a worker that it may have crashed, and each worker tries one such \
                 task at a time"
            } else {
                "the workers with free slots have just started a task that may crash them"
            };
            return Explanation::new(reason, Hint::AddWorkers);
        }
        if let Some(most @ 1..) = eligible().map(|runner| runner.free_for(need)).max() {
            let reason = format!(
                "the task needs {} slots on one worker, but no eligible worker has more than {most} free; {}",
                need.slots,
                self.tasks_ahead(task)
            );
            return Explanation::new(reason, Hint::AddWorkers);
        }
        let slots: u64 = eligible().map(|runner| u64::from(runner.slots_for(need))).sum();
        let noun =
            if eligible().all(|runner| runner.uses_decision_slot(need)) { "decision slots" } else { "slots" };
        Explanation::new(
            format!(
                "all {slots} {noun} of the workers for kind {kind:?} are busy; {}",
                self.tasks_ahead(task)
            ),
            Hint::AddWorkers,
        )
    }

    /// Explains why a queued task cannot start even with a free slot. `None` if it can.
    pub fn why_held(&self, now: Now, need: &Need, task: &Task) -> Option<Explanation> {
        why_quota(&self.fleet, need)
            .or_else(|| self.log_space.why_no_space(&self.db, task))
            .or_else(|| self.start_conditions.why_held(now, &self.db, &self.jobs, &self.attempts, task))
            .or_else(|| {
                let (lock, suspect) = self.suspects.reserved_lock(task)?;
                let reason = format!(
                    "the lock {:?} is reserved for task {suspect}, which was lost with its worker",
                    lock.key
                );
                Some(Explanation::without_hint(reason))
            })
    }

    /// Explains why a queued run does not start.
    pub fn why_run_waits(&self, now: Now, task: &Task) -> Explanation {
        if self.db.settings().paused().is_some() {
            return self.why_unassigned(now, &task.spec, None);
        }
        self.start_conditions.why_run_waits(&self.db, &self.jobs, &self.fleet, &self.attempts, task)
    }

    /// Describes the position of a task in the queue.
    fn tasks_ahead(&self, task: &Task) -> String {
        let ahead = self.queue.ahead(self.place(task), self.settings.priority_overtakes_max, AHEAD_MAX);
        let many = if ahead >= AHEAD_MAX { "more than " } else { "" };
        let turns = match task.spec.rules().keys.as_ref().and_then(|keys| keys.fair.as_ref()) {
            Some(key) => {
                let own = self.queue.ahead_in_flow(self.place(task), AHEAD_MAX);
                format!(" ({own} with the same fairness key {key:?}, which takes turns with other keys)")
            }
            None => String::new(),
        };
        format!("tasks ahead in the queue: {many}{ahead}{turns}")
    }

    /// Explains that all `count` nodes that could run the task are drained, and names `node` as an example.
    fn why_drained(&self, now: Now, node: &NodeId, count: usize) -> Explanation {
        let drain =
            self.db.settings().drain(node).map(|drain| attribution(now, &drain.said)).unwrap_or_default();
        let others = match count {
            0 | 1 => String::new(),
            2 => "; the other eligible node is also drained".to_owned(),
            _ => format!("; the {} other eligible nodes are also drained", count - 1),
        };
        let only = if count > 1 { "" } else { ", the only eligible node," };
        Explanation::new(format!("{node}{only} was drained {drain}{others}"), Hint::Undrain(node.clone()))
    }
}

/// Explains that all `count` nodes that could run the task have faults, and describes that of `node`.
fn why_unhealthy(node: &NodeId, fault: &NodeFault, count: usize) -> Explanation {
    let others = if count > 1 {
        format!("; none of the {count} eligible nodes is accepting tasks")
    } else {
        String::new()
    };
    Explanation::new(
        format!("waiting for a healthy node: {node} {}{others}", fault.words),
        Hint::FixNode { node: node.clone(), advice: fault.remedy.clone() },
    )
}

/// Returns the names of the nodes as a list for messages.
fn names<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let names: BTreeSet<&str> = nodes.map(NodeId::as_str).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
