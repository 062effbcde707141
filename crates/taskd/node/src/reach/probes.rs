//! The probes: large messages over new connections, because small ones on established connections often survive a fault.

use std::sync::Arc;
use std::time::Duration;

use client::net::{Connection, Identity, SharedNetwork, connect_leader};
use clock::SharedClock;
use coord::{Layout, Session};
use proto::NodeId;
use proto::leader::{LeaderRpcClient, Padding};
use proto::level::Feature;
use quorum::Member;
use tokio::sync::Mutex;

/// Size of a probe in each direction, in bytes. Larger than a jumbo frame.
const PADDING_BYTES: usize = 10 * 1024;

/// Timeout of a probe. Long enough for TCP to retransmit a lost handshake packet twice.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout of closing the session of the probes, which owns no znode and may expire instead.
const CLOSE_WITHIN: Duration = Duration::from_millis(150);

/// Probes other members, and responds to their probes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct MemberProbe {
    pub(crate) network: SharedNetwork,
    pub(crate) identity: Identity,
    /// `HOST:PORT` at which other nodes reach this one.
    pub(crate) address: String,
}

impl MemberProbe {
    /// Checks that this node could lead `member`: each can connect to the other and exchange large messages.
    pub(crate) async fn run(&self, member: &Member) -> Result<(), String> {
        if !Feature::ReachabilityProbes.is_available_at(member.level) {
            // Older releases close the connection at an unknown request.
            return self.connect(&member.node, &member.address, TIMEOUT).await.map(drop);
        }
        let own = self.identity.name().map(|node| (node.clone(), self.address.clone()));
        self.exchange(&member.node, &member.address, own, TIMEOUT).await
    }

    /// Responds to a probe. Probes the sender first if it has named itself and its address.
    pub(crate) async fn respond(&self, call_back: Option<(NodeId, String)>) -> Result<Padding, String> {
        if let Some((node, address)) = call_back {
            // The shorter timeout lets the sender learn which direction fails.
            let called = self.exchange(&node, &address, None, TIMEOUT * 9 / 10).await;
            called.map_err(|error| format!("the member cannot connect back: {error}"))?;
        }
        Ok(Padding(vec![0; PADDING_BYTES]))
    }

    /// Connects to `node`. Fails if another node responds, as happens at a loopback address that was advertised by mistake.
    async fn connect(
        &self,
        node: &NodeId,
        address: &str,
        within: Duration,
    ) -> Result<Connection<LeaderRpcClient>, String> {
        let connected = connect_leader(&self.network, address, &self.identity, within).await;
        let connection = connected.map_err(|error| text::with_causes(&error))?;
        match &connection.peer.node {
            Some(other) if other != node => Err(format!("expected node {node} at {address}, found {other}")),
            _ => Ok(connection),
        }
    }

    async fn exchange(
        &self,
        node: &NodeId,
        address: &str,
        call_back: Option<(NodeId, String)>,
        within: Duration,
    ) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + within;
        let Connection { client, dispatch, .. } = self.connect(node, address, within).await?;
        // The default deadline of the context is later than this one.
        let call = client.probe(tarpc::context::current(), Padding(vec![0; PADDING_BYTES]), call_back);
        tokio::select! {
            biased;
            response = call => response.map_err(|error| error.to_string())?.map(drop),
            () = dispatch => Err(format!("{address} closed the connection")),
            () = tokio::time::sleep_until(deadline) => {
                Err(format!("{address} accepts connections, but a 10 KB request timed out"))
            }
        }
    }
}

/// Probes ZooKeeper over a session of its own, so that a probe that gets stuck blocks neither the lease nor the task log.
#[derive(Debug)]
pub(crate) struct CoordinationProbe {
    options: coord::Options,
    runtime: Arc<coord::ClientRuntime>,
    clock: SharedClock,
    session: Mutex<Option<Session>>,
}

impl CoordinationProbe {
    pub(crate) fn new(
        options: coord::Options,
        runtime: Arc<coord::ClientRuntime>,
        clock: SharedClock,
    ) -> Self {
        Self { options, runtime, clock, session: Mutex::default() }
    }

    /// Checks that a large request reaches ZooKeeper, and that a large response returns.
    pub(crate) async fn run(&self, hosts: String) -> Result<(), String> {
        let probe = async {
            let link = self.link(hosts).await?;
            // The response to `sync` repeats the path, which need not exist. So nothing is written.
            let path = format!("{}/{}", Layout::of(&self.options).probes(), "x".repeat(PADDING_BYTES));
            link.sync(&path).await.map_err(|error| error.failure.to_string())
        };
        tokio::time::timeout(TIMEOUT, probe)
            .await
            .unwrap_or_else(|_| Err("timed out opening a session".to_owned()))
    }

    async fn link(&self, hosts: String) -> Result<coord::Link, String> {
        let mut session = self.session.lock().await;
        if let Some(ended) = session.take_if(|session| session.link().state().borrow().ended().is_some()) {
            close(ended).await;
        }
        if let Some(session) = &*session {
            return Ok(session.link());
        }
        let options = coord::Options { hosts, ..self.options.clone() };
        let opened = Session::connect(&options, Arc::clone(&self.runtime), Arc::clone(&self.clock)).await;
        Ok(session.insert(opened.map_err(|error| error.to_string())?).link())
    }

    /// Closes the session, unless a probe is opening one.
    pub(crate) async fn close(&self) {
        if let Some(session) = self.session.try_lock().ok().and_then(|mut session| session.take()) {
            close(session).await;
        }
    }
}

async fn close(session: Session) {
    if let Err(error) = session.close(CLOSE_WITHIN).await {
        tracing::debug!(%error, "cannot close the probe session; it will expire");
    }
}
