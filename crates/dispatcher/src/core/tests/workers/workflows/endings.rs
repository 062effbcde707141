//! Cleanups, cancellation, limits and retries.

use proto::TaskId;
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use proto::workflow::{Continuation, Decision};

use super::fixture::{
    Shop, cleanup, decision, error, fail, outcomes, run, signal, sleep, step, succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

/// Starts a workflow that has two cleanups, and waits for the step `a` while `b` runs.
fn with_cleanups(spec: TaskSpec) -> (Shop, TaskId) {
    let mut shop = Shop::new();
    let id = shop.submit(spec);
    let mut first = decision(vec![step("a"), step("b")], Continuation::All(vec!["a".to_owned()]));
    first.registers.cleanups = vec![cleanup("unlock", false), cleanup("refund", true)];
    shop.decide(first);
    (shop, id)
}

fn succeed_in_turn(shop: &mut Shop, names: &str) {
    for name in names.split(' ') {
        shop.fail_over();
        assert_eq!(shop.names(), name);
        shop.succeed(name, "null");
    }
}

#[test]
fn every_ending_stops_the_open_steps_and_then_runs_its_cleanups_in_reverse_order() {
    fn after_a(shop: &mut Shop, decision: Decision) {
        shop.succeed("a", "1");
        assert_eq!(shop.replay().cleanups, ["unlock", "refund"]);
        shop.decide(decision);
    }
    type Case = (fn(&mut Shop, TaskId), &'static str, TaskState, &'static str);
    let cases: [Case; 7] = [
        (|shop, _| after_a(shop, succeed("1")), "unlock", TaskState::Succeeded, ""),
        (|shop, _| after_a(shop, fail(None)), "refund unlock", TaskState::Failed, "Oops: gave up"),
        (|shop, id| shop.cancel(id), "refund unlock", TaskState::Cancelled, ""),
        (
            |shop, _| shop.pass(10_000),
            "refund unlock",
            TaskState::TimedOut,
            "the workflow exceeded its timeout",
        ),
        (
            |shop, _| after_a(shop, run((0..997).map(|n| sleep(&n.to_string(), 1)).collect())),
            "refund unlock",
            TaskState::Failed,
            "the workflow has too many steps",
        ),
        (
            |shop, _| {
                shop.succeed("a", "1");
                shop.cancel(shop.start("?").attempt.task);
            },
            "refund unlock",
            TaskState::Cancelled,
            "",
        ),
        (
            |shop, _| {
                shop.succeed("a", "1");
                let end = shop.end("?", WorkerOutcome::Failed);
                (end.permanent, end.error) = (true, Some(error("bad arguments")));
                shop.settle();
            },
            "refund unlock",
            TaskState::Failed,
            "Oops: bad arguments",
        ),
    ];
    for (end, cleanups, state, note) in cases {
        let (mut shop, id) = with_cleanups(TaskSpec { run_timeout_ms: Some(10_000), ..workflow() });
        let b = shop.start("b").attempt.task;
        end(&mut shop, id);
        assert_eq!(shop.leader.state(b), TaskState::Cancelled);
        succeed_in_turn(&mut shop, cleanups);
        assert!(
            shop.outcome(id).0 == state && shop.outcome(id).1.starts_with(note),
            "{:?}",
            shop.outcome(id)
        );
        assert!(
            state == TaskState::Succeeded || shop.retry(id).unwrap_err().contains("its cleanups have run")
        );
    }
}

#[test]
fn a_retry_after_a_failed_cleanup_repeats_only_that_cleanup() {
    let (mut shop, id) = with_cleanups(workflow());
    shop.succeed("a", "1");
    shop.decide(succeed("9"));
    shop.fail("unlock");
    assert!(
        matches!(shop.outcome(id), (TaskState::Failed, note) if note.starts_with("cleanup unlock failed"))
    );
    shop.retry(id).unwrap();
    succeed_in_turn(&mut shop, "unlock");
    assert_eq!(shop.leader.result(id).result.as_deref(), Some("9"));

    let (mut shop, id) = with_cleanups(workflow());
    shop.cancel(id);
    shop.leader.core.engine.cancel_without_cleanup(shop.leader.now(), &id.to_string()).unwrap();
    shop.settle();
    assert_eq!(
        shop.outcome(id),
        (TaskState::Cancelled, "cleanup refund was cancelled; cleanup unlock was skipped")
    );
    shop.retry(id).unwrap();
    succeed_in_turn(&mut shop, "refund unlock");
    assert_eq!(shop.outcome(id), (TaskState::Failed, "the workflow had been stopped"));
}

#[test]
fn the_error_of_a_failed_workflow_names_a_failed_cleanup() {
    let (mut shop, id) = with_cleanups(workflow());
    shop.fail("a");
    shop.decide(fail(Some("a")));
    shop.fail("refund");
    shop.succeed("unlock", "null");
    let message = shop.leader.result(id).error.unwrap().message;
    assert!(message.starts_with("cleanup refund failed: ") && message.ends_with("; gave up"), "{message}");
}

#[test]
fn a_retry_repeats_the_failed_and_the_cancelled_steps_unless_the_workflow_has_reacted() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("a")]));
    shop.succeed("a", "1");
    let steps = || vec![step("b"), signal("go", None)];
    shop.decide(decision(steps(), Continuation::All(vec!["b".to_owned()])));
    shop.fail("b");
    shop.decide(fail(Some("b")));
    assert_eq!(shop.leader.result(id).error, Some(error("gave up")));
    assert!(shop.outcome(id).1.starts_with("step b failed: "), "{:?}", shop.outcome(id));
    shop.fail_over();
    shop.retry(id).unwrap();
    assert_eq!(outcomes(shop.replay()), "a=succeeded");
    shop.decide(run(steps()));
    shop.signal(id, "go", "1").unwrap();
    shop.fail("b");
    shop.decide(run(vec![step("undo")]));
    shop.succeed("undo", "1");
    shop.decide(fail(Some("b")));
    assert!(shop.retry(id).unwrap_err().contains("may have compensated"));
    let hint = shop.leader.core.why(shop.leader.now(), shop.task(id), false).remedy;
    assert_eq!(hint, Some(format!("taskd task retry --force --dry-run {id}")));
}

