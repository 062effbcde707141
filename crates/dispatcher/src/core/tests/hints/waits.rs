//! Rows for work that waits for a time, a signal, another task or an operator.

use std::time::Duration;

use proto::TaskId;
use proto::gate;
use proto::hint::Hint;
use proto::operate::{Annotation, OperateOrder};
use proto::task::{AttemptEnd, Limit, LostPolicy, Rate, Retries, TaskState};
use runs::testing::on_all_nodes;

use super::application::SUBJECT;
use super::world::{BLOCKER, Executor, LONG_MS, World};

/// An attempt that will finish needs no action, even on a drained node.
pub(super) fn healthy_attempt(world: &mut World) {
    let subject = world.start_and_hold();
    let (hint, detail) = match world.executor {
        Executor::Node => (Hint::Show(subject), "Running"),
        Executor::Worker => (Hint::FollowLog(subject), "Buffer"),
    };
    world.read(hint.clone(), detail);
    let node = world.drain("n0", None);
    assert_eq!(world.hint(subject), Some(hint.to_string()));
    world.operate(OperateOrder::Undrain { node });
    world.release(SUBJECT);
}

pub(super) fn running_step(world: &mut World) {
    let subject = world.start_and_hold();
    world.read(Hint::JobStatus(world.root()), &format!("{subject:?}"));
    world.release(SUBJECT);
}

/// Starts the work, and returns the subject once it waits for a retry that will succeed.
pub(super) fn back_off(world: &mut World) -> TaskId {
    world.subject_spec().retries = Retries { max: 5, backoff_ms: LONG_MS, backoff_ms_max: LONG_MS };
    world.application.failure = Some(AttemptEnd::Exited { code: 1 });
    world.start();
    let subject = world.subject_in(TaskState::Retrying);
    world.application.failure = None;
    subject
}

pub(super) fn backoff(world: &mut World) {
    let subject = back_off(world);
    assert_ne!(world.hint(world.root()), Some(Hint::JobStatus(world.root()).to_string()));
    world.follow(Hint::RunNow(subject));
}

pub(super) fn delay(world: &mut World) {
    let root = world.start_with(|rules| rules.delay_ms = Some(LONG_MS));
    world.follow(Hint::RunNow(root));
}

/// Makes the subject wait for a signal with its own name, and returns its task.
fn open_gate(world: &mut World) -> TaskId {
    let gate = gate::gate(Some(SUBJECT.to_owned()), None);
    *world.subject_spec() = gate::task(&gate);
    world.application.steps[1].gate = Some(gate);
    world.expected_effects.retain(|name| *name != SUBJECT);
    world.start();
    world.subject_in(TaskState::Blocked)
}

pub(super) fn approval(world: &mut World) {
    let gate = open_gate(world);
    world.follow(Hint::Signal { gate, name: Some(SUBJECT.to_owned()) });
}

/// The workflow fails and runs its rollback if the signal has no value.
pub(super) fn signal(world: &mut World) {
    let gate = open_gate(world);
    world.follow(Hint::SignalWithValue { gate, name: Some(SUBJECT.to_owned()) });
}

pub(super) fn lock(world: &mut World) {
    world.subject_rules().limits = vec![Limit { key: "warehouse".to_owned(), max: 1 }];
    let holder = world.start_blocker();
    world.start();
    world.read(Hint::Explain(holder), "attempt 1 is running");
    world.release(BLOCKER);
}

pub(super) fn rate_limit(world: &mut World) {
    world.subject_rules().keys.get_or_insert_default().rate = Some(Rate::new(1, Duration::from_secs(20)));
    world.start_blocker();
    world.start();
    world.expect(Hint::WaitForRate);
}

pub(super) fn paused_cluster(world: &mut World) {
    world.operate(OperateOrder::Pause { said: Annotation::default() });
    world.start();
    world.follow(Hint::ResumeCluster);
}

pub(super) fn paused_kind(world: &mut World) {
    let kind = world.kind.clone();
    world.pause_kind(&kind);
    world.start();
    world.follow(Hint::ResumeKind(kind));
}

pub(super) fn drained_node(world: &mut World) {
    let node = world.drain("n0", None);
    world.start();
    world.follow(Hint::Undrain(node));
}

/// The attempt would be lost at the deadline.
pub(super) fn drain_with_deadline(world: &mut World) {
    world.subject_spec().on_lost = LostPolicy::Fail;
    world.start_and_hold();
    let node = world.drain("n0", Some(5_000));
    world.follow(Hint::Undrain(node));
    world.pass(10_000);
    world.release(SUBJECT);
}

pub(super) fn step_for_drained_node(world: &mut World) {
    world.subject_spec().rules = on_all_nodes(None).rules;
    let node = world.drain("n0", None);
    world.start();
    world.read(Hint::ListNodes, "Drained");
    world.operate(OperateOrder::Undrain { node });
}
