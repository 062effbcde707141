//! The local node, from the package `taskd-node`.

use std::time::Duration;

use client::net::DEFAULT_SOCKET;
use client::{Addresses, CallError, Client};
use node_config::Config;
use proto::NodeId;
use proto::api::ApiErrorKind;
use proto::operate::NodeState;

use super::host::{Host, Service};
use crate::Error;
use crate::node_file::FILE;

/// The name of the package and its unit.
pub(super) const NAME: &str = "taskd-node";

/// The time within which the cluster notices that a machine was powered off, and has a leader again.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(45);

/// Checks that the package's unit is the only one that starts the node.
pub(super) async fn check(host: &Host) -> Result<(), Error> {
    host.require_package(NAME).await?;
    for query in ["is-enabled", "is-active"] {
        if host.systemctl(&[query, "taskd.service"]).await.is_ok() {
            return Err(Error::Failed(format!(
                "the node runs as taskd.service: first run `sudo systemctl disable taskd && sudo systemctl enable \
                 --now {NAME}`"
            )));
        }
    }
    Ok(())
}

pub(super) fn service() -> Service {
    Service::observe(NAME, [FILE])
}

/// Sends requests to the node that runs with `config`.
pub(super) async fn call<T>(
    config: &Config,
    requests: impl AsyncFnOnce(&Client) -> Result<T, CallError>,
) -> Result<T, Error> {
    let address = match &config.node.socket {
        Some(path) if !path.as_os_str().is_empty() => format!("unix:{}", path.display()),
        None if config.node.listen.port() == proto::DEFAULT_PORT => format!("unix:{DEFAULT_SOCKET}"),
        _ => config.node.listen.to_string(),
    };
    let client = Client::new(address.parse::<Addresses>().map_err(Error::of)?);
    let result = requests(&client).await;
    client.close().await;
    result.map_err(|error| match error {
        CallError::Unreachable(_) => Error::Failed(format!("the local node is not responding on {address}")),
        error => Error::Failed(error.to_string()),
    })
}

/// Waits until the node is a member, and the leader receives its heartbeats.
pub(super) async fn await_member(host: &Host, config: &Config) -> Result<(), Error> {
    let name = &config.node.id;
    let attempt = async || {
        let status = call(config, Client::status).await?;
        if !status.members.iter().any(|member| member.node == *name) {
            return Err(Error::Failed(status.summary));
        }
        let nodes = call(config, Client::operations).await?.nodes;
        match nodes.iter().find(|node| node.node == *name).map(|node| node.state) {
            None | Some(NodeState::Silent | NodeState::Gone) => {
                Err(Error::Failed(format!("the leader has not received a heartbeat from {name}")))
            }
            Some(_) => Ok(()),
        }
    };
    let with_hint = |error| Error::Failed(format!("{error}; see journalctl -u {NAME}"));
    host.wait(async || attempt().await.map_err(with_hint)).await
}

/// Reschedules the attempts of the powered-off node `name`, and removes it from the roster and the known
/// nodes.
pub(super) async fn remove(host: &Host, config: &Config, name: &NodeId) -> Result<(), Error> {
    let unless_gone =
        |error: CallError| if error.kind() == Some(ApiErrorKind::NotFound) { Ok(()) } else { Err(error) };
    let requests = async |client: &Client| {
        client.release_node(name.clone()).await.map(drop).or_else(unless_gone)?;
        client.forget_node(name.clone()).await.or_else(unless_gone)
    };
    host.wait_up_to(FAILOVER_TIMEOUT, async || call(config, &requests).await).await
}
