//! ZooKeeper sessions: the owner, the link for calls, and the connection's state.

mod connect;
mod error;
mod exposure;
mod follow;
mod link;
mod node;
mod read_probe;
mod state;

pub use error::{CallError, CallFailure, CloseError, ConnectError};
pub use exposure::exposed;
pub use follow::{ChildrenFollower, FollowerGroup, NodeFollower};
pub use link::Link;
pub use node::{Generation, Node, SessionId, Stat};
pub use state::{Ended, LinkState};

pub(crate) use link::{another, backoff, connected, over};

use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zookeeper_client as zk;

use crate::{ClientRuntime, Options};

/// An open ZooKeeper session. Its single owner terminates it with [`close`](Self::close), [`expire`](Self::expire) or
/// [`abandon`](Self::abandon).
///
/// Dropping it abandons the session and logs an error. A drop never closes the session, because that would delete its ephemeral
/// nodes, and so permit other nodes to take over while this one may still be acting.
#[derive(Debug)]
pub struct Session {
    parts: Option<Parts>,
}

#[derive(Debug)]
struct Parts {
    link: Link,
    /// The background tasks of the session. They exit when `closing` is canceled or the session terminates.
    tasks: JoinSet<()>,
    closing: CancellationToken,
    /// Stops the tasks of the ZooKeeper client, even if the server does not confirm that the session is closed.
    release: CancellationToken,
}

impl Session {
    /// Opens a session. Makes a single attempt, which finishes within the session timeout.
    ///
    /// # Errors
    /// Fails if no server responds, the credentials are rejected, or the options are invalid.
    ///
    /// # Cancel safety
    /// Safe: if the session opens although the future was dropped, it is closed again.
    pub async fn connect(
        options: &Options,
        runtime: Arc<ClientRuntime>,
        clock: SharedClock,
    ) -> Result<Session, ConnectError> {
        let opened = connect::open(options, &runtime).await?;
        if options.auth.is_some() {
            connect::learn_access(options, &runtime, &opened.client).await?;
        }
        let closing = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let link = link::start(options, clock, &runtime, &opened, &closing, &mut tasks);
        tracing::info!(session = %link.session_id(), timeout = ?link.session_timeout(), "ZooKeeper session opened");
        link.note("open");
        Ok(Session { parts: Some(Parts { link, tasks, closing, release: opened.release }) })
    }

    /// Returns a link for calls on this session.
    pub fn link(&self) -> Link {
        match &self.parts {
            Some(parts) => parts.link.clone(),
            None => unreachable!("only close, abandon and drop take the parts, and they consume the session"),
        }
    }

    /// Closes the session. Calls on it fail with [`Ended::Closed`], and the server deletes its ephemeral nodes.
    ///
    /// # Errors
    /// Fails if the server does not confirm the close `within` the given time. The session then expires after its timeout.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the close, but its result is lost.
    pub async fn close(mut self, within: Duration) -> Result<(), CloseError> {
        let Some(parts) = self.parts.take() else { return Ok(()) };
        let Parts { link, mut tasks, closing, release } = parts;
        let session = link.session_id();
        link.note("close");
        // Canceled in any case, even if this future is dropped.
        let release = release.drop_guard();
        let state = link.take_client().map(|client| client.state_watcher());
        closing.cancel();
        // Must precede the release, which does not wait for the monitor if the close times out or is dropped.
        link.publish_closed();
        let closed = tokio::time::timeout(within, async {
            while tasks.join_next().await.is_some() {}
            match state {
                Some(state) => connect::terminated(state).await,
                None => zk::SessionState::Closed,
            }
        });
        let closed = closed.await;
        drop(release);
        match closed {
            Ok(state) => {
                tracing::info!(%session, %state, "ZooKeeper session closed");
                Ok(())
            }
            Err(_) => Err(CloseError { session, within }),
        }
    }

    /// Fails all calls on the session and drops its connection without notifying the server. The session expires after its
    /// timeout, as after a crash, so its ephemeral nodes outlast every lease that it has proved.
    pub fn expire(mut self) {
        let Some(Parts { link, closing, release, .. }) = self.parts.take() else { return };
        // The client would close the session if its last handle were dropped before its tasks have exited.
        std::mem::forget(link.take_client());
        tracing::warn!(session = %link.session_id(), "leaving the ZooKeeper session to expire");
        link.note("abandon");
        closing.cancel();
        link.publish_closed();
        release.cancel();
    }

    /// Fails all calls on the session, but keeps the session alive until this process exits. Its ephemeral nodes remain until
    /// then, so that no other node takes over work that this process may still be doing.
    pub fn abandon(mut self) {
        if let Some(parts) = self.parts.take() {
            parts.abandon();
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take() {
            tracing::error!(
                session = %parts.link.session_id(),
                "a session was dropped without being closed or abandoned; it stays open until the \
                 process exits"
            );
            parts.abandon();
        }
    }
}

impl Parts {
    fn abandon(self) {
        let Parts { link, tasks, closing, release } = self;
        // The leaked handle keeps the session open. Calls in flight drop theirs when they return.
        std::mem::forget(link.take_client());
        tracing::warn!(session = %link.session_id(), "ZooKeeper session abandoned");
        link.note("abandon");
        closing.cancel();
        link.publish_closed();
        drop(tasks);
        // `release` is a plain token: dropping it does not cancel it, so the client's thread keeps running.
        drop(release);
    }
}
