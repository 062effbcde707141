//! Tasks that no node of the cluster would run, because of the user or the capabilities that their commands request. They fail soon
//! after their submission.

use std::time::Duration;

use placement::{Need, Now, requires_capabilities};
use proto::api::ApiError;
use proto::level::{self, Feature};
use proto::operate::NodeState;
use proto::placement::Placing;
use proto::task::{TaskSpec, TaskState};
use proto::{NodeId, TaskId};
use task_store::Task;

use super::Engine;
use crate::unsuitable::why_unsupported;

/// Time for which a task waits although no node can run it, because a suitable node may just be joining the cluster.
const JOINING: Duration = Duration::from_secs(2);

/// Upper bound on the number of tasks whose placement is checked in one turn.
const CHECKS_MAX: usize = 1_024;

/// Maximum length of the explanation why no node can run a task, in bytes.
const NOTE_BYTES_MAX: usize = 500;

impl Engine {
    /// Checks whether a command may request capabilities of its node, such as limits on its memory.
    ///
    /// # Errors
    /// Not all members of the cluster support this, so the task could be assigned to a node that rejects it.
    pub fn check_capabilities(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        if !requires_capabilities(spec) {
            return Ok(());
        }
        self.require(Feature::Capabilities)
    }

    /// Schedules another check of a task if no node appears to offer the user or the capabilities that its command requests.
    pub(super) fn check_placement(&mut self, now: Now, id: TaskId) {
        let Some(placement) = self.db.get(id).and_then(|task| task.spec.rules().placing.as_deref()) else {
            return;
        };
        let seen =
            || self.fleet.iter().map(|(_, runner)| runner).filter(|runner| runner.acknowledged.is_some());
        let by_user = seen().any(|runner| runner.allows_user(placement.user.as_deref()));
        let can = |capability: &String| seen().any(|runner| runner.lacks(capability).is_none());
        if !by_user || !placement.abilities.iter().all(can) {
            self.waiting.recheck_placement(id, now.at + JOINING);
        }
    }

    /// Marks tasks as failed if no node of the cluster can run their commands.
    pub(super) fn fail_unplaceable(&mut self, now: Now) {
        for id in self.waiting.take_unplaceable(now.at, CHECKS_MAX) {
            let Some(task) = self.db.get(id).filter(|task| task.state() == TaskState::Queued) else {
                continue;
            };
            let Some(placement) = task.spec.rules().placing.as_deref() else { continue };
            let members = || self.fleet.iter().filter(|(_, runner)| runner.member.is_some());
            if members().next().is_none() || members().any(|(_, runner)| runner.acknowledged.is_none()) {
                // Some members have yet to report their users and capabilities.
                self.waiting.recheck_placement(id, now.at + JOINING);
                continue;
            }
            let Some(note) = self.why_unplaceable(now, placement) else { continue };
            let note = text::shorten(&note, NOTE_BYTES_MAX);
            self.abort(now, id, TaskState::Failed, &note);
        }
    }

    /// Explains why no node of the cluster can run the command. Returns `None` if a node can, or if a node that is absent now could
    /// do so within the last week.
    fn why_unplaceable(&self, now: Now, placement: &Placing) -> Option<String> {
        let was_offered = |what: &str| self.db.meta().was_offered(what, now.wall_ms);
        let members = || self.fleet.iter().filter(|(_, runner)| runner.member.is_some());
        let user = placement.user.as_deref().filter(|user| {
            !was_offered(user) && !self.fleet.iter().any(|(_, runner)| runner.allows_user(Some(user)))
        });
        if let Some(user) = user {
            return Some(format!(
                "no node can run commands as user {user:?} (checked {}): the user is not listed in \
                 exec.users, the user does not exist, or taskd is not running as root",
                level::names(members().map(|(node, _)| node))
            ));
        }
        let capability = placement.abilities.iter().find(|capability| {
            !was_offered(capability)
                && !self.fleet.iter().any(|(_, runner)| runner.lacks(capability).is_none())
        })?;
        Some(why_unsupported(capability, members()))
    }

    /// Returns the reason why the node on which a waiting step must run cannot run it, and the time since which that is known to
    /// be so. Returns `None` for any other task.
    pub fn unavailability(&self, now: Now, task: &Task) -> Option<(String, Option<u64>)> {
        let node = task
            .step_of()?
            .node
            .as_ref()
            .filter(|_| matches!(task.state(), TaskState::Queued | TaskState::Retrying))?;
        let (problem, since_ms) =
            self.node_problem(now, node, &[Need::of(&task.spec)], task.ignores_drain())?;
        Some((format!("node {node} {problem}"), since_ms))
    }

    /// Returns the reason why a node cannot run tasks with these needs, such as "is absent", and the time since which that is
    /// known to be so.
    pub fn node_problem(
        &self,
        now: Now,
        node: &NodeId,
        needs: &[Need],
        ignores_drain: bool,
    ) -> Option<(&'static str, Option<u64>)> {
        let runner = self.fleet.get(node);
        let state = match self.node_state(now, node, runner) {
            NodeState::Draining | NodeState::Drained if ignores_drain => {
                let is_responsive = runner.is_some_and(|it| it.is_responsive(now.at, self.fleet.fresh));
                if is_responsive { NodeState::Ready } else { NodeState::Silent }
            }
            state => state,
        };
        let absent_ms = || self.settings.absent.iter().find(|it| it.node == *node).map(|it| it.since_ms);
        Some(match state {
            NodeState::Gone => ("is absent", absent_ms()),
            NodeState::Draining | NodeState::Drained => {
                ("is drained", self.db.settings().drain(node).map(|it| it.said.at_ms))
            }
            NodeState::Silent => ("is not responding", None),
            NodeState::Stopping => ("is shutting down or has a fault", None),
            NodeState::Ready if runner.is_some_and(|runner| needs.iter().all(|need| runner.suits(need))) => {
                return None;
            }
            NodeState::Ready => {
                ("lacks a label, user, secret, capability or slot that the task requires", None)
            }
        })
    }
}
