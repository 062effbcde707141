//! A task that reuses an expired ID runs, regardless of what its node has retained under that ID.

use std::sync::Arc;
use std::time::Duration;

use attempts::attempt_id;
use clock::TokioClock;
use proto::leader::OutcomeReport;
use proto::level::{Levels, MemberLevel};
use proto::runner::Outcome;
use proto::task::{AttemptEnd, TaskState};

use super::fake::FakeRunner;
use super::memory::MemoryLog;
use super::{is, lead, lead_with, submit, task, until};

/// Returns the success of an earlier task with the ID of `task(1, _)`.
fn earlier(number: u32) -> Outcome {
    Outcome {
        attempt: attempt_id(task(1, "wait").id, number),
        end: AttemptEnd::Exited { code: 0 },
        started_ms: None,
        ended_ms: 0,
        output_bytes: 5,
        checkpoint: None,
        node_failed: false,
        leftovers: None,
        usage: None,
        result: None,
        tail: None,
        output_line: None,
    }
}

#[tokio::test(start_paused = true)]
async fn a_runner_of_an_old_release_is_probed_and_its_refusals_cost_no_retry() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    // The outcome's clock is ahead, so only the probe can detect the reuse.
    let ahead = Outcome { ended_ms: u64::MAX, ..earlier(1) };
    runners[0].state().acknowledged.insert(ahead.attempt, ahead);
    runners[0].state().refused.insert(earlier(2).attempt);
    let members = vec![MemberLevel { node: runners[0].node.clone(), release: "0.2.0".to_owned(), level: 2 }];
    let levels = tokio::sync::watch::channel(Arc::new(Levels { cluster: 2, members })).1;
    let term = lead_with(&log, clock, 1, &runners, |config| config.levels = levels).await;
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| !runners[0].state().started.is_empty()).await;
    assert_eq!(runners[0].state().started, [attempt_id(id, 3)]);
    assert!(term.handle.output(id.to_string(), 1, 0, 10).await.is_err(), "that is the earlier task's output");
    runners[0].end(attempt_id(id, 3), AttemptEnd::Exited { code: 7 });
    until(&term.handle, &runners, id, is(TaskState::Failed)).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_take_an_earlier_outcome_for_an_open_attempt() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    runners[0].state().acknowledged.insert(earlier(1).attempt, earlier(1));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let id = submit(&term.handle, task(1, "wait")).await;
    assert_eq!(term.handle.show(id.to_string()).await.map(|view| view.attempt_count), Ok(1));
    drop(term);
    let term = lead(&log, clock, 2, &runners).await;
    let view =
        until(&term.handle, &runners, id, |view| view.attempt_count == 2 || view.state.is_final()).await;
    assert_eq!(view.state, TaskState::Running, "{view:?}");
}

#[tokio::test(start_paused = true)]
async fn a_late_report_of_an_earlier_task_does_not_finish_a_queued_one() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runner = FakeRunner::new("n1", 1);
    let term = lead(&log, clock, 1, &[]).await;
    let id = submit(&term.handle, task(1, "wait")).await;
    let report =
        OutcomeReport { node: runner.node, incarnation: runner.incarnation, outcomes: vec![earlier(1)] };
    assert_eq!(term.handle.outcomes(report).await, Ok(vec![attempt_id(id, 1)]));
    assert_eq!(term.handle.show(id.to_string()).await.map(|view| view.state), Ok(TaskState::Queued));
}
