//! Hooks start while the regular slots are occupied, in a bounded number, under every leader.

use placement::Runner;
use proto::api::{Submission, Submitted};
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::placement::Placing;
use proto::runner::Capacity;
use proto::task::{Limit, Rules, TaskSpec, TaskState};
use proto::{TaskId, hook, level};
use task_engine::testing::{self, LeaderCore, capacity};
use task_store::{Task, hook_key, hook_of, hook_task};

use super::fixture::EngineWithHooks;

type Cluster = testing::Cluster<EngineWithHooks>;

fn node(slots: u32) -> Capacity {
    Capacity {
        abilities: [(hook::CAPABILITY.to_owned(), String::new())].into(),
        ..capacity(slots, &["exec"], &[])
    }
}

fn task(rules: Rules) -> TaskSpec {
    TaskSpec { rules: Some(Box::new(rules)), ..TaskSpec::new("exec", vec![]) }
}

/// Returns a cluster in which tasks that never finish occupy all slots.
fn full(nodes: impl IntoIterator<Item = Capacity>) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    for _ in 0..cluster.nodes.iter().map(|node| node.capacity.slots).sum() {
        cluster.submit(task(Rules::default()));
    }
    cluster.pass(100);
    cluster
}

/// Makes `count` tasks time out in the queue, each with this hook.
fn fail(cluster: &mut Cluster, count: usize, command: &str) {
    for _ in 0..count {
        let mut spec = task(Rules { queue_timeout_ms: Some(1), ..Rules::default() });
        spec.labels.insert("zone".to_owned(), "mars".to_owned());
        cluster.submit(spec);
        let id = TaskId::from_u128(u128::from(cluster.submitted) << 64);
        // A submission with a hook needs a higher level than this cluster has.
        cluster
            .core
            .engine
            .internals()
            .db
            .change(id, |task| task.spec.rules.get_or_insert_default().on_failure = Some(command.to_owned()));
    }
    cluster.pass(200);
}

/// Returns the number of running hooks and of other running tasks.
fn running(cluster: &Cluster) -> (usize, usize) {
    let tasks =
        cluster.core.engine.attempts().iter().filter_map(|(attempt, _)| cluster.core.db().get(attempt.task));
    let hooks = tasks.filter_map(hook_of).count();
    (hooks, cluster.core.engine.attempts().len() - hooks)
}

fn first_runner(cluster: &Cluster) -> &Runner {
    cluster.core.engine.fleet().get(&cluster.nodes[0].id).expect("a member")
}

fn end_one(cluster: &mut Cluster, is_hook: bool) {
    let mut attempts = cluster.core.engine.attempts().iter().map(|(attempt, _)| attempt);
    let attempt =
        attempts.find(|attempt| cluster.core.db().get(attempt.task).and_then(hook_of).is_some() == is_hook);
    drop(attempts);
    cluster.end(attempt.expect("one runs"));
    cluster.pass(100);
}

fn operate(cluster: &mut Cluster, order: OperateOrder) {
    cluster.core.engine.operate(cluster.now(), order).expect("valid");
    cluster.pass(100);
}

#[test]
fn a_hanging_command_leaves_hook_slots_for_others_and_a_flood_is_bounded() {
    let mut cluster = full([node(2)]);
    fail(&mut cluster, 50, "hangs");
    assert_eq!(running(&cluster), (2, 2));
    fail(&mut cluster, 1, "pages");
    assert_eq!(running(&cluster), (3, 2));
    (0..10).for_each(|n| fail(&mut cluster, 1, &format!("other {n}")));
    assert_eq!(running(&cluster), (4, 2));
    end_one(&mut cluster, true);
    assert_eq!(running(&cluster), (4, 2), "the next hook takes the free hook slot");

    let mut large = full((0..6).map(|_| node(1)));
    fail(&mut large, 50, "mails");
    assert_eq!(running(&large), (8, 6), "the limit of the cluster applies to one command");
}

#[test]
fn hook_slots_are_separate_from_regular_slots_under_the_next_leader_too() {
    let mut cluster = full([node(2)]);
    fail(&mut cluster, 2, "hangs");
    (0..3).for_each(|_| cluster.submit(task(Rules::default())));
    cluster.change_leader();
    cluster.pass(100);
    assert_eq!(running(&cluster), (2, 2));
    assert_eq!(first_runner(&cluster).regular_slots_used(), 2);
    end_one(&mut cluster, false);
    assert_eq!(running(&cluster), (2, 2), "hooks do not delay the next task");
    end_one(&mut cluster, true);
    assert_eq!(running(&cluster), (1, 2), "a task gets no hook slot");
    fail(&mut cluster, 2, "hangs");
    assert_eq!(running(&cluster), (2, 2));
}

#[test]
fn a_runner_of_an_earlier_release_gets_hooks_only_in_regular_slots() {
    let mut cluster = full([capacity(2, &["exec"], &[])]);
    fail(&mut cluster, 2, "pages");
    assert_eq!(running(&cluster), (0, 2));
    end_one(&mut cluster, false);
    assert_eq!(running(&cluster), (1, 1));
    assert_eq!(first_runner(&cluster).free(), 0);
    assert_eq!(cluster.core.engine.hook_slots().waiting().total(), 1);
}

