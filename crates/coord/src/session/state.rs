//! Connection states of a session, and the monitor that publishes them.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use clock::{Instant, SharedClock};
use failpoints::Failpoints;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zookeeper_client as zk;

use super::SessionId;
use super::link::{Slot, backoff};
use crate::protection::NewNodes;

/// State of a ZooKeeper session, as far as this process knows. A disconnected session may still exist on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The session is connected. After a reconnect, its identity has been verified.
    Connected {
        /// Time at which the connection was established.
        since: Instant,
        /// Number of the connection, incremented on each reconnect. After a reconnect, all nodes that are being followed are read
        /// again.
        connection: u64,
    },
    /// The session is not connected, or has reconnected and not yet been checked.
    Disconnected {
        /// Time at which the connection was lost.
        since: Instant,
    },
    /// The session has terminated permanently.
    Ended(Ended),
}

/// Reason why a session has terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The session expired on the server, or was disconnected for so long that this process considers it expired.
    #[error("the session expired")]
    Expired,
    /// The session was closed or abandoned by this process.
    #[error("the session was closed")]
    Closed,
    /// On a reconnect, the ZooKeeper client silently opened another session. The ephemeral nodes of the old one are
    /// lost.
    #[error("the session was replaced on reconnect")]
    SessionChanged,
    /// The server rejected the credentials.
    #[error("the session's credentials were rejected")]
    AuthFailed,
}

impl LinkState {
    /// Number of the current connection; `None` if the session is not connected.
    pub fn connection(self) -> Option<u64> {
        match self {
            Self::Connected { connection, .. } => Some(connection),
            Self::Disconnected { .. } | Self::Ended(_) => None,
        }
    }

    /// Reason why the session has terminated; `None` if it has not.
    pub fn ended(self) -> Option<Ended> {
        match self {
            Self::Ended(ended) => Some(ended),
            Self::Connected { .. } | Self::Disconnected { .. } => None,
        }
    }
}

/// Watches the connection of the ZooKeeper client, and publishes the state of the session.
#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) client: zk::StateWatcher,
    pub(super) session: SessionId,
    pub(super) slot: Slot,
    /// Path of a node that is created and deleted after each reconnect. Its owner shows whether the session is still
    /// the same.
    pub(super) mark: String,
    pub(super) new_nodes: NewNodes,
    pub(super) clock: SharedClock,
    pub(super) failpoints: Failpoints,
    pub(super) state: watch::Sender<LinkState>,
    /// Longest time without a connection before the session is considered expired. Any longer, and the client might hang in a
    /// busy loop (see `runtime`).
    pub(super) give_up: Duration,
    pub(super) closing: CancellationToken,
    pub(super) release: CancellationToken,
}

impl Monitor {
    /// Watches the connection until the session has terminated.
    pub(super) async fn run(mut self) {
        let ended = tokio::select! {
            biased;
            () = self.closing.clone().cancelled_owned() => Ended::Closed,
            ended = self.follow() => ended,
        };
        self.publish(LinkState::Ended(ended));
        if ended != Ended::Closed {
            tracing::warn!(session = %self.session, %ended, "ZooKeeper session lost");
            self.slot.take();
            self.release.cancel();
        }
    }

    async fn follow(&mut self) -> Ended {
        let mut state = self.client.peek_state();
        // A connection that was lost before the monitor started still counts as the first.
        let mut connection = if state == zk::SessionState::SyncConnected { 1 } else { 2 };
        loop {
            match state {
                zk::SessionState::SyncConnected => {
                    self.publish(LinkState::Connected { since: self.clock.now(), connection });
                    state = self.client.changed().await;
                    connection += 1;
                    // Two changes may be reported as one: a repeated `SyncConnected` is also a new connection.
                    if let Some(ended) = terminal(state) {
                        return ended;
                    }
                }
                other => {
                    if let Some(ended) = terminal(other) {
                        return ended;
                    }
                }
            }
            // While the failpoint blocks here, the client has detected the loss but the link has not. Calls submitted meanwhile
            // are queued in the client.
            self.failpoints.record(self.clock.now(), || "reached coord.lost".to_owned());
            self.failpoints.hold("coord.lost").await;
            self.publish(LinkState::Disconnected { since: self.clock.now() });
            match self.reconnected(state).await {
                Ok(connected) => state = connected,
                Err(ended) => return ended,
            }
        }
    }

