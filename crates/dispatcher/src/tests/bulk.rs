//! Bulk requests for all tasks that match a filter.

use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::task::{Condition, Dependency, Rules};

use super::*;

fn order(action: BulkAction, prefix: &str) -> BulkOrder {
    let filter = ListFilter { name_prefix: Some(prefix.to_owned()), ..ListFilter::default() };
    BulkOrder { action, filter, expect: None, owner: None, as_of_ms: None }
}

fn named(id: u64, name: &str, owner: &str) -> Submission {
    let mut submission = task(id, "wait");
    submission.spec.name = Some(name.to_owned());
    submission.spec.owner = Some(owner.into());
    submission
}

/// Counts the matching tasks, as an operator would, and then executes the request.
async fn carry_out(handle: &Handle, mut order: BulkOrder) -> BulkDone {
    let counted = handle.bulk(order.clone()).await.expect("counted");
    assert_eq!(counted.done, 0);
    (order.expect, order.as_of_ms) = (Some(counted.matched), Some(counted.as_of_ms));
    let done = handle.bulk(order.clone()).await.expect("done");
    assert_eq!(handle.bulk(order).await.as_ref(), Ok(&done), "the same order gets the same answer");
    done
}

#[tokio::test(start_paused = true)]
async fn an_order_is_for_those_that_match_and_for_no_more_than_expected() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    assert!(runners[0].beat(handle).await);
    for id in 1..=20 {
        let owner = if id % 2 == 0 { "user:ada" } else { "user:bob" };
        submit(handle, named(id, &format!("scrub-{id}"), owner)).await;
    }
    let other = submit(handle, named(30, "backup", "user:ada")).await;
    let cancel = order(BulkAction::Cancel, "scrub");
    let stale = BulkOrder { expect: Some(19), ..cancel.clone() };
    let error = handle.bulk(stale).await.expect_err("one more than expected");
    assert_eq!(error.kind, ApiErrorKind::Conflict);
    assert!(error.message.starts_with("20 tasks match, but at most 19"), "{error}");
    let counts = handle.stats().await.expect("it leads").1;
    assert_eq!(counts, [(TaskState::Queued, 19), (TaskState::Running, 2)], "nothing was changed");

    // A caller that disconnects does not affect the others.
    let mut given_up = Box::pin(handle.bulk(cancel.clone()));
    assert!(futures::poll!(&mut given_up).is_pending());
    drop(given_up);
    assert_eq!(handle.bulk(cancel.clone()).await.map(|counted| counted.matched), Ok(20));

    let own = BulkOrder { owner: Some("user:ada".into()), ..cancel.clone() };
    assert_eq!(carry_out(handle, own).await.done, 10);
    let done = carry_out(handle, cancel.clone()).await;
    assert_eq!((done.matched, done.done, done.refused.len()), (10, 10, 0));
    for id in 1..=20 {
        until(handle, &runners, TaskId::from_u128(id << 96), is(TaskState::Cancelled)).await;
    }
    until(handle, &runners, other, is(TaskState::Running)).await;

    // Tasks that were accepted after the count are unaffected, and the changes survive a leader change.
    let counted = handle.bulk(cancel.clone()).await.expect("counted");
    assert_eq!(counted.matched, 0);
    drop(term);
    let term = lead(&log, TokioClock::start(), 2, &runners).await;
    let counts = term.handle.stats().await.expect("it leads").1;
    assert_eq!(counts, [(TaskState::Running, 1), (TaskState::Cancelled, 20)]);
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_is_repeated_retries_nothing_twice() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let first = submit(&term.handle, named(1, "scrub-1", "user:ada")).await;
    let mut second = named(2, "scrub-2", "user:ada");
    let after = vec![Dependency { task: first, on: Condition::Success }];
    second.spec.rules = Some(Box::new(Rules { after, ..Rules::default() }));
    let second = submit(&term.handle, second).await;
    let fail = async |handle: &Handle, nth: usize| {
        until(handle, &runners, first, |_| runners[0].state().started.len() == nth).await;
        let attempt = runners[0].state().started[nth - 1];
        runners[0].end(attempt, AttemptEnd::Exited { code: 1 });
        until(handle, &runners, second, is(TaskState::Cancelled)).await;
    };
    fail(&term.handle, 1).await;

    let mut retry = order(BulkAction::Retry, "scrub");
    let counted = term.handle.bulk(retry.clone()).await.expect("counted");
    assert_eq!(counted.matched, 2);
    (retry.expect, retry.as_of_ms) = (Some(2), Some(counted.as_of_ms));
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(term.handle.bulk(retry.clone()).await.map(|done| done.done), Ok(2));
    let view = term.handle.show(second.to_string()).await.expect("it exists");
    assert_eq!(view.state, TaskState::Blocked, "it waits for the other one again");
    fail(&term.handle, 2).await;

    // The response was lost with the leader. The request is repeated after both tasks have failed again.
    drop(term);
    let term = lead(&log, clock, 2, &runners).await;
    let again = term.handle.bulk(retry.clone()).await.expect("done");
    assert_eq!((again.matched, again.done), (0, 0));

    for (change, wanted) in [
        (
            vec![TaskState::Succeeded],
            "retry applies only to tasks that finished unsuccessfully; remove state succeeded",
        ),
        (vec![TaskState::Failed, TaskState::Queued], "remove state queued"),
    ] {
        retry.filter.states = change;
        let error = term.handle.bulk(retry.clone()).await.expect_err("it can match nothing");
        assert!(error.kind == ApiErrorKind::Invalid && error.message.contains(wanted), "{error}");
    }
    let mut cancel = order(BulkAction::Cancel, "scrub");
    cancel.filter.state = Some(TaskState::Dead);
    let error = term.handle.bulk(cancel.clone()).await.expect_err("it can match nothing");
    assert!(error.message.contains("unfinished tasks; remove state dead"), "{error}");
    cancel.filter = ListFilter { limit: Some(5), ..ListFilter::default() };
    assert!(term.handle.bulk(cancel).await.is_err_and(|error| error.message.contains("omit limit")));
}
