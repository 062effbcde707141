//! Writes from the server's own process, which need no socket and no encoding.

use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;

use crate::wire::{Code, MultiOp, Reply};

/// Upper bound on the writes that wait for the engine.
const QUEUE_MAX: usize = 256;

pub(super) type ReplySender = oneshot::Sender<Result<Reply, Code>>;

#[derive(Debug)]
pub(super) struct LocalWrite {
    pub(super) session: i64,
    pub(super) ops: Vec<MultiOp>,
    pub(super) reply: ReplySender,
}

impl LocalWrite {
    /// Returns the size of the data that the operations store.
    pub(super) fn bytes(&self) -> usize {
        let data = self.ops.iter().filter_map(|op| match op {
            MultiOp::Create(create)
            | MultiOp::CreateContainer(create)
            | MultiOp::CreateTtl { create, .. } => create.data.as_deref(),
            MultiOp::SetData { data, .. } => data.as_deref(),
            MultiOp::Delete { .. } | MultiOp::Check { .. } => None,
        });
        data.map(<[u8]>::len).sum()
    }
}

/// Writes on behalf of sessions that are connected to a server in this process.
#[derive(Clone, Debug)]
pub struct LocalWriter(mpsc::Sender<LocalWrite>);

impl LocalWriter {
    pub(super) fn channel() -> (Self, mpsc::Receiver<LocalWrite>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), receiver)
    }

    /// Executes a multi with the identities of the session's connection, and returns once it is on disk. Multis are queued when
    /// they are first polled. They are not ordered with the connection's own requests, and do not extend the session.
    ///
    /// # Errors
    /// [`Code::ConnectionLoss`] if the session has no connection or the server has stopped. The multi may have been committed,
    /// but will not be executed later.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw a queued multi.
    pub async fn multi(&self, session: i64, ops: Vec<MultiOp>) -> Result<Reply, Code> {
        let (reply, response) = oneshot::channel();
        // An exhausted task budget would let a later multi overtake this one.
        let queued = unconstrained(self.0.send(LocalWrite { session, ops, reply })).await;
        queued.map_err(|_| Code::ConnectionLoss)?;
        response.await.unwrap_or(Err(Code::ConnectionLoss))
    }
}
