//! A worker whose addresses authenticate it as different callers.

use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse};
use proto::worker::{SyncRequest, SyncResponse};
use proto::{AttemptId, TaskId};
use taskd::worker::{Client, Worker};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::{double, fake_node, soon};

/// A worker's request. Dropping it responds with an error.
struct Exchange {
    /// The name by which the receiving node knows the worker.
    name: &'static str,
    request: SyncRequest,
    reply: oneshot::Sender<SyncResponse>,
}

#[derive(Clone)]
struct FakeNode {
    name: &'static str,
    exchanges: mpsc::Sender<Exchange>,
}

impl FakeNode {
    async fn serve(self, request: ApiRequest) -> Result<ApiResponse, tarpc::ServerError> {
        let ApiRequest::WorkerSync { request, .. } = request else { panic!("unexpected {request:?}") };
        let (reply, response) = oneshot::channel();
        drop(self.exchanges.send(Exchange { name: self.name, request, reply }).await);
        Ok(ApiResponse::WorkerSync(response.await.map_err(|_| ApiError::new(ApiErrorKind::Unknown, "lost"))))
    }

    /// Starts the node, and returns its address.
    async fn start(self, servers: &mut JoinSet<()>) -> String {
        fake_node::start(servers, move |_, request| self.clone().serve(request)).await
    }
}

fn acknowledge(exchange: &Exchange) -> SyncResponse {
    SyncResponse {
        worker: exchange.name.to_owned(),
        lease_ms: 600_000,
        from_leader: true,
        acknowledged: exchange.request.ends.iter().map(|end| end.attempt).collect(),
        ..SyncResponse::default()
    }
}

/// Responds to requests until one meets `condition`, and returns that one.
async fn next(exchanges: &mut mpsc::Receiver<Exchange>, condition: impl Fn(&Exchange) -> bool) -> Exchange {
    loop {
        let exchange = exchanges.recv().await.unwrap();
        if condition(&exchange) {
            return exchange;
        }
        let response = acknowledge(&exchange);
        drop(exchange.reply.send(response));
    }
}

#[tokio::test]
async fn a_worker_changes_its_identity_only_without_attempts() {
    let (sender, mut exchanges) = mpsc::channel(16);
    let mut servers = JoinSet::new();
    let local = FakeNode { name: "local", exchanges: sender.clone() }.start(&mut servers).await;
    let remote = FakeNode { name: "remote", exchanges: sender }.start(&mut servers).await;
    let worker = Worker::new(Client::new(&format!("{local},{remote}")).unwrap()).handler(double);
    let assign = |exchange: Exchange, task| {
        let start = serde_json::json!({
            "attempt": AttemptId { task: TaskId::from_u128(task), number: 1 },
            "kind": "double", "payload": r#"{"args":[2]}"#, "token": "", "retries_left": 0, "submitted_ms": 0,
        });
        let starts = vec![serde_json::from_str(&start.to_string()).unwrap()];
        let response = SyncResponse { starts, ..acknowledge(&exchange) };
        exchange.reply.send(response).unwrap();
    };
    let has_end = |exchange: &Exchange| !exchange.request.ends.is_empty();
    let leader = async {
        let first = next(&mut exchanges, |it| it.request.slots > 0).await;
        let original = first.name;
        assign(first, 1);

        // After an error, the worker tries the other address, but returns to report the result.
        drop(next(&mut exchanges, has_end).await);
        let other = next(&mut exchanges, |it| it.name != original).await;
        let response = acknowledge(&other);
        other.reply.send(response).unwrap();
        let repeated = next(&mut exchanges, has_end).await;
        assert_eq!((repeated.name, repeated.request.ends[0].result.as_deref()), (original, Some("4")));
        let response = acknowledge(&repeated);
        repeated.reply.send(response).unwrap();

        // Without attempts, it accepts a task from the other address.
        drop(next(&mut exchanges, |it| !has_end(it) && it.request.holding.is_empty()).await);
        assign(next(&mut exchanges, |it| it.name != original).await, 2);
        assert_ne!(next(&mut exchanges, has_end).await.name, original);
    };
    let (worker, ()) = tokio::join!(worker.start(), soon(leader));
    drop(worker.unwrap());
}
