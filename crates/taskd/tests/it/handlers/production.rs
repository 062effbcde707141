//! Batches, slots, trace context and the health of a worker.

use harness::until;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Submitted};
use serde::{Deserialize, Serialize};
use taskd::worker::{Client, Context, ErrorKind, Failure, Kind, Task, TaskState, Worker};
use tokio::task::JoinSet;

use super::{Double, Resume, SOON, double, fake_node, resume, soon, start};

/// Returns its trace context.
#[derive(Serialize, Deserialize)]
struct Trace;

impl Kind for Trace {
    const NAME: &str = "trace";
    type Output = Option<String>;
}

async fn trace(context: Context, _: Trace) -> Result<Option<String>, Failure> {
    Ok(context.traceparent().map(str::to_owned))
}

#[tokio::test]
async fn a_batch_without_a_confirmed_task_is_an_error() {
    let mut servers = JoinSet::new();
    for (rejections, expected) in [
        ([Some(ApiErrorKind::Full), Some(ApiErrorKind::Invalid)], Err(ErrorKind::Unavailable)),
        ([Some(ApiErrorKind::Invalid), Some(ApiErrorKind::Internal)], Err(ErrorKind::Unconfirmed)),
        ([Some(ApiErrorKind::Invalid), None], Ok(vec![false, true])),
    ] {
        let respond = move |_, request| async move {
            let ApiRequest::Submit { tasks, .. } = request else { panic!("unexpected {request:?}") };
            let results = tasks.iter().zip(rejections).map(|(task, rejection)| match rejection {
                Some(kind) => Submitted::Refused(ApiError::new(kind, "no")),
                None => Submitted::Accepted { id: task.id },
            });
            Ok(ApiResponse::Submit(Ok(results.collect())))
        };
        let client = Client::new(&fake_node::start(&mut servers, respond).await).unwrap();
        let results = client.enqueue_all(&[Trace, Trace]).await.map_err(|error| error.kind());
        assert_eq!(results.map(|results| results.iter().map(Result::is_ok).collect()), expected);
        assert!(client.enqueue_batch(&[Trace, Trace], |_, task| task).await.is_err());
        assert!(client.enqueue_all::<Trace>(&[]).await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn a_batch_with_keys_can_be_repeated_after_a_partial_failure() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node.handler(double)).await;
    let requests = [1, 500].map(|value| Double { value });
    let keyed = |request: &Double, task: Task| task.idempotency_key(format!("double-{}", request.value));
    let invalid = |request: &Double, task| keyed(request, task).priority(request.value.cast_signed());
    let error = client.enqueue_batch(&requests, invalid).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let [first, second] = error.into_results().try_into().unwrap();
    assert!(second.is_err());

    let tasks =
        client.enqueue_batch(&requests, |request, task| keyed(request, task).priority(1)).await.unwrap();
    assert_eq!(tasks[0].id(), first.unwrap().id());
    assert_eq!(soon(tasks[1].result()).await.unwrap(), 1_000);
    node.stop().await;
}

#[tokio::test]
async fn a_fifo_task_with_all_slots_runs_before_the_next_and_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let large = client.enqueue_with(&Resume, |task| task.slots(3).fifo(true)).await.unwrap();
    let small = client.enqueue_with(&Double { value: 1 }, |task| task.fifo(true)).await.unwrap();
    let worker = Worker::new(client.clone()).concurrency(3).handler(resume).handler(double);
    let worker = worker.start().await.unwrap();
    until("the progress", SOON, async || large.status().await.unwrap().progress).await;
    assert_eq!(small.status().await.unwrap().state, TaskState::Queued);

    large.cancel().await.unwrap();
    assert_eq!(soon(small.result()).await.unwrap(), 2);
    worker.drain().stop().await.into_result().unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_worker_passes_trace_context_and_reports_its_status() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let worker = Worker::new(client.clone()).handler(trace).handler(double);
    let monitor = worker.monitor();
    assert!(!monitor.status().is_healthy());
    let worker = worker.start().await.unwrap();
    assert!(monitor.status().is_healthy());

    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let traced = client.with_traceparent(|| Some(traceparent.to_owned()));
    for (client, expected) in [(&traced, Some(traceparent)), (&client, None)] {
        let task = client.enqueue(&Trace).await.unwrap();
        assert_eq!(soon(task.result()).await.unwrap().as_deref(), expected);
    }
    soon(client.enqueue(&Double { value: u32::MAX }).await.unwrap().result()).await.unwrap_err();

    worker.drain().stop().await.into_result().unwrap();
    let status = monitor.status();
    assert_eq!((status.connected, status.succeeded, status.failed, status.unreported), (false, 2, 1, 0));
    node.stop().await;
}
