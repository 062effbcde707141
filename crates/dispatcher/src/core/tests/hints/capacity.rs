//! Rows for work that waits for a quota, for space in the log, or for a suitable node or worker.

use proto::hint::Hint;
use proto::operate::Quota;
use proto::task::{Condition, ExecPayload, TaskSpec, secret};

use super::application::{OTHER_KIND, SUBJECT, SUBJECT_KIND, worker_task};
use super::commands::RAISED;
use super::executors::SLOTS;
use super::waits::back_off;
use super::world::{BLOCKER, World, after};

/// A budget that no row exhausts, in bytes.
const AMPLE_BYTES: u64 = 1 << 30;

pub(super) fn running_quota(world: &mut World) {
    world.set_quota(Quota { running: Some(1), ..Quota::default() });
    world.start_blocker();
    world.start();
    world.follow(Hint::RaiseRunningQuota(world.kind.clone()));
    world.expected_quota.running = Some(RAISED);
}

pub(super) fn per_node_quota(world: &mut World) {
    world.set_quota(Quota { per_node: Some(1), ..Quota::default() });
    world.start_blocker();
    world.start();
    world.follow(Hint::RaisePerNodeQuota(world.kind.clone()));
    world.expected_quota.per_node = Some(RAISED);
}

/// The delayed bystander exhausts the quota.
pub(super) fn queued_quota(world: &mut World) {
    world.set_quota(Quota { queued: Some(1), ..Quota::default() });
    world.start();
    world.read(Hint::ListQuotas, "queued: Some(1)");
    world.set_quota(world.expected_quota);
}

pub(super) fn bytes_quota(world: &mut World) {
    world.set_quota(Quota { bytes: Some(1), ..Quota::default() });
    world.start();
    world.follow(Hint::RaiseBytesQuota(world.kind.clone()));
    world.expected_quota.bytes = Some(RAISED.into());
}

/// The work is submitted twice. In a job, the held step and the retrying one have different kinds.
pub(super) fn log_full_of_retries(world: &mut World) {
    let retrying = back_off(world);
    world.start();
    world.budget_bytes = Some(1_000);
    world.read(Hint::ListRetrying(world.kind.clone()), &format!("{retrying:?}"));
    let text = world.hint(retrying).expect("a hint");
    world.run(&text);
    world.until("the retry succeeds", |world| world.application.effects.iter().any(|name| name == SUBJECT));
    // Such a small budget would retain no finished task.
    world.budget_bytes = Some(AMPLE_BYTES);
    world.expected_effects = world.expected_effects.repeat(2);
}

/// The result of the blocker is expected to be larger than the budget.
pub(super) fn log_reserved_for_results(world: &mut World) {
    world.application.held.insert(BLOCKER);
    let blocker = world.submit(BLOCKER, worker_task(SUBJECT_KIND));
    world.submit("consumer", after(blocker, Condition::Success, worker_task(OTHER_KIND)));
    world.pass(1_000);
    world.budget_bytes = Some(100_000);
    world.start();
    world.expect(Hint::RaiseLogBudget);
    world.budget_bytes = Some(AMPLE_BYTES);
}

pub(super) fn busy_nodes(world: &mut World) {
    world.node().capacity.slots = 1;
    world.start_blocker();
    world.start();
    world.expect(Hint::AddNodes);
    world.add_node();
}

pub(super) fn busy_workers(world: &mut World) {
    world.worker().session.request.slots = 1;
    world.start_blocker();
    world.start();
    world.expect(Hint::AddWorkers);
    world.add_worker();
}

/// A submission is rejected unless a node runs its kind, so the node loses the kind afterward.
pub(super) fn missing_kind(world: &mut World) {
    world.start();
    world.node().capacity.kinds = vec!["noop".to_owned()];
    world.expect(Hint::StartNodeForKind(world.kind.clone()));
    world.add_node();
}

fn command_with(change: impl FnOnce(&mut ExecPayload)) -> TaskSpec {
    let mut payload = ExecPayload { argv: vec!["true".to_owned()], ..ExecPayload::default() };
    change(&mut payload);
    TaskSpec::new("exec", serde_json::to_vec(&payload).unwrap())
}

/// A task fails unless a node has offered its capability recently.
pub(super) fn missing_capability(world: &mut World) {
    *world.subject_spec() =
        command_with(|payload| payload.secrets = [("KEY".to_owned(), "vault".to_owned())].into());
    let capability = secret::ability("vault");
    world.node().capacity.abilities.insert(capability.clone(), String::new());
    world.pass(1_000);
    world.node().capacity.abilities.clear();
    world.start();
    world.expect(Hint::StartNodeWithCapability(capability.clone()));
    world.add_node().capacity.abilities.insert(capability, String::new());
}

/// A task fails unless a node has allowed its user recently.
pub(super) fn missing_user(world: &mut World) {
    *world.subject_spec() = command_with(|payload| payload.user = Some("backup".to_owned()));
    let users = Some(vec!["backup".to_owned()]);
    world.node().capacity.users = users.clone();
    world.pass(1_000);
    world.node().capacity.users = Some(Vec::new());
    world.start();
    world.expect(Hint::StartNodeForUser("backup".to_owned()));
    world.node().capacity.users = users;
}

pub(super) fn small_nodes(world: &mut World) {
    world.subject_rules().placing.get_or_insert_default().slots = SLOTS + 1;
    world.start();
    world.expect(Hint::StartLargerNode);
    world.node().capacity.slots = SLOTS + 1;
}

pub(super) fn missing_named_node(world: &mut World) {
    world.subject_spec().labels.insert("node".to_owned(), "n1".to_owned());
    world.start();
    world.read(Hint::StartNamedNode("n1".to_owned()), "n0");
    world.add_node();
}

pub(super) fn missing_node_label(world: &mut World) {
    world.subject_spec().labels.insert("disk".to_owned(), "ssd".to_owned());
    world.start();
    world.read(Hint::StartMatchingNode("disk=ssd".to_owned()), "n0");
    world.node().capacity.labels.insert("disk".to_owned(), "ssd".to_owned());
}

pub(super) fn missing_worker(world: &mut World) {
    world.worker().has_exited = true;
    world.start();
    world.read(Hint::StartWorker, "Unresponsive");
    world.add_worker();
}

pub(super) fn missing_worker_label(world: &mut World) {
    world.subject_spec().labels.insert("gpu".to_owned(), "yes".to_owned());
    world.start();
    world.read(Hint::StartMatchingWorker, SUBJECT_KIND);
    world.add_worker().session.request.labels.insert("gpu".to_owned(), "yes".to_owned());
}
