//! Holds the steps that reboot their nodes until the leader has checked ZooKeeper's quorum.
//!
//! Nothing is stored. A new leader finds the reboots that have begun in the tasks, and checks the others again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use placement::Now;
use proto::hint::Hint;
use proto::task::{Limit, TaskState};
use proto::{NodeId, TaskId};
use task_store::Task;

use super::Engine;
use crate::describe::Explanation;

/// The time within which an approved step must start. After it, the step needs another check.
const APPROVED_FOR: Duration = Duration::from_secs(5);

/// The nodes that steps are rebooting or are about to reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reboots {
    /// The nodes whose reboots have been approved and have not finished.
    pub active: BTreeSet<NodeId>,
    /// The steps that wait for an approval, each with its node.
    pub waiting: Vec<(TaskId, NodeId)>,
}

#[derive(Debug)]
enum Approval {
    Pending { reason: Option<String> },
    Granted { until: Instant },
}

#[derive(Debug, Default)]
pub(super) struct RebootGuard {
    requests: BTreeMap<TaskId, (NodeId, Approval)>,
    begun: BTreeMap<TaskId, NodeId>,
}

impl RebootGuard {
    /// Records a step whose command may have begun a reboot. Ignores other tasks.
    pub(super) fn observe(&mut self, task: &Task) {
        if task.reboots()
            && is_in_progress(task)
            && let Some(attempt) = task.attempts.last()
        {
            self.requests.remove(&task.id());
            self.begun.insert(task.id(), attempt.node.clone());
        }
    }

    /// Explains that a step waits for its approval. Returns `None` for other tasks.
    pub(super) fn why(&self, task: &Task) -> Option<Explanation> {
        let (node, Approval::Pending { reason }) = self.requests.get(&task.id())? else { return None };
        let reason = reason.as_deref().unwrap_or("the leader is checking the ZooKeeper quorum");
        Some(Explanation::new(format!("waiting to reboot node {node}: {reason}"), Hint::ClusterStatus))
    }
}

fn is_in_progress(task: &Task) -> bool {
    matches!(task.state(), TaskState::Running | TaskState::Cancelling | TaskState::Blocked)
}

/// Returns the key under which a step waits. The key of a lock cannot contain a control character.
fn key(id: TaskId) -> String {
    format!("\u{1}reboot {id}")
}

impl Engine {
    /// Returns the limit under which a step has to wait before it reboots `node`, and requests an approval.
    pub(super) fn hold_reboot(&mut self, now: Now, id: TaskId, node: &NodeId) -> Option<Limit> {
        if !self.settings.guards_reboots || !self.db.get(id)?.reboots() {
            return None;
        }
        match self.reboots.requests.get(&id).filter(|(requested, _)| requested == node) {
            Some((_, Approval::Granted { until })) if now.at < *until => return None,
            Some((_, Approval::Pending { .. })) => {}
            _ => {
                self.reboots.requests.insert(id, (node.clone(), Approval::Pending { reason: None }));
            }
        }
        Some(Limit { key: key(id), max: 1 })
    }

    /// Returns the reboots that are in progress or wait for [`decide_reboot`](Self::decide_reboot).
    pub fn reboots(&mut self, now: Now) -> Reboots {
        let RebootGuard { requests, begun } = &mut *self.reboots;
        begun.retain(|id, _| self.db.get(*id).is_some_and(is_in_progress));
        requests.retain(|id, _| self.db.get(*id).is_some_and(|task| !task.state().is_final()));
        let mut reboots = Reboots::default();
        reboots.active.extend(begun.values().cloned());
        for (id, (node, approval)) in requests {
            match approval {
                Approval::Pending { .. } => reboots.waiting.push((*id, node.clone())),
                Approval::Granted { until } => reboots.active.extend((now.at < *until).then(|| node.clone())),
            }
        }
        reboots
    }

    /// Lets a waiting step reboot `node`, or records the `obstacle` for which it continues to wait.
    pub fn decide_reboot(&mut self, now: Now, id: TaskId, node: &NodeId, obstacle: Option<String>) {
        let request = self.reboots.requests.get_mut(&id).filter(|(requested, _)| requested == node);
        let Some((_, approval)) = request else { return };
        if obstacle.is_some() {
            *approval = Approval::Pending { reason: obstacle };
        } else {
            *approval = Approval::Granted { until: now.at + APPROVED_FOR };
            self.dispatch_due |= self.queue.release(&key(id));
        }
    }
}
