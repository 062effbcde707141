//! Workflows as steps of other workflows.

use proto::TaskId;
use proto::job::Resume;
use proto::task::{Limit, TaskState};
use proto::workflow::{DEPTH_MAX, Work};

use super::fixture::{
    Shop, child, cleanup, fail, new_step, outcomes, restart, results, run, step, succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

/// Starts a workflow whose child has completed the step `charge`, and runs the step `ship`. Returns the parent and the child.
fn family(has_cleanup: bool) -> (Shop, TaskId, TaskId) {
    let mut shop = Shop::new();
    let parent = shop.submit(workflow());
    shop.decide(run(vec![child("order")]));
    let child = shop.replay().run;
    let mut first = run(vec![step("charge")]);
    first.registers.cleanups.extend(has_cleanup.then(|| cleanup("refund", true)));
    shop.decide(first);
    shop.succeed("charge", &"1".repeat(50_000));
    shop.decide(run(vec![step("ship")]));
    (shop, parent, child)
}

#[test]
fn the_result_of_a_child_reaches_its_parent_and_its_steps_free_their_space() {
    let (mut shop, parent, _) = family(false);
    shop.succeed("ship", "1");
    shop.decide(restart("[]", &[]));
    shop.decide(succeed("5"));
    shop.fail_over();
    assert_eq!((shop.replay().run, results(shop.replay()).as_str()), (parent, "order=5"));

    let (mut shop, ..) = family(false);
    shop.succeed("ship", "1");
    shop.decide(succeed("5"));
    assert!(shop.leader.core.db().required_bytes() < 10_000);
}

#[test]
fn a_cancellation_reaches_the_child_and_the_parent_waits_for_its_cleanups() {
    let (mut shop, parent, child) = family(true);
    shop.cancel(parent);
    shop.fail_over();
    assert_eq!((shop.names().as_str(), shop.task(parent).state()), ("refund", TaskState::Cancelling));
    shop.succeed("refund", "null");
    assert_eq!([child, parent].map(|id| shop.task(id).state()), [TaskState::Cancelled; 2]);

    let (mut shop, parent, child) = family(false);
    let error = shop.leader.core.wake(shop.leader.now(), &parent.to_string(), Some("order")).unwrap_err();
    assert!(error.message.ends_with(&format!("taskd task wake {child}")), "{error}");
    shop.cancel(child);
    assert_eq!(outcomes(shop.replay()), "order=cancelled");
}

#[test]
fn a_retry_of_the_parent_continues_a_failed_child_and_needs_force_if_that_has_cleaned_up() {
    for has_cleanup in [false, true] {
        let (mut shop, parent, first) = family(has_cleanup);
        shop.fail("ship");
        shop.decide(fail(Some("ship")));
        if has_cleanup {
            shop.succeed("refund", "null");
        }
        assert_eq!(shop.replay().steps[0].error.as_ref().unwrap().message, "gave up");
        assert!(shop.leader.core.db().required_bytes() > 50_000);
        shop.decide(fail(Some("order")));
        assert_eq!(shop.leader.core.db().required_bytes(), 0);
        assert!(shop.retry(first).unwrap_err().contains("is a step of run"));
        if has_cleanup {
            assert!(shop.retry(parent).unwrap_err().contains("in its child order, its cleanups have run"));
        }
        let options = Resume { force: has_cleanup, ..Resume::default() };
        shop.leader.core.resume_run(shop.leader.now(), &parent.to_string(), &options).unwrap();
        shop.settle();
        shop.fail_over();
        let attempt = shop.held.iter().find(|(_, it)| it.workflow.as_ref().unwrap().run == parent).unwrap().0;
        shop.end_attempt(*attempt, proto::worker::WorkerOutcome::Succeeded).decided =
            Some(Box::new(Ok(run(vec![child("order")]))));
        shop.settle();
        let replay = shop.replay();
        assert_eq!(
            (replay.run, outcomes(replay).as_str(), replay.forced),
            (first, "charge=succeeded", has_cleanup)
        );
        shop.decide(succeed("5"));
        assert_eq!(results(shop.replay()), "order=5");
    }
}

#[test]
fn a_child_that_is_too_deep_or_needs_the_lock_of_an_ancestor_is_rejected() {
    let mut shop = Shop::new();
    shop.submit(workflow());
    (0..DEPTH_MAX).for_each(|_| shop.decide(run(vec![child("next")])));
    let deepest = shop.replay().run;
    shop.decide(run(vec![child("next")]));
    assert!(shop.leader.why(deepest).contains("nested too deeply"), "{}", shop.leader.why(deepest));

    let (mut shop, mut locked) = (Shop::new(), workflow());
    locked.rules.get_or_insert_default().limits = vec![Limit { key: "cart".to_owned(), max: 1 }];
    shop.submit(locked.clone());
    shop.decide(run(vec![child("next")]));
    let middle = shop.replay().run;
    shop.decide(run(vec![new_step("next", Work::Task(Box::new(locked)))]));
    assert!(shop.leader.why(middle).contains("would wait forever"), "{}", shop.leader.why(middle));
}
