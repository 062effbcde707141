//! Builds the dispatcher for each term of leadership, with its connections to the runners.

use std::sync::Arc;

use client::net::{Peers, evict_if_silent};
use coord::Term;
use futures::StreamExt;
use futures::future::BoxFuture;
use proto::NodeId;
use proto::hello::Service;
use proto::runner::{RunnerRpc, RunnerRpcClient};
use tarpc::server::{BaseChannel, Channel};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::node_state::StateWatch;

/// The maximum number of requests in flight on an in-process connection.
const LOCAL_BUFFER: usize = 256;

/// Builds a dispatcher each time that this node becomes the leader.
#[derive(Clone, Debug)]
pub(crate) struct Dispatchers {
    pub(crate) options: dispatcher::Options,
    pub(crate) members: watch::Receiver<Arc<Vec<dispatcher::MemberInfo>>>,
    pub(crate) peers: Peers,
    pub(crate) node_state: StateWatch,
}

impl Dispatchers {
    /// Returns the options for a new dispatcher, with the address at which the coordination service can be reached now. An
    /// embedded service has no address until it listens.
    pub(crate) fn options(&self) -> dispatcher::Options {
        let mut options = self.options.clone();
        options.coord.hosts = self.node_state.hosts();
        options
    }

    /// Builds the dispatcher for a term of leadership. With `standby`, it continues from the preloaded task log instead of
    /// reading the whole log.
    pub(crate) fn build(
        &self,
        term: Term,
        standby: Option<dispatcher::Standby>,
    ) -> dispatcher::Dispatcher<dispatcher::Recovering> {
        let runners =
            ToRunners::new(self.peers.clone(), self.node_state.clone(), self.options.config.node.clone());
        dispatcher::Dispatcher::new(self.options(), term, self.members.clone(), Arc::new(runners), standby)
    }
}

/// The dispatcher's connections to runners: over the network, or in-process for the local runner.
#[derive(Clone, Debug)]
struct ToRunners {
    peers: Peers,
    node_state: StateWatch,
    node: NodeId,
    /// The Tokio tasks that drive the in-process connections.
    local: Arc<Mutex<JoinSet<()>>>,
}

impl ToRunners {
    fn new(peers: Peers, node_state: StateWatch, node: NodeId) -> Self {
        Self { peers, node_state, node, local: Arc::default() }
    }

    async fn here(&self) -> Result<RunnerRpcClient, dispatcher::ConnectError> {
        let runner = self
            .node_state
            .runner()
            .ok_or_else(|| dispatcher::ConnectError("the local runner is not running".to_owned()))?;
        let (near, far) = tarpc::transport::channel::bounded(LOCAL_BUFFER);
        let tarpc::client::NewClient { client, dispatch } =
            RunnerRpcClient::new(tarpc::client::Config::default(), near);
        let requests = BaseChannel::with_defaults(far).execute(runner.server().serve());
        let mut tasks = self.local.lock().await;
        while tasks.try_join_next().is_some() {}
        // Both tasks exit when the client or the set is dropped.
        tasks.spawn(lifecycle::boxed(async move { drop(dispatch.await) }));
        tasks.spawn(lifecycle::boxed(requests.for_each_concurrent(LOCAL_BUFFER, |request| request)));
        Ok(client)
    }
}

impl dispatcher::Runners for ToRunners {
    fn connect(
        &self,
        node: &NodeId,
        address: &str,
    ) -> BoxFuture<'static, Result<RunnerRpcClient, dispatcher::ConnectError>> {
        let (this, address, local) = (self.clone(), address.to_owned(), *node == self.node);
        Box::pin(async move {
            if local {
                return this.here().await;
            }
            this.peers.runner(&address).await.map_err(|error| dispatcher::ConnectError(error.to_string()))
        })
    }

    fn call_failed(&self, address: &str) {
        evict_if_silent(&self.peers, Service::Runner, address);
    }
}
