//! `taskd cluster invite`: writes the join file of an additional machine, or of a replacement.

use std::path::Path;
use std::time::Duration;

use client::{CallError, Client};
use node_config::Config;
use proto::NodeId;
use proto::api::ApiErrorKind;
use proto::status::ClusterStatus;

use super::host::{Host, Options};
use super::join_file::JoinFile;
use super::servers::{Machine, Servers};
use super::settings::{self, Settings};
use super::survey::{self, Survey};
use super::{Outcome, admission, bundle, node};
use crate::node_file::BUNDLE;
use crate::{Error, files};

/// The time within which the cluster notices that a machine was powered off, and has a leader again.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(45);

/// The maximum number of node addresses in a join file.
const NODES_MAX: usize = 7;

/// Writes the join file for `machine`. The node `replaces` must be powered off, and is removed from the cluster.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn invite(machine: Machine, replaces: Option<NodeId>, options: Options) -> Result<Outcome, Error> {
    let host = Host::lock(options).await?;
    let config = settings::current()?;
    check(&config, replaces.as_ref())?;
    let stored = if replaces.is_some() { Some(Servers::require()?) } else { Servers::read()? };
    let servers =
        stored.as_ref().map(|stored| substitute(stored, &machine, replaces.as_ref())).transpose()?;
    let server = servers.as_ref().and_then(|servers| Some((servers, servers.position(&machine.name)?)));

    host.step("Checking the cluster");
    let tls = bundle::tls(Path::new(BUNDLE))?;
    let check_cluster = async || {
        node::call(&config, Client::operations).await?;
        let status = node::call(&config, Client::status).await?;
        if let Some(old) = &replaces {
            require_off(old, &status, stored.as_ref()).await?;
        }
        if let Some((servers, index)) = server {
            admission::decide(&Survey::take(servers, &tls).await, index, None)?;
        }
        Ok(status)
    };
    let status = host.wait_up_to(FAILOVER_TIMEOUT, check_cluster).await?;
    let address = machine.node_address();
    if let Some(other) = status.members.iter().find(|it| (it.node == machine.name) != (it.address == address))
    {
        return Err(Error::Usage(format!(
            "the cluster already has the node {} at {}",
            other.node, other.address
        )));
    }
    let bundle = bundle::issue(&host, &machine.name).await?;

    if let Some(old) = &replaces {
        host.step(&format!("Removing {old} from the cluster"));
        host.wait_up_to(FAILOVER_TIMEOUT, async || remove(&config, old).await).await?;
        if *old != machine.name {
            bundle::mark_replaced(old)?;
        }
    }

    host.step("Writing the join file");
    let mut rename = None;
    let mut settings = Settings::read()?;
    if let Some((servers, stored)) = servers.as_ref().zip(stored.as_ref()) {
        settings.set_servers(servers)?;
        // `join` detects only a changed address.
        if servers != stored && servers.members() == stored.members() {
            servers.store()?;
            rename = Some(format!("then run on the other nodes: sudo taskd cluster update {servers}"));
        }
    }
    let mut next = Vec::from_iter(settings::archive_instruction(&config));
    if let Some(servers) = servers.as_ref().filter(|_| server.is_none()) {
        let survey = Survey::take(servers, &tls).await;
        for (index, other) in servers.machines().iter().enumerate().filter(|(it, _)| !survey.is_serving(*it))
        {
            let state = survey.describe(index);
            next.push(format!(
                "{state}; to replace that server, repeat this command with --replaces {}",
                other.name
            ));
        }
    }
    let role = if server.is_some() { "with" } else { "without" };
    let summary = format!("invited {} as a node {role} a ZooKeeper server", machine.name);
    let file = JoinFile {
        machine,
        servers,
        founder: None,
        migration_ms: None,
        nodes: status.members.into_iter().map(|member| member.address).take(NODES_MAX).collect(),
        settings: settings.shared()?,
        access: config.access.file.as_deref().map(files::read_existing).transpose()?,
        archive: super::archive::Files::of(&config)?,
        bundle,
    };
    next.push(file.instruction());
    next.extend(rename);
    Ok(Outcome { summary, files: vec![file.write()?], next })
}

