//! The rules for large values.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::task::TaskState;
use proto::value::{self, VALUE_BYTES_MAX};
use proto::worker::{RESULT_BYTES_MAX, SyncResponse, TaskResult, WorkerEnd, WorkerOutcome, WorkerStart};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::storage::{Health, Storage};
use super::{Leader, attempt, start};
use crate::upload::{Content, Uploads};
use crate::{Context, Failure, Kind, Shutdown};

/// The length of a text whose JSON form is just too large for an end.
const LARGE: usize = RESULT_BYTES_MAX - 1;

/// Returns the lengths of some texts.
#[derive(Serialize, Deserialize)]
pub(super) struct Measure(Vec<String>);

impl Kind for Measure {
    const NAME: &str = "measure";
    type Output = Vec<usize>;
}

pub(super) async fn measure(_: Context, Measure(texts): Measure) -> Result<Vec<usize>, Failure> {
    Ok(texts.iter().map(String::len).collect())
}

fn measuring(task: u128, payload: &str, results: &[&str]) -> WorkerStart {
    let input = |result: &&str| TaskResult {
        id: attempt(99).task,
        state: TaskState::Succeeded,
        result: Some((*result).to_owned()),
        error: None,
        unavailable: None,
    };
    WorkerStart {
        kind: Measure::NAME.to_owned(),
        payload: payload.to_owned(),
        inputs: results.iter().map(input).collect(),
        ..start(task, None)
    }
}

fn outage() -> Health {
    Health::Failing(ApiError::new(ApiErrorKind::Unknown, "the storage is unavailable"))
}

fn message(end: &WorkerEnd) -> &str {
    &end.error.as_ref().unwrap().message
}

impl Leader {
    async fn assign(&mut self, starts: Vec<WorkerStart>) {
        self.respond(SyncResponse { starts, ..self.renewal() }).await;
    }

    /// Waits for the end of a task, and either acknowledges it or requests its upload.
    async fn end(&mut self, task: u128, acknowledge: bool) -> WorkerEnd {
        let is_wanted = |end: &WorkerEnd| end.attempt == attempt(task);
        loop {
            let (request, reply) = self.until(|request| request.ends.iter().any(is_wanted)).await;
            let mut response = self.renewal();
            if acknowledge { &mut response.acknowledged } else { &mut response.upload }.push(attempt(task));
            // The worker may have replaced the request.
            if reply.send(response).is_ok() {
                return request.ends.into_iter().find(is_wanted).unwrap();
            }
        }
    }

    /// Waits until the worker only transfers the values of a task. Returns its slots.
    async fn transferring(&mut self, task: u128) -> u32 {
        let (request, reply) = self.until(|request| request.transferring.contains(&attempt(task))).await;
        assert!(request.references && request.holding.contains(&attempt(task)));
        let _ = reply.send(self.renewal());
        request.slots
    }
}

