//! The tarpc service for leaders: forwards every call as one request to the owner loop.
//!
//! # Cancel safety
//! tarpc drops a handler when its caller cancels the call. The response is then lost, but no request is partly executed: it is
//! either in the queue or not.

use proto::runner::{Inventory, OutputChunk, Presence, RunnerError, RunnerRpc, StartBatch, StartReply};
use proto::{AttemptId, FencingToken};
use tarpc::context::Context;
use tokio::sync::{mpsc, oneshot};

use crate::handle::{Reply, Request};

/// Server for the calls of leaders.
#[derive(Clone, Debug)]
pub struct Server {
    requests: mpsc::Sender<Request>,
}

impl Server {
    pub(crate) fn new(requests: mpsc::Sender<Request>) -> Self {
        Self { requests }
    }

    /// Sends a request and waits for the reply. Needs no timeout: tarpc drops the handler at the call's own deadline.
    async fn dispatch<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, RunnerError> {
        let stopped = || RunnerError::Failed("the runner has stopped".to_owned());
        let (reply, receiver) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| stopped())?;
        receiver.await.map_err(|_| stopped())?
    }
}

impl RunnerRpc for Server {
    async fn start(self, _: Context, request: StartBatch) -> Result<Vec<StartReply>, RunnerError> {
        self.dispatch(|reply| Request::Start { batch: request, reply }).await
    }

    async fn cancel(
        self,
        _: Context,
        token: FencingToken,
        attempts: Vec<AttemptId>,
    ) -> Result<Vec<Presence>, RunnerError> {
        self.dispatch(|reply| Request::Cancel { token, attempts, reply }).await
    }

    async fn inventory(self, _: Context, token: FencingToken) -> Result<Inventory, RunnerError> {
        self.dispatch(|reply| Request::Inventory { token, reply }).await
    }

    async fn confirm(
        self,
        _: Context,
        token: FencingToken,
        attempts: Vec<AttemptId>,
    ) -> Result<Vec<Presence>, RunnerError> {
        self.dispatch(|reply| Request::Confirm { token, attempts, reply }).await
    }

    async fn output(
        self,
        _: Context,
        attempt: AttemptId,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, RunnerError> {
        self.dispatch(|reply| Request::Output { attempt, offset, bytes_max, reply }).await
    }
}