/// Checks that a bundle from this machine's CA is all that a new node needs.
fn check(config: &Config, replaces: Option<&NodeId>) -> Result<(), Error> {
    if config.coordination.embedded {
        let message = "this is a single-node cluster: grow it to three machines with `taskd cluster init`";
        return Err(Error::Failed(message.to_owned()));
    }
    let auth_file = config.coordination.auth_file.as_deref();
    if config.tls.cert.is_none() || auth_file.is_some_and(|path| path != Path::new(BUNDLE)) {
        return Err(Error::Failed(format!(
            "this command requires that tls.cert, and coordination.auth_file if it is set, are {BUNDLE}; see \
             /usr/share/doc/taskd-node/guides/own-zookeeper.md"
        )));
    }
    bundle::require_ca()?;
    match replaces {
        Some(old) if !bundle::is_issued(old) && Servers::require()?.position(old).is_none() => {
            Err(Error::Usage(format!("the cluster has no machine named {old}; see taskd cert show")))
        }
        _ => Ok(()),
    }
}

/// Returns the server list after `new` has joined. It takes the position of `replaces` if that is a server.
fn substitute(servers: &Servers, new: &Machine, replaces: Option<&NodeId>) -> Result<Servers, Error> {
    let mut machines = servers.machines().to_vec();
    if let Some(index) = replaces.and_then(|old| servers.position(old)) {
        machines[index] = new.clone();
    }
    if let Some(other) = machines.iter().find(|other| (other.name == new.name) != (other.host == new.host)) {
        return Err(Error::Usage(format!(
            "the cluster already has the server {other}: choose another name and address, or use --replaces {}",
            other.name
        )));
    }
    machines.try_into()
}

/// Fails if the node `name` or its server is running.
async fn require_off(name: &NodeId, status: &ClusterStatus, servers: Option<&Servers>) -> Result<(), Error> {
    let server = servers.into_iter().flat_map(Servers::machines).find(|machine| machine.name == *name);
    let running = match server {
        _ if status.members.iter().any(|member| member.node == *name) => "node",
        Some(server) if survey::is_listening(&server.host).await => "ZooKeeper server",
        _ => return Ok(()),
    };
    Err(Error::Failed(format!(
        "the {running} on {name} is running. If that is the new machine, the replacement is complete; \
         otherwise, power it off"
    )))
}

/// Reschedules the attempts of a powered-off node, and removes it from the roster and the known nodes.
async fn remove(config: &Config, name: &NodeId) -> Result<(), Error> {
    let unless_gone =
        |error: CallError| if error.kind() == Some(ApiErrorKind::NotFound) { Ok(()) } else { Err(error) };
    node::call(config, async |client| {
        client.release_node(name.clone()).await.map(drop).or_else(unless_gone)?;
        client.forget_node(name.clone()).await.or_else(unless_gone)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_reuses_the_server_id() {
        let servers = "a=x b=y c=z".parse().unwrap();
        for (new, replaces, expected) in [
            ("d=w", None, Some("a=x b=y c=z")),
            ("b=y", None, Some("a=x b=y c=z")),
            ("d=w", Some("e"), Some("a=x b=y c=z")),
            ("d=w", Some("a"), Some("d=w b=y c=z")),
            ("d=y", Some("b"), Some("a=x d=y c=z")),
            ("b=w", Some("b"), Some("a=x b=w c=z")),
            ("b=w", None, None),
            ("d=y", None, None),
            ("d=y", Some("c"), None),
            ("b=y", Some("c"), None),
        ] {
            let old = replaces.map(|name| name.parse().unwrap());
            let result = substitute(&servers, &new.parse().unwrap(), old.as_ref());
            assert_eq!(result.ok().map(|it| it.to_string()).as_deref(), expected, "{new} {replaces:?}");
        }
    }
}
