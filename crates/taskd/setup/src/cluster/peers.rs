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

/// The time for which a join file vouches for a founder whose node cannot report, because it awaits migration.
const MIGRATION_WINDOW_MS: u64 = 3_600_000;

/// The state of another node.
#[derive(Clone, Debug)]
pub(super) enum State {
    /// The node is not running, or still uses its embedded keeper.
    Absent(String),
    /// The node has never been a member of the cluster.
    New,
    /// The node has been a member, but has not reached ZooKeeper since it started.
    Disconnected,
    Member,
}

/// Returns a pool of connections on which this process identifies itself as the node of `machine`.
pub(super) fn connect(machine: &Machine, tls: &Tls) -> Peers {
    let network = Encrypted::new(Tcp::shared(), tls.clone(), Dialing::Required);
    Peers::new(Arc::new(network), Identity::node(machine.name.clone()), CONNECT_TIMEOUT)
}

/// The state of each node in a join file, by its address.
#[derive(Debug, Default)]
pub(super) struct Reports {
    pub(super) states: Vec<(String, Result<State, Error>)>,
}

impl Reports {
    pub(super) async fn collect(file: &JoinFile, peers: &Peers) -> Self {
        let hosts = node_file::hosts(&file.settings).unwrap_or_default();
        let states = join_all(file.nodes.iter().map(|address| query(peers, address, &hosts))).await;
        Self { states: file.nodes.iter().cloned().zip(states).collect() }
    }

    /// Fails unless another node reports that the cluster exists.
    pub(super) fn require_cluster(&self, file: &JoinFile) -> Result<(), Error> {
        let mut reasons = Vec::new();
        for (address, state) in &self.states {
            reasons.push(match state {
                Ok(State::Member) => return Ok(()),
                Ok(State::New | State::Disconnected) => format!("{address} is not connected to ZooKeeper"),
                Ok(State::Absent(reason)) => reason.clone(),
                Err(error) => error.to_string(),
            });
        }
        let subject = match &file.founder {
            Some(name) => format!("`taskd cluster init` on {name} has not started the cluster yet"),
            None => "no node of the cluster is available".to_owned(),
        };
        Err(Error::Failed(format!("{subject}: {}", reasons.join("; "))))
    }

    /// Returns true if the cluster is still being created, and false if a node has been a member.
    ///
    /// # Errors
    /// There is no evidence of either.
    pub(super) fn is_new_cluster(
        &self,
        file: &JoinFile,
        founder: &Machine,
        now_ms: u64,
    ) -> Result<bool, Error> {
        self.judge(founder, file.migration_ms.is_some_and(|ms| now_ms.abs_diff(ms) < MIGRATION_WINDOW_MS))
    }

    fn judge(&self, founder: &Machine, is_migrating: bool) -> Result<bool, Error> {
        let mut result = Ok(false);
        for (address, state) in &self.states {
            result = match state {
                Ok(State::Member | State::Disconnected) => return Ok(false),
                _ if *address != founder.node_address() => continue,
                Ok(State::Absent(reason)) if !is_migrating => Err(Error::Failed(format!(
                    "cannot confirm that the cluster is new ({reason}). If it is, repeat `taskd cluster \
                     init` on {}, and copy the new join file. Otherwise, start the other machines",
                    founder.name
                ))),
                state => state.clone().map(|_| true),
            };
        }
        result
    }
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
    } else if status.level.is_some() {
        State::Member
    } else if status.cluster.is_some() {
        State::Disconnected
    } else {
        State::New
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_new_only_with_evidence() {
        let absent = || Ok(State::Absent(String::new()));
        let [first, second] = ["x:10601", "y:10601"].map(String::from);
        for (founder, other, is_migrating, expected) in [
            (Ok(State::New), absent(), false, Some(true)),
            (absent(), absent(), true, Some(true)),
            (absent(), Ok(State::New), false, None),
            (Err(Error::Failed(String::new())), absent(), true, None),
            (Ok(State::Disconnected), absent(), true, Some(false)),
            (Ok(State::New), Ok(State::Member), false, Some(false)),
        ] {
            let row = format!("{founder:?} {other:?} {is_migrating}");
            let reports = Reports { states: vec![(first.clone(), founder), (second.clone(), other)] };
            assert_eq!(reports.judge(&"a=x".parse().unwrap(), is_migrating).ok(), expected, "{row}");
        }
    }
}
