//! Checks the quorum and election ports between a joining server's machine and those of the running servers.
//!
//! A server behind a firewall can follow a leader, because it opens those connections itself. The fault would
//! appear only in the election that needs it.

use std::net::SocketAddr;

use client::net::Peers;
use futures::future::{join, join_all};
use proto::ensemble::{PortProbe, PortVerdict};

use super::server::PORTS;
use super::servers::Machine;
use super::survey::Survey;
use crate::{Error, machine};

/// The result of a probe from one server's machine to a port of another.
#[derive(Debug)]
pub(super) struct Path {
    pub(super) from: Machine,
    pub(super) to: Machine,
    pub(super) port: u16,
    pub(super) verdict: PortVerdict,
}

/// Probes both directions between this machine, at `own`, and each server that responds. The other machine's
/// node probes the paths to this one. A server that joins later checks its own paths.
pub(super) async fn probe(survey: &Survey, own: usize, peers: &Peers) -> Vec<Path> {
    let machines = survey.servers.machines();
    let me = &machines[own];
    let both_directions = async |index: usize| {
        let other = &machines[index];
        let outbound = [(PORTS.election, true), (PORTS.quorum, survey.is_leader(index))]
            .map(|(port, is_listening)| probe_outbound(&other.host, port, is_listening));
        let ports = [PORTS.election, PORTS.quorum];
        let (outbound, inbound) = join(join_all(outbound), request_inbound(peers, other, me, ports)).await;
        let inbound = inbound.into_iter().flatten().chain(std::iter::repeat(PortVerdict::Unknown));
        let path = |from: &Machine, to: &Machine, (port, verdict)| Path {
            from: from.clone(),
            to: to.clone(),
            port,
            verdict,
        };
        let mut paths: Vec<_> = ports.into_iter().zip(outbound).map(|it| path(me, other, it)).collect();
        paths.extend(ports.into_iter().zip(inbound).map(|it| path(other, me, it)));
        paths
    };
    let running = survey.others(own).filter(|index| survey.responses[*index].srvr.is_ok());
    join_all(running.map(both_directions)).await.into_iter().flatten().collect()
}

async fn probe_outbound(host: &str, port: u16, is_listening: bool) -> PortVerdict {
    // Java prefers IPv4.
    let Some(address) = machine::addresses(host).await.into_iter().min_by_key(std::net::IpAddr::is_ipv6)
    else {
        return PortVerdict::Unknown;
    };
    match ensemble::probe_port(SocketAddr::new(address, port)).await {
        ensemble::PortState::Unknown => PortVerdict::Unknown,
        state if state.is_blocked(is_listening) => PortVerdict::Blocked(state.to_string()),
        _ => PortVerdict::Open,
    }
}

/// Returns `None` if the node on `other` is not running, or is of an earlier release.
async fn request_inbound(
    peers: &Peers,
    other: &Machine,
    me: &Machine,
    ports: [u16; 2],
) -> Option<Vec<PortVerdict>> {
    let probes = ports.map(|port| PortProbe { host: me.host.clone(), port, is_listening: false });
    let client = peers.leader(&other.node_address()).await.ok()?;
    // The default context has a deadline of ten seconds.
    client.probe_ports(tarpc::context::current(), probes.into()).await.ok()
}

/// Fails if a path is blocked.
pub(super) fn require_open(paths: &[Path]) -> Result<(), Error> {
    let describe = |Path { from, to, port, verdict }: &Path| match verdict {
        PortVerdict::Blocked(symptom) => Some(format!(
            "{} cannot connect to port {port} of {} at {} ({symptom})",
            from.name, to.name, to.host
        )),
        _ => None,
    };
    let blocked: Vec<_> = paths.iter().filter_map(describe).collect();
    if blocked.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "{}. Allow TCP ports {} and {} between the servers' machines in both directions",
        blocked.join("; "),
        PORTS.quorum,
        PORTS.election
    )))
}

/// Returns a note on the paths that could not be checked.
pub(super) fn unchecked(paths: &[Path]) -> Option<String> {
    let unknown = paths.iter().filter(|path| path.verdict == PortVerdict::Unknown);
    let mut directions: Vec<_> =
        unknown.map(|path| format!("from {} to {}", path.from.name, path.to.name)).collect();
    directions.dedup();
    (!directions.is_empty()).then(|| {
        format!(
            "ZooKeeper's ports cannot be checked {} yet; `taskd cluster status` checks them later",
            text::and(&directions)
        )
    })
}