    /// Waits until the session is connected again, and checks that it is still the same session.
    async fn reconnected(&mut self, mut state: zk::SessionState) -> Result<zk::SessionState, Ended> {
        let mut give_up = pin!(tokio::time::sleep(self.give_up));
        loop {
            if let Some(ended) = terminal(state) {
                return Err(ended);
            }
            let connected = state == zk::SessionState::SyncConnected;
            let verify = verify(connected, self.slot.get(), &self.mark, self.new_nodes.acls(), self.session);
            tokio::select! {
                changed = self.client.changed() => state = changed,
                same = verify => return same.map(|()| state),
                // Disabled while connected: either the verification finishes or the connection is lost.
                () = &mut give_up, if !connected => return Err(Ended::Expired),
            }
        }
    }

    fn publish(&self, state: LinkState) {
        tracing::debug!(session = %self.session, ?state, "connection state changed");
        // An abandoned link is already in a terminal state, which never changes.
        self.state.send_if_modified(|current| {
            let open = current.ended().is_none();
            if open {
                *current = state;
            }
            open
        });
    }
}

fn terminal(state: zk::SessionState) -> Option<Ended> {
    match state {
        zk::SessionState::Expired => Some(Ended::Expired),
        zk::SessionState::AuthFailed => Some(Ended::AuthFailed),
        zk::SessionState::Closed => Some(Ended::Closed),
        zk::SessionState::SyncConnected
        | zk::SessionState::Disconnected
        | zk::SessionState::ConnectedReadOnly => None,
    }
}

/// Checks that a new connection belongs to `session`, because the ZooKeeper client may silently open another session on
/// a reconnect.
fn verify(
    connected: bool,
    client: Option<zk::Client>,
    mark: &str,
    acls: zk::Acls<'static>,
    session: SessionId,
) -> impl Future<Output = Result<(), Ended>> + Send {
    let mark = mark.to_owned();
    async move {
        let (true, Some(client)) = (connected, client) else { return std::future::pending().await };
        let mut backoff = backoff(session);
        loop {
            match owner(&client, &mark, acls).await {
                Ok(owner) if owner == session => return Ok(()),
                Ok(owner) => {
                    tracing::error!(%session, now = %owner, "the session was replaced on reconnect");
                    return Err(Ended::SessionChanged);
                }
                // Without taskd's basic nodes, the session cannot own anything yet.
                Err(zk::Error::NoNode) => return Ok(()),
                Err(zk::Error::NoAuth) => {
                    tracing::warn!(%mark, "permission denied while verifying the session ID: check the ACL");
                    return Ok(());
                }
                // The quota permits no further node. A new session would own no ephemerals, so one that owns any is the
                // old one.
                Err(zk::Error::QuotaExceeded)
                    if client.list_ephemerals("/").await.is_ok_and(|own| !own.is_empty()) =>
                {
                    return Ok(());
                }
                // The connection is being lost, so wait for the client's next state.
                Err(zk::Error::ConnectionLoss) => return std::future::pending().await,
                Err(error) => {
                    tracing::warn!(%error, "failed to verify the session ID; retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }
}

/// Returns the session to which the client's connection belongs: creates an ephemeral node, reads its owner, and
/// deletes it. If the connection breaks in between, the next call deletes the node.
///
/// A single transaction would be faster, but ZooKeeper 3.8 does not report the owner of a node that a `multi` creates
/// (ZOOKEEPER-4026).
async fn owner(client: &zk::Client, mark: &str, acls: zk::Acls<'static>) -> Result<SessionId, zk::Error> {
    let stat = match client.create(mark, b"", &zk::CreateMode::Ephemeral.with_acls(acls)).await {
        Ok((stat, _)) => stat,
        Err(zk::Error::NodeExists) => {
            client.sync(mark).await?;
            client.check_stat(mark).await?.ok_or(zk::Error::NoNode)?
        }
        Err(error) => return Err(error),
    };
    match client.delete(mark, None).await {
        Ok(()) | Err(zk::Error::NoNode) => Ok(SessionId(stat.ephemeral_owner)),
        Err(error) => Err(error),
    }
}
