//! Sends and reads the [live output](proto::output) of handlers.
//!
//! **Invariant:** output shares no connection with other calls, and its errors never make them switch nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::api::{Call, call};
use proto::output::{
    OutputAccess, OutputRequest, OutputResponse, StreamPosition, StreamRequest, StreamResponse,
};
use proto::worker::Session;
use tokio::time::Instant;

use crate::{CallError, Client, REACH_WITHIN, Repeat, TimeLimits};

/// The calls for live output. They follow a client to its current node, and move on to another node after an
/// error. Clones share that choice.
#[derive(Clone, Debug)]
pub struct OutputCalls {
    client: Client,
    /// The selector of the followed client's node.
    followed: Arc<AtomicUsize>,
    /// The value of `followed` at the latest call.
    seen: Arc<AtomicUsize>,
}

impl OutputCalls {
    /// Uses the nodes of `client`.
    pub fn new(client: &Client) -> Self {
        Self {
            client: Client { current: Arc::default(), ..client.clone() },
            followed: Arc::clone(&client.current),
            seen: Arc::default(),
        }
    }

    /// Sends the output of a worker's attempts once.
    ///
    /// # Errors
    /// The kind is `Conflict` if the nodes' release or the feature level does not support live output. See
    /// [`CallError`] for other errors.
    pub async fn write(
        &self,
        session: Session,
        request: OutputRequest,
        timeout: Duration,
    ) -> Result<OutputResponse, CallError> {
        let now = Instant::now();
        let reach_by = now + REACH_WITHIN;
        let limits = TimeLimits { deadline: now + timeout, reach_by, attempt: timeout, target: None };
        self.call(limits, Repeat::No, || call::write_output(session.clone(), request.clone())).await
    }

    /// Waits up to `timeout` until one of the readers has an event, and returns the next events of all.
    ///
    /// # Errors
    /// See [`write`](Self::write). The error of a single reader is in its page.
    pub async fn read(
        &self,
        readers: Vec<StreamPosition>,
        timeout: Duration,
    ) -> Result<StreamResponse, CallError> {
        let request = StreamRequest { readers, wait_ms: proto::millis(timeout) };
        // The node replaces the access with that of the caller.
        let read = || call::read_streams(request.clone(), OutputAccess::default());
        self.call(TimeLimits::poll(timeout), Repeat::Yes, read).await
    }

    async fn call<T>(
        &self,
        limits: TimeLimits,
        repeat: Repeat,
        create: impl Fn() -> Call<T> + Sync,
    ) -> Result<T, CallError> {
        let followed = self.followed.load(Ordering::Relaxed);
        if self.seen.swap(followed, Ordering::Relaxed) != followed {
            self.client.current.store(followed, Ordering::Relaxed);
        }
        let turn = self.client.current.load(Ordering::Relaxed);
        self.client.call_with(limits, repeat, create).await.inspect_err(|_| self.client.next_address(turn))
    }
}
