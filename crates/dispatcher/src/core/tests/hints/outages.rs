//! Rows for nodes and workers that have failed.

use proto::hint::Hint;
use proto::runner::{Boot, NodeFault};
use proto::task::TaskState;
use proto::{Incarnation, NodeId, TaskId};

use super::application::SUBJECT;
use super::world::{Executor, LONG_MS, World};

pub(super) fn stopping_node(world: &mut World) {
    world.node().capacity.draining = true;
    world.start();
    world.expect(Hint::StartEligibleNode);
    world.add_node();
}

pub(super) fn no_heartbeat_since_election(world: &mut World) {
    world.node().is_connected = false;
    world.change_leader();
    world.pass(1_000);
    world.start();
    world.read(Hint::ClusterStatus, "Silent");
    world.node().is_connected = true;
}

pub(super) fn silent_idle_node(world: &mut World) {
    world.node().is_connected = false;
    world.pass(5_000);
    world.start();
    world.read(Hint::CheckNodes, "Silent");
    world.node().is_connected = true;
}

pub(super) fn node_fault(world: &mut World) {
    let advice = "free up disk space".to_owned();
    let fault = NodeFault { words: "has a full disk".to_owned(), remedy: advice.clone(), since_ms: 0 };
    world.node().capacity.fault = Some(fault);
    world.node().capacity.draining = true;
    world.pass(1_000);
    world.start();
    let node = world.node().id.clone();
    world.expect(Hint::FixNode { node, advice });
    world.node().capacity.fault = None;
    world.node().capacity.draining = false;
}

pub(super) fn disconnected_node(world: &mut World) {
    let subject = world.start_and_hold();
    let node = world.node().id.clone();
    world.node().set_disconnected(true);
    world.expect(Hint::RestoreNode(node));
    world.node().set_disconnected(false);
    world.release(SUBJECT);
    world.subject_in(TaskState::Succeeded);
    assert_eq!(world.task(subject).attempt_count, 1);
}

/// Starts the work, stops the subject's node or worker during its attempt, releases that, and starts a replacement.
pub(super) fn abandon_attempt(world: &mut World) -> TaskId {
    let subject = world.start_and_hold();
    let hint = match world.executor {
        Executor::Node => {
            world.node().power_off();
            world.add_node();
            Hint::RestoreNode(world.node().id.clone())
        }
        Executor::Worker => {
            world.worker().has_exited = true;
            world.add_worker();
            Hint::ReleaseWorker(world.worker().session.id.name.clone())
        }
    };
    world.release(SUBJECT);
    world.follow(hint);
    subject
}

pub(super) fn powered_off_node(world: &mut World) {
    abandon_attempt(world);
}

pub(super) fn exited_worker(world: &mut World) {
    abandon_attempt(world);
}

pub(super) fn reinstalled_node(world: &mut World) {
    world.subject_rules().disconnect_tolerance_ms = Some(LONG_MS);
    world.start_and_hold();
    world.node().reinstall();
    world.release(SUBJECT);
    let node = world.node().id.clone();
    world.follow(Hint::ReleaseNode(node));
}

/// Starts the work, and lets the subject's main process exit while others remain. Returns its node.
fn leave_processes(world: &mut World) -> NodeId {
    world.start_and_hold();
    world.node().has_unkillable_processes = true;
    world.release(SUBJECT);
    world.pass(1_000);
    world.node().id.clone()
}

pub(super) fn unkillable_processes(world: &mut World) {
    let node = leave_processes(world);
    world.expect(Hint::KillProcesses(node));
    world.node().has_unkillable_processes = false;
}

pub(super) fn unkillable_processes_on_disconnected_node(world: &mut World) {
    let node = leave_processes(world);
    world.node().set_disconnected(true);
    world.expect(Hint::KillProcessesOrRelease(node));
    world.node().has_unkillable_processes = false;
    world.node().set_disconnected(false);
}

pub(super) fn unkillable_processes_on_powered_off_node(world: &mut World) {
    let node = leave_processes(world);
    world.node().power_off();
    world.add_node();
    world.follow(Hint::KillProcessesOrRelease(node));
}

pub(super) fn reboot(world: &mut World) {
    let boot = |id| Some(Boot { id: Incarnation::from_u128(id), at_ms: 0 });
    world.node().capacity.boot = boot(1);
    world.application.steps[1].reboot_timeout_ms = Some(LONG_MS);
    world.subject_spec().rules = runs::testing::on_all_nodes(Some(1)).rules;
    world.application.rollback = None;
    world.start();
    world.subject_in(TaskState::Blocked);
    world.node().is_connected = false;
    world.pass(5_000);
    world.read(Hint::ClusterStatus, "Silent");
    world.node().capacity.boot = boot(2);
    world.node().is_connected = true;
}
