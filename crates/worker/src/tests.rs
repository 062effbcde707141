//! The rules of the protocol that a real leader rarely exercises. The test acts as the leader.

mod children;
mod monitor;
mod output;
mod progress;
mod storage;
mod test_client;
mod values;

use std::sync::Arc;
use std::time::Duration;

use client::CallError;
use clock::BootClock;
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind};
use proto::worker::{SyncRequest, SyncResponse, WorkerOutcome, WorkerStart};
use proto::{AttemptId, TaskId};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use self::storage::Storage;
use crate::{Context, Failure, Handlers, Kind, Link, Links, Monitor, Options, Session};

/// Returns a text of this length, or else waits for its cancellation.
#[derive(Serialize, Deserialize)]
struct Work(Option<usize>);

impl Kind for Work {
    const NAME: &str = "work";
    type Output = String;
}

async fn work(context: Context, Work(bytes): Work) -> Result<String, Failure> {
    if bytes.is_none() {
        context.cancelled().await;
    }
    Ok("x".repeat(bytes.unwrap_or(0)))
}

type Exchange = (SyncRequest, oneshot::Sender<SyncResponse>);

/// Passes a request to the test, and returns its response. Dropping the request fails it.
fn exchange<Q, R: Send + 'static>(
    requests: &mpsc::UnboundedSender<(Q, oneshot::Sender<R>)>,
    request: Q,
) -> BoxFuture<'static, Result<R, CallError>> {
    let (reply, response) = oneshot::channel();
    requests.send((request, reply)).unwrap();
    Box::pin(async { Ok(response.await.map_err(|_| ApiError::new(ApiErrorKind::Unknown, "lost"))?) })
}

struct Leader {
    requests: mpsc::UnboundedReceiver<Exchange>,
    writes: output::Writes,
    session: Session,
    monitor: Monitor,
    storage: Storage,
    worker: &'static str,
}

impl Leader {
    fn new() -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let link: Link = Box::new(move |request, _| exchange(&sender, request));
        let mut handlers = Handlers::default();
        handlers.add(work);
        handlers.add(values::measure);
        handlers.add(output::talk);
        handlers.add(children::parent);
        handlers.add(progress::count);
        let monitor = Monitor::default();
        let clock = BootClock::shared();
        let executor = executor::Executor::start(Arc::clone(&clock), Box::new(|_| {})).unwrap();
        let options = Options {
            name: "w".to_owned(),
            labels: [].into(),
            slots: 64,
            stop_grace: Duration::from_secs(1),
            handlers,
            clock,
            monitor: monitor.clone(),
        };
        let storage = Storage::default();
        let (output, writes) = output::link();
        let links = Links { sync: link, output, transfers: storage.transfers() };
        let session = Session::start(options, executor, links);
        Self { requests, writes, session, monitor, storage, worker: "w-1" }
    }

    fn renewal(&self) -> SyncResponse {
        SyncResponse { worker: self.worker.to_owned(), lease_ms: 60_000, ..SyncResponse::default() }
    }

    /// Renews the lease until a request meets `condition`.
    async fn until(&mut self, condition: impl Fn(&SyncRequest) -> bool) -> Exchange {
        let found = async {
            loop {
                let (request, reply) = self.requests.recv().await.unwrap();
                request.check().unwrap();
                if condition(&request) {
                    return (request, reply);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
                let _ = reply.send(self.renewal());
            }
        };
        tokio::time::timeout(Duration::from_secs(30), found).await.unwrap()
    }

    async fn respond(&mut self, response: SyncResponse) {
        self.until(|_| true).await.1.send(response).unwrap();
    }
}

fn attempt(task: u128) -> AttemptId {
    AttemptId { task: TaskId::from_u128(task), number: 1 }
}

fn start(task: u128, bytes: Option<usize>) -> WorkerStart {
    let start = serde_json::json!({
        "attempt": attempt(task), "kind": "work", "token": "", "retries_left": 0, "submitted_ms": 0,
        "payload": crate::payload::encode(&Work(bytes), None).unwrap(),
    });
    serde_json::from_str(&start.to_string()).unwrap()
}

#[tokio::test]
async fn an_end_is_repeated_after_a_small_request() {
    let mut leader = Leader::new();
    leader.respond(SyncResponse { starts: vec![start(1, Some(1)); 2], ..leader.renewal() }).await;
    let lost = leader.until(|request| !request.ends.is_empty()).await.0;
    let (small, reply) = leader.until(|_| true).await;
    assert_eq!((small.holding, small.ends, small.wait_ms), (vec![attempt(1)], vec![], 0));
    reply.send(leader.renewal()).unwrap();
    assert_eq!(lost.ends.len(), 1, "a duplicate start is ignored");
    assert_eq!(leader.until(|_| true).await.0.ends, lost.ends);
}

#[tokio::test]
async fn unacknowledged_results_take_turns_within_the_size_limit() {
    let mut leader = Leader::new();
    let starts = (0..12).map(|task| start(task, Some(250_000))).collect();
    leader.respond(SyncResponse { starts, ..leader.renewal() }).await;
    for task in 0..12 {
        let (request, reply) =
            leader.until(|it| it.ends.iter().any(|end| end.attempt == attempt(task))).await;
        assert_eq!(request.ends.len() + request.holding.len(), 12);
        reply.send(leader.renewal()).unwrap();
    }
}

#[tokio::test]
async fn an_expired_lease_starts_nothing_and_an_unknown_cancellation_is_declined() {
    let mut leader = Leader::new();
    let starts = vec![start(1, None)];
    leader.respond(SyncResponse { starts, cancel: vec![attempt(2)], lease_ms: 0, ..leader.renewal() }).await;
    let request = leader.until(|_| true).await.0;
    let ends: Vec<_> = request.ends.iter().map(|end| (end.attempt, end.outcome)).collect();
    assert_eq!((request.holding, ends), (vec![], vec![(attempt(2), WorkerOutcome::Declined)]));
}

#[tokio::test]
async fn the_lease_of_another_identity_extends_nothing() {
    let mut leader = Leader::new();
    leader.respond(SyncResponse { starts: vec![start(1, None)], lease_ms: 4_000, ..leader.renewal() }).await;
    leader.worker = "w-2";
    let request = leader.until(|request| !request.ends.is_empty()).await.0;
    assert_eq!(request.ends[0].outcome, WorkerOutcome::Lost, "a cancelled handler's `Ok` is no success");
}

#[tokio::test]
async fn a_draining_worker_starts_nothing() {
    let mut leader = Leader::new();
    let reply = leader.until(|_| true).await.1;
    reply.send(SyncResponse { starts: vec![start(1, None)], ..leader.renewal() }).unwrap();
    leader.session.drain();
    let request = leader.until(|request| request.leaving).await.0;
    assert_eq!((request.slots, request.holding), (0, vec![]));
}
