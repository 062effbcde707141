//! Queries the nodes in a join file, with the identity of the joining node.

use std::sync::Arc;
use std::time::Duration;

use client::net::{ConnectError, Dialing, Encrypted, Identity, Peers, Tcp};
use futures::future::join_all;
use proto::api::Via;
use proto::status::ClusterStatus;
use tls::Tls;

use super::join_file::JoinFile;
use super::servers::Machine;
use crate::{Error, node_file};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of another node.
#[derive(Debug)]
enum State {
    /// The node is not running, or still uses its embedded keeper.
    Absent(String),
    /// The node has never been a member of the cluster.
    New,
    /// The node has been a member, but has not reached ZooKeeper since it started.
    Disconnected,
    Member,
}

/// Fails unless another node reports that the cluster exists.
pub(super) async fn require_cluster(file: &JoinFile, tls: &Tls) -> Result<(), Error> {
    let mut reasons = Vec::new();
    for (address, state) in query_all(file, tls).await {
        reasons.push(match state {
            Ok(State::Member) => return Ok(()),
            Ok(State::New | State::Disconnected) => format!("{address} is not connected to ZooKeeper"),
            Ok(State::Absent(reason)) => reason,
            Err(error) => error.to_string(),
        });
    }
    let subject = match &file.founder {
        Some(name) => format!("`taskd cluster init` on {name} has not started the cluster yet"),
        None => "no node of the cluster is available".to_owned(),
    };
    Err(Error::Failed(format!("{subject}: {}", reasons.join("; "))))
}

/// Returns true unless a node reports that it has been a member of the cluster.
///
/// # Errors
/// The state of the node on `founder` is unknown.
pub(super) async fn is_new_cluster(file: &JoinFile, founder: &Machine, tls: &Tls) -> Result<bool, Error> {
    let mut result = Ok(true);
    for (address, state) in query_all(file, tls).await {
        match state {
            Ok(State::Member | State::Disconnected) => return Ok(false),
            Err(error) if *address == founder.node_address() => result = Err(error),
            _ => {}
        }
    }
    result
}

async fn query_all<'a>(file: &'a JoinFile, tls: &Tls) -> Vec<(&'a String, Result<State, Error>)> {
    let network = Encrypted::new(Tcp::shared(), tls.clone(), Dialing::Required);
    let peers = Peers::new(Arc::new(network), Identity::node(file.machine.name.clone()), CONNECT_TIMEOUT);
    let hosts = node_file::hosts(&file.settings).unwrap_or_default();
    let states = join_all(file.nodes.iter().map(|address| query(&peers, address, &hosts))).await;
    peers.close().await;
    file.nodes.iter().zip(states).collect()
}

async fn query(peers: &Peers, address: &str, hosts: &str) -> Result<State, Error> {
    let client = match peers.api(address).await {
        Err(error @ ConnectError::Unreachable { .. }) => return Ok(State::Absent(text::with_causes(&error))),
        client => client.map_err(Error::of)?,
    };
    let failed = |reason: String| Error::Failed(format!("{address}: {reason}"));
    // The default context has a deadline of ten seconds.
    let response = client.status(tarpc::context::current(), Via::Peer).await;
    let status =
        response.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.message))?;
    Ok(classify(&status, hosts))
}

fn classify(status: &ClusterStatus, hosts: &str) -> State {
    let parse = |hosts: &str| hosts.parse::<coord::Hosts>().map(|hosts| hosts.servers).unwrap_or_default();
    let ours = parse(hosts);
    let theirs = &status.coordination.hosts;
    if !parse(theirs).iter().any(|server| ours.contains(server)) {
        State::Absent(format!("{} uses the coordination service {theirs}", status.answered_by))
    } else if status.cluster.is_some() {
        State::Member
    } else if status.failsafe.as_ref().is_some_and(|failsafe| !failsafe.roster.is_empty()) {
        State::Disconnected
    } else {
        State::New
    }
}