#[tokio::test]
async fn a_handler_receives_the_values_of_its_payload_and_inputs() {
    let mut leader = Leader::new();
    let payload = leader.storage.put(r#"{"args": [], "pass": "results"}"#).await;
    let input = leader.storage.put(&format!("\"{}\"", "x".repeat(3 << 20))).await;
    leader.assign(vec![measuring(1, &payload, &[&input, "\"ab\"", &input])]).await;
    assert_eq!(leader.end(1, true).await.result.unwrap(), "[3145728,2,3145728]");
}

#[tokio::test]
async fn small_tasks_and_unused_inputs_need_no_storage() {
    let mut leader = Leader::new();
    let unused = leader.storage.put("1").await;
    leader.storage.set(Health::Hanging);
    leader.assign(vec![start(1, Some(LARGE - 1)), measuring(2, r#"{"args": [["a"]]}"#, &[&unused])]).await;
    assert_eq!(leader.end(1, true).await.result.unwrap().len(), RESULT_BYTES_MAX);
    assert_eq!(leader.end(2, true).await.result.unwrap(), "[1]");
}

#[tokio::test]
async fn an_unusable_value_fails_its_task_permanently() {
    let mut leader = Leader::new();
    let missing = leader.storage.put("{}").await;
    leader.storage.delete(&missing);
    let corrupt = leader.storage.put("{}").await;
    leader.storage.corrupt(&corrupt);
    let nested = leader.storage.put(&leader.storage.put(r#"{"args": [[]]}"#).await).await;
    let largest = missing.replace(":2:", &format!(":{VALUE_BYTES_MAX}:"));
    let pass = r#"{"pass": "results"}"#;
    for (task, (payload, inputs, cause)) in (1..).zip([
        (missing.as_str(), vec![], "cannot download the arguments: the value is missing"),
        (pass, vec![corrupt.as_str()], "the results of the dependencies: the value is corrupt"),
        (pass, vec![largest.as_str(); 33], "the total size is too large"),
        (nested.as_str(), vec![], "invalid payload"),
    ]) {
        leader.assign(vec![measuring(task, payload, &inputs)]).await;
        let end = leader.end(task, true).await;
        assert_eq!((end.outcome, end.permanent), (WorkerOutcome::Failed, true));
        assert!(message(&end).contains(cause) && !message(&end).contains(value::MARKER), "{end:?}");
    }
}

#[tokio::test]
async fn only_one_attempt_waits_for_a_failing_storage() {
    let mut leader = Leader::new();
    let payload = leader.storage.put(r#"{"args": [["abc"]]}"#).await;
    leader.storage.set(outage());
    leader.assign(vec![measuring(1, &payload, &[])]).await;
    let end = leader.end(1, true).await;
    assert_eq!((end.outcome, end.retry_after_ms), (WorkerOutcome::Declined, Some(5_000)));
    assert_eq!(end.error.as_ref().unwrap().type_name, proto::value::DOWNLOAD_FAILED);
    assert_eq!(message(&end), "cannot download the arguments: the storage is unavailable");

    let begun = Instant::now();
    for task in 20..25 {
        leader.assign(vec![measuring(task, &payload, &[])]).await;
        assert_eq!(leader.end(task, true).await.outcome, WorkerOutcome::Declined);
    }
    assert!(begun.elapsed() < Duration::from_secs(3), "a known outage is not retried");

    leader.storage.set(Health::Hanging);
    leader.assign((2..12).map(|task| measuring(task, &payload, &[])).collect()).await;
    let (request, reply) = leader.until(|request| request.ends.len() == 9).await;
    assert!(request.ends.iter().all(|end| end.outcome == WorkerOutcome::Declined));
    let _ = reply.send(leader.renewal());
    leader.storage.set(Health::Working);
    let probe = (2..12).find(|task| request.transferring == [attempt(*task)]).unwrap();
    assert_eq!(leader.end(probe, true).await.result.unwrap(), "[3]");
}

#[tokio::test]
async fn transfers_count_toward_no_timeout_and_an_upload_frees_its_slot() {
    let mut leader = Leader::new();
    let payload = leader.storage.put(r#"{"args": [[]]}"#).await;
    let limited =
        |start| WorkerStart { run_timeout_ms: Some(1_000), progress_timeout_ms: Some(1_000), ..start };
    leader.storage.set(Health::Hanging);
    leader.assign(vec![limited(measuring(1, &payload, &[])), limited(start(2, Some(LARGE)))]).await;
    assert_eq!((leader.transferring(2).await, leader.transferring(1).await), (65, 65));
    // This attempt starts later, so the timeouts of the others have passed when it ends.
    leader.assign(vec![limited(start(3, None))]).await;
    assert_eq!(leader.end(3, true).await.outcome, WorkerOutcome::TimedOut);
    leader.storage.set(Health::Working);
    assert_eq!(leader.end(1, true).await.outcome, WorkerOutcome::Succeeded);
    assert_eq!(leader.end(2, true).await.outcome, WorkerOutcome::Succeeded);
    assert_eq!(leader.until(|_| true).await.0.slots, 64);
}

#[tokio::test]
async fn a_result_is_uploaded_whenever_the_leader_requests_it() {
    for (bytes, is_inline) in [(LARGE, false), (1_000, true)] {
        let mut leader = Leader::new();
        let expected = format!("\"{}\"", "x".repeat(bytes));
        leader.assign(vec![start(1, Some(bytes))]).await;
        let first = leader.end(1, false).await;
        assert_eq!(first.result.as_ref() == Some(&expected), is_inline);
        let second = leader.end(1, false).await;
        let third = leader.end(1, true).await;
        assert!(first.result != second.result && second.result != third.result);
        assert_eq!(leader.storage.read(&third.result.unwrap()).await, expected);
        assert_eq!((third.outcome, third.started_ms), (WorkerOutcome::Succeeded, first.started_ms));
    }
}

#[tokio::test]
async fn the_uploads_of_a_result_are_limited() {
    let mut leader = Leader::new();
    leader.assign(vec![start(1, Some(LARGE))]).await;
    for _ in 0..8 {
        assert_eq!(leader.end(1, false).await.outcome, WorkerOutcome::Succeeded);
    }
    let end = leader.end(1, true).await;
    assert!(end.permanent && message(&end).contains("none of 8 uploads"), "{end:?}");
}

#[tokio::test]
async fn a_cluster_without_storage_fails_a_large_result_immediately() {
    let mut leader = Leader::new();
    leader.storage.set(Health::Failing(value::no_storage()));
    leader.assign(vec![start(1, Some(LARGE))]).await;
    let end = leader.end(1, true).await;
    assert!(end.permanent && message(&end).contains("archive.url"), "{end:?}");
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_retried_for_an_hour() {
    let storage = Storage::default();
    storage.set(outage());
    let begun = Instant::now();
    let uploads = Uploads::new(storage.transfers());
    let stored = uploads.store(&Context::for_test().shared, Content::Text("1".to_owned())).await;
    assert_eq!(stored.unwrap_err(), "cannot store the result (1 bytes): the storage is unavailable");
    assert_eq!(begun.elapsed().as_secs() / 60, 60);
}

#[tokio::test]
async fn a_cancellation_ends_transfers_without_a_grace_period() {
    let mut leader = Leader::new();
    let payload = leader.storage.put("{}").await;
    let patient = |start| WorkerStart { stop_grace_ms: Some(600_000), ..start };
    leader.storage.set(Health::Hanging);
    leader.assign(vec![patient(measuring(1, &payload, &[])), patient(start(2, Some(LARGE)))]).await;
    leader.transferring(2).await;
    leader.respond(SyncResponse { cancel: vec![attempt(1), attempt(2)], ..leader.renewal() }).await;
    assert_eq!(leader.end(1, true).await.outcome, WorkerOutcome::Declined);
    assert_eq!(leader.end(2, true).await.outcome, WorkerOutcome::Cancelled);
}

#[tokio::test]
async fn an_upload_outlasts_the_lease_but_not_a_shutdown() {
    let mut leader = Leader::new();
    leader.storage.set(Health::Hanging);
    leader.assign(vec![start(1, Some(LARGE))]).await;
    leader.transferring(1).await;
    leader.respond(SyncResponse { lease_ms: 0, ..leader.renewal() }).await;
    leader.transferring(1).await;
    let mut repeated = start(1, Some(1));
    repeated.attempt.number = 2;
    leader
        .respond(SyncResponse { cancel: vec![attempt(1)], starts: vec![repeated], ..leader.renewal() })
        .await;
    let (request, reply) = leader.until(|request| !request.ends.is_empty()).await;
    let end = &request.ends[0];
    assert_eq!((end.attempt.number, end.outcome, request.slots), (2, WorkerOutcome::Declined, 64));
    let _ = reply.send(SyncResponse { acknowledged: vec![end.attempt], ..leader.renewal() });
    leader.storage.set(Health::Working);
    assert_eq!(leader.end(1, true).await.outcome, WorkerOutcome::Succeeded);

    leader.storage.set(Health::Hanging);
    leader.assign(vec![start(2, Some(LARGE))]).await;
    leader.transferring(2).await;
    let shutdown =
        Shutdown { finish: Duration::ZERO, grace: Duration::ZERO, report: Duration::from_secs(30) };
    // The shutdown continues after its future is dropped.
    assert!(futures::FutureExt::now_or_never(leader.session.stop(shutdown)).is_none());
    assert_eq!(leader.end(2, true).await.outcome, WorkerOutcome::Released);
}
