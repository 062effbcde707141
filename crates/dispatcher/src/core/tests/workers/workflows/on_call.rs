//! Previews of cancellations, and requests that run the steps of a workflow now.

use proto::TaskId;
use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkOrder};
use proto::search::Conditions;
use proto::task::{Condition, TaskState};
use proto::workflow::{Work, WorkflowState};
use task_engine::Unmet;
use task_engine::testing::workers::{KIND, task};
use task_spec::search::Matcher;

use super::fixture::{Shop, child, cleanup, new_step, run, sleep, workflow};
use crate::core::Bulk;

/// Starts a workflow with a cleanup, a sleep and a child, whose step `ship` waits for a retry. Returns the workflow and that step.
fn retrying_in_a_child(shop: &mut Shop) -> (TaskId, TaskId) {
    let id = shop.submit(workflow());
    let mut decision = run(vec![child("order"), sleep("nap", 3_600_000)]);
    decision.registers.cleanups.push(cleanup("refund", true));
    shop.decide(decision);
    let mut ship = task(&[]);
    (ship.retries.max, ship.retries.backoff_ms) = (3, 3_600_000);
    shop.decide(run(vec![new_step("ship", Work::Task(Box::new(ship)))]));
    let step = shop.start("ship").attempt.task;
    shop.fail("ship");
    (id, step)
}

#[test]
fn running_a_workflow_now_ends_only_the_backoff_of_its_steps() {
    let mut shop = Shop::new();
    let (id, step) = retrying_in_a_child(&mut shop);
    assert_eq!(shop.names(), "");
    shop.leader.core.engine.run_now(shop.leader.now(), &id.to_string()).unwrap();
    shop.settle();
    assert_eq!((shop.names().as_str(), shop.start("ship").attempt.task), ("ship", step));
    assert_eq!(shop.leader.core.db().unfinished_steps(id).count(), 2, "the sleep continues");
    let error = shop.leader.core.engine.run_now(shop.leader.now(), &id.to_string()).unwrap_err();
    assert!(error.message.contains("has no step that waits for a retry"), "{error}");
    assert_eq!(shop.leader.core.workers(shop.leader.now(), false).workflows, 2);
}

#[test]
fn the_count_of_a_cancellation_names_what_else_ends() {
    let mut shop = Shop::new();
    let (id, step) = retrying_in_a_child(&mut shop);
    let dependent = shop.submit(task(&[id]));
    let last = shop.submit(task(&[dependent]));
    let mut handler = task(&[id]);
    handler.rules.as_mut().unwrap().after[0].on = Condition::Failure;
    shop.submit(handler);
    let (core, now) = (&mut shop.leader.core, task_engine::testing::at(shop.leader.ms));
    let expected = [
        "2 workflows will lose a step, and fail unless the code handles that",
        "1 unfinished step will be cancelled if the run or workflow ends",
        "1 cleanup will undo earlier steps if the run or workflow ends",
        "2 dependent tasks will be cancelled",
        "1 dependent task will start without a successful dependency",
    ];
    assert_eq!(core.preview_cancel(now, &step.to_string()).unwrap().effects, expected);
    assert_eq!(core.preview_cancel(now, &last.to_string()).unwrap().effects, [""; 0]);

    let mut count = |states: &[TaskState]| {
        let filter =
            ListFilter { kind: Some(KIND.to_owned()), states: states.to_vec(), ..ListFilter::default() };
        let order =
            BulkOrder { action: BulkAction::Cancel, filter, expect: None, owner: None, as_of_ms: None };
        let mut bulk = Bulk::new(core, now, order, Unmet::Reject).unwrap();
        (0..10).find_map(|_| core.advance(now, &mut bulk)).unwrap().unwrap().effects
    };
    assert_eq!(count(&[TaskState::Retrying]), expected);
    assert_eq!(
        count(&[TaskState::Retrying, TaskState::Blocked]),
        expected[..3],
        "the dependents are selected"
    );
    assert_eq!(shop.task(step).state(), TaskState::Retrying);
}

#[test]
fn the_cancellation_of_a_decision_is_announced_as_that_of_its_workflow() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.settle();
    let decision = shop.leader.core.db().unfinished_steps(id).next().unwrap();
    let counted = shop.leader.core.preview_cancel(shop.leader.now(), &decision.to_string()).unwrap();
    assert_eq!(counted.effects, ["1 workflow will be cancelled"]);
}

/// Cancels two workflows that a search has found, and checks that the second one is skipped.
fn assert_cancels_only_first(shop: &mut Shop, found: [TaskId; 2], conditions: Conditions, as_of_ms: u64) {
    let now = shop.leader.now();
    let core = &mut shop.leader.core;
    let order = BulkOrder {
        action: BulkAction::Cancel,
        filter: ListFilter::default(),
        expect: Some(2),
        owner: None,
        as_of_ms: Some(as_of_ms),
    };
    let bulk = Bulk::new(core, now, order, Unmet::Reject).unwrap();
    let mut bulk = bulk.among(Some(found.to_vec()), Some(Box::new(Matcher::new(conditions).unwrap())));
    let done = (0..10).find_map(|_| core.advance(now, &mut bulk)).unwrap().unwrap();
    assert!(done.warnings[0].contains("after the count were not cancelled (1)"), "{done:?}");
    shop.settle();
    assert_eq!(found.map(|id| shop.task(id).state() == TaskState::Running), [false, true]);
}

#[test]
fn a_workflow_that_got_its_state_or_version_after_the_count_is_not_cancelled() {
    for conditions in [
        Conditions { workflow_state: Some(WorkflowState::Waiting), ..Conditions::default() },
        Conditions { workflow_version: Some(1), ..Conditions::default() },
    ] {
        let mut shop = Shop::new();
        let listed = shop.submit(workflow());
        shop.decide(run(vec![sleep("nap", 3_600_000)]));
        let late = shop.submit(workflow());
        let as_of_ms = shop.leader.ms;
        shop.pass(500);
        shop.decide(run(vec![sleep("nap", 3_600_000)]));
        assert_cancels_only_first(&mut shop, [listed, late], conditions, as_of_ms);
        assert_eq!(shop.task(listed).state(), TaskState::Cancelled);
    }
}

#[test]
fn a_workflow_that_declined_decisions_suspend_after_the_count_is_not_cancelled() {
    let mut shop = Shop::new();
    shop.worker.request.workflows = false;
    let listed = shop.submit(workflow());
    shop.pass(400_000);
    let late = shop.submit(workflow());
    let is_suspended = (0..90).any(|_| {
        shop.pass(1_000);
        shop.leader.core.db().is_suspended(late)
    });
    assert!(is_suspended);
    let as_of_ms = shop.leader.ms - 10_000;
    let suspended = Conditions { workflow_state: Some(WorkflowState::Suspended), ..Conditions::default() };
    assert_cancels_only_first(&mut shop, [listed, late], suspended, as_of_ms);
}
