//! Assignments that bypass the queue, which offers no task to a node that is drained or full.

use placement::{Need, Now};
use proto::job::CLEANUP_SLOTS;
use proto::level::Feature;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_store::Task;

use super::Control;
use crate::start_conditions::quotas::kind_exhausted;

impl Control<'_> {
    /// Assigns a waiting step to the node on which it must run, if the step [ignores](Task::ignores_drain) that node's drain, or
    /// is a cleanup and the node is full.
    pub fn assign_pinned(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        let Some(node) = task.step_of().and_then(|of| of.node.clone()) else { return };
        if task.ignores_drain() && self.take_from_queue(now, id, &node) {
            self.0.assign(now, id, node);
        }
    }

    /// Assigns a waiting step to a drained node on which its run has a setup in effect, if no other node can run it.
    pub fn assign_to_setup_node(&mut self, now: Now, id: TaskId, node: &NodeId) {
        let Some(need) = self.db.get(id).map(|task| Need::of(&task.spec)) else { return };
        if self.fleet.available(&need, now.at).next().is_none() && self.take_from_queue(now, id, node) {
            self.0.db.change(id, |task| {
                let step = task.spec.rules.as_mut().and_then(|rules| rules.step.as_mut());
                step.into_iter().for_each(|of| of.setup_node = Some(node.clone()));
            });
            self.0.assign(now, id, node.clone());
        }
    }

    /// Removes a task from the queue if it can start on a node that is drained or full. Returns true if so.
    fn take_from_queue(&mut self, now: Now, id: TaskId, node: &NodeId) -> bool {
        let Some((task, runner)) = self.db.get(id).zip(self.fleet.get(node)) else { return false };
        let (need, place) = (Need::of(&task.spec), self.place(task));
        let has_room = match runner.free() >= need.slots {
            true => runner.drained(),
            false => {
                runner.regular_slots_used() < runner.capacity.slots.saturating_add(CLEANUP_SLOTS)
                    && self.may_exceed_slots(task, node)
            }
        };
        let may_start = has_room
            && matches!(task.state(), TaskState::Queued | TaskState::Retrying)
            && runner.is_responsive(now.at, self.fleet.fresh)
            && runner.hold_until.is_none()
            && runner.suits(&need)
            && self.db.settings().paused().is_none()
            && kind_exhausted(&self.fleet, &need.kind).is_none()
            && self.start_conditions.exhausted(&task.spec.rules().limits).is_none();
        let engine = &mut *self.0;
        let task = engine.db.get(id).filter(|_| may_start);
        let is_throttled = task.and_then(|task| engine.start_conditions.hold_for_rate(now, task)).is_some();
        may_start
            && !is_throttled
            && engine.log_space.hold(&engine.db, id).is_none()
            && engine.hold_reboot(now, id, node).is_none()
            && engine.queue.remove(place).is_some()
    }

    /// Returns true if the task is a cleanup, and no other one of its run occupies the node. One fan-out thus cannot take all the
    /// additional slots.
    fn may_exceed_slots(&self, task: &Task, node: &NodeId) -> bool {
        let run_of_cleanup = |task: &Task| task.step_of().filter(|_| task.is_cleanup()).map(|of| of.run);
        let Some(run) = run_of_cleanup(task).filter(|_| self.has_feature(Feature::SetupGuarantees)) else {
            return false;
        };
        !self.attempts.on_node(node).any(|it| self.db.get(it.task).and_then(run_of_cleanup) == Some(run))
    }
}
