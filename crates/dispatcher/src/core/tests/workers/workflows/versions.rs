//! Workers with different versions of a workflow.

use proto::task::TaskState;
use proto::workflow::{Decision, Work};
use task_engine::testing::workers::Worker;

use super::fixture::{ORDER, Shop, cleanup, new_step, restart, run, signal, step, workflow};
use crate::core::tests::workers::fixture::Explain;

fn of_version(version: u32, mut decision: Decision) -> Decision {
    decision.registers.version = Some(version);
    decision
}

/// Sets the version that the worker advertises from its next request on.
fn deploy(shop: &mut Shop, version: Option<u32>) {
    shop.worker.request.versions = version.map(|version| (ORDER.to_owned(), version)).into_iter().collect();
}

#[test]
fn an_older_worker_receives_no_step_child_or_successor() {
    let mut other = workflow();
    other.kind = "shop.other".to_owned();
    let child = new_step("child", Work::Task(Box::new(other)));
    for (decision, name) in [(run(vec![step("a")]), "a"), (run(vec![child]), "?"), (restart("[]", &[]), "?")]
    {
        for current in [Some(2), Some(3), None] {
            let mut shop = Shop::new();
            shop.worker.request.kinds.push("shop.other".to_owned());
            shop.submit(workflow());
            deploy(&mut shop, Some(1));
            shop.decide(of_version(2, decision.clone()));
            shop.fail_over();
            shop.pass(20_000);
            assert_eq!(shop.names(), "");
            deploy(&mut shop, current);
            shop.settle();
            assert_eq!(shop.names(), name);
        }
    }
}

#[test]
fn a_workflow_does_not_begin_below_the_version_of_its_submitter() {
    for (is_child, bytes) in [(false, 1), (true, 1), (true, 100_000)] {
        let mut shop = Shop::new();
        deploy(&mut shop, Some(1));
        let mut newer = workflow();
        newer.payload = format!(r#"{{"version":2,"args":[{}]}}"#, "1".repeat(bytes)).into();
        if is_child {
            shop.submit(workflow());
            shop.decide(run(vec![new_step("child", Work::Task(Box::new(newer)))]));
        } else {
            shop.submit(newer);
        }
        shop.fail_over();
        shop.pass(20_000);
        assert_eq!(shop.names(), "");
        deploy(&mut shop, None);
        shop.settle();
        shop.decide(of_version(1, run(vec![step("old")])));
        shop.pass(2_000);
        shop.decide(of_version(2, run(vec![step("new")])));
        assert_eq!(shop.names(), "new");
    }
}

#[test]
fn a_rollback_is_explained_and_reaches_the_status() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    deploy(&mut shop, Some(1));
    shop.decide(of_version(2, run(vec![step("a")])));
    assert!(shop.leader.why(id).contains("requires version 2"), "{}", shop.leader.why(id));
    let status = runs::workflow_status(&shop.leader.core.runs, &shop.leader.core.engine, shop.task(id));
    assert_eq!(status.unwrap().waiting_for.unwrap(), "a worker with version 2");
    shop.pass(120_000);
    let stalled = format!("{:?}", shop.leader.core.stalled_work(shop.leader.now()).unwrap().worker_problems);
    assert!(stalled.contains("requires version 2") && stalled.contains("after a rollback"), "{stalled}");
}

#[test]
fn a_worker_that_advertises_nothing_cannot_lower_the_version_of_a_successor() {
    for (predecessor, payload) in [(2, "[]"), (1, r#"{"version":2,"args":[]}"#)] {
        let mut shop = Shop::new();
        shop.submit(workflow());
        shop.decide(of_version(predecessor, restart(payload, &[])));
        shop.decide(of_version(1, run(vec![step("old")])));
        shop.pass(2_000);
        assert_eq!(shop.names(), "?");
        shop.decide(of_version(2, run(vec![step("new")])));
        assert_eq!(shop.names(), "new");
    }
}

/// Returns a workflow of version 2 that has a cleanup, and a worker of that version. The shop's worker has version 1.
fn with_cleanup_and_two_versions() -> (Shop, proto::TaskId, Worker) {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let mut first = of_version(2, run(vec![signal("paid", None)]));
    first.registers.cleanups.push(cleanup("refund", true));
    shop.decide(first);
    deploy(&mut shop, Some(1));
    shop.pass(20_000);
    let mut current = Worker::new("current", 1);
    current.request.versions.insert(ORDER.to_owned(), 2);
    shop.leader.sync(&mut current);
    (shop, id, current)
}

#[test]
fn a_cleanup_waits_for_a_current_worker_that_replaces_its_process_but_not_forever() {
    let (mut shop, id, mut current) = with_cleanup_and_two_versions();
    current.request.slots = 0;
    shop.leader.sync(&mut current);
    shop.cancel(id);
    for (seconds, names) in [(25, ""), (10, "refund")] {
        for _ in 0..seconds {
            shop.leader.sync(&mut current);
            shop.pass(1_000);
        }
        assert_eq!(shop.names(), names);
    }
}

#[test]
fn an_older_worker_runs_a_cleanup_only_while_no_current_one_is_connected() {
    for has_new_leader in [false, true] {
        let (mut shop, id, _) = with_cleanup_and_two_versions();
        if has_new_leader {
            shop.fail_over();
        }
        shop.cancel(id);
        shop.pass(1_000);
        assert_eq!(shop.names(), "");
        shop.pass(20_000);
        shop.succeed("refund", "null");
        assert_eq!(shop.task(id).state(), TaskState::Cancelled);
    }
}