#[test]
fn a_large_history_is_announced_at_half_of_the_limit_and_fails_the_workflow_beyond_it() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run((0..20).map(|n| step(&n.to_string())).collect()));
    for n in 0..9 {
        assert_eq!(shop.leader.why(id).contains("over half of the limit"), n > 4);
        shop.succeed(&n.to_string(), &"1".repeat(250_000));
    }
    assert!(matches!(shop.outcome(id), (TaskState::Failed, note) if note.contains("history is too large")));
}

#[test]
fn a_discarded_result_fails_the_workflow_and_a_retry_repeats_its_step() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("a")]));
    let attempt = shop.start("a").attempt;
    shop.end("a", WorkerOutcome::Succeeded).result = Some("1".repeat(9_000));
    // The log rejects the result for longer than it may wait.
    for _ in 0..2 {
        shop.worker.request.seq += 1;
        let sync = task_engine::WorkerSync {
            id: shop.worker.id.clone(),
            principal: None,
            request: shop.worker.request.clone(),
            bodies: Default::default(),
            rejected: [attempt].into(),
            uploads: Default::default(),
        };
        shop.leader.core.begin_sync(shop.leader.now(), sync, task_engine::LogState::Writable).unwrap();
        shop.leader.ms += 30_000;
    }
    shop.settle();
    assert!(matches!(shop.outcome(id), (TaskState::Failed, note) if note.contains("no room for its result")));
    shop.retry(id).unwrap();
    assert_eq!(outcomes(shop.replay()), "");
}

#[test]
fn a_retry_repeats_steps_that_failed_together_up_to_a_total() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("a"), step("b")]));
    shop.fail("a");
    shop.fail("b");
    shop.decide(fail(Some("a")));
    for is_allowed in [true, true, false] {
        assert_eq!(shop.retry(id).is_ok(), is_allowed);
        if is_allowed {
            assert_eq!(outcomes(shop.replay()), "");
            shop.decide(run((0..600).map(|n| signal(&n.to_string(), None)).collect()));
            shop.cancel(id);
        }
    }
}