#[test]
fn quotas_reservations_and_a_taken_limit_do_not_delay_a_hook() {
    let mut cluster = Cluster::new([node(9)]);
    let limits = vec![Limit { key: "taskd/on-failure".to_owned(), max: 99 }];
    (0..8).for_each(|_| cluster.submit(task(Rules { limits: limits.clone(), ..Rules::default() })));
    cluster.pass(100);
    let placing = Some(Box::new(Placing { slots: 9, ..Placing::default() }));
    cluster.submit(TaskSpec { priority: 100, ..task(Rules { placing, ..Rules::default() }) });
    fail(&mut cluster, 1, "pages");
    assert!(cluster.core.engine.fleet().is_gathering());
    assert_eq!(running(&cluster), (1, 8));

    let quota = Quota { running: Some(1), per_node: Some(1), ..Quota::default() };
    operate(&mut cluster, OperateOrder::SetQuota { kind: "exec".to_owned(), quota });
    fail(&mut cluster, 1, "mails");
    assert_eq!(running(&cluster), (2, 8));
}

#[test]
fn a_full_queue_admits_a_bounded_number_of_hooks() {
    let mut cluster = full([node(1)]);
    cluster.core.engine.internals().settings.on_failure.command = Some("pages".to_owned());
    cluster.core.engine.internals().db.set_hook_for_all(true);
    (0..100).for_each(|_| cluster.submit(task(Rules { queue_timeout_ms: Some(1), ..Rules::default() })));
    cluster.core.engine.internals().settings.queue_tasks_max = 1;
    cluster.pass(200);
    assert_eq!(cluster.core.db().iter().filter(|task| task.state() == TaskState::TimedOut).count(), 100);
    assert_eq!(cluster.core.db().iter().filter_map(hook_of).count(), 64);
}

#[test]
fn a_drain_and_a_pause_apply_to_hook_slots() {
    let mut cluster = full([node(1), node(0)]);
    let (node, said) = (cluster.nodes[0].id.clone(), Annotation::default());
    let drain =
        OperateOrder::Drain { node: node.clone(), deadline_in_ms: None, absent: false, said: said.clone() };
    operate(&mut cluster, drain);
    fail(&mut cluster, 1, "pages");
    assert_eq!(running(&cluster), (0, 1));
    operate(&mut cluster, OperateOrder::Pause { said });
    operate(&mut cluster, OperateOrder::Undrain { node });
    assert_eq!(running(&cluster), (0, 1));
    operate(&mut cluster, OperateOrder::Resume);
    assert_eq!(running(&cluster), (1, 1));
}

#[test]
fn a_submitted_task_cannot_pass_for_a_hook() {
    let mut cluster = full([node(1)]);
    let key = format!("on-failure/{}/5", TaskId::from_u128(1 << 64));
    let payload = br#"{"argv": ["true"]}"#.to_vec();
    let spec = TaskSpec { idempotency_key: Some(key.clone()), ..TaskSpec::new("exec", payload) };
    let both = [hook_task(&key), TaskId::from_u128(77 << 64)]
        .map(|id| (Submission { id, spec: spec.clone() }, None));
    let answers = cluster.core.engine.submit(cluster.now(), both.to_vec(), &mut 1_000_000);
    assert!(matches!(answers[..], [Submitted::Refused(_), Submitted::Accepted { .. }]), "{answers:?}");
    cluster.pass(100);
    assert_eq!(running(&cluster), (0, 1));
}

#[test]
fn the_hooks_of_one_kind_neither_displace_nor_delay_those_of_another() {
    // Without and with regular slots.
    for slots in [0, 16] {
        let mut cluster = if slots == 0 { full([node(1)]) } else { Cluster::new([node(slots)]) };
        cluster.set_level(level::THIRD);
        let quota = Quota { queued: Some(1), ..Quota::default() };
        cluster
            .core
            .engine
            .internals()
            .db
            .change_settings(|settings| settings.set_quota("exec", Some(quota)));
        cluster.core.engine.internals().db.recount_usage();
        let last = TaskId::from_u128(100);
        for id in (1..=100).map(TaskId::from_u128) {
            let kind = if id == last { "pay" } else { "flood" }.to_owned();
            let spec =
                TaskSpec { kind, ..task(Rules { on_failure: Some("page".to_owned()), ..Rules::default() }) };
            cluster.core.engine.internals().db.insert(Task::new(id, spec, None, cluster.ms));
            cluster.core.engine.internals().db.change(id, |task| task.finish(TaskState::Failed, cluster.ms));
            cluster.pass(100);
        }
        assert_eq!(cluster.core.engine.hook_slots().waiting().total(), 65);
        let hook = hook_task(&hook_key(cluster.core.db().get(last).expect("retained")));
        (0..3).for_each(|_| end_one(&mut cluster, true));
        assert_eq!(cluster.core.db().get(hook).map(|hook| hook.attempt_count), Some(1), "{slots} slots");
    }
}
