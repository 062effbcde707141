//! Injects the faults of the network.

use std::net::Ipv4Addr;

use anyhow::Result;
use harness::{Network, process};

use super::case::{Case, Mode, Peer};
use super::delay::Delay;
use crate::lab::ZOOKEEPER_PORT;

/// The port of every node.
pub(super) const NODE_PORT: u16 = 10601;
/// The largest packet that passes an MTU black hole, as behind a tunnel.
const PACKET_BYTES_MAX: u32 = 1_400;
/// The very low bandwidth: heartbeats fit, and a task of several KB takes seconds.
const RATE: &str = "32kbit";

/// Returns a host's address.
pub(super) const fn address(peer: Peer) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, 1 + peer as u8)
}

/// Creates the hosts of a lab. `number` distinguishes it from the other labs of this process.
pub(super) fn create(number: usize) -> Result<Network> {
    let net = Network::create(number, &Peer::ALL.map(|peer| (peer.name().to_owned(), address(peer))))?;
    for peer in Peer::ALL {
        // With segmentation offload, a filter would see many segments as one packet.
        net.ip(peer.name(), "link set eth0 gso_max_segs 1\n")?;
    }
    Ok(net)
}

/// Removes the round-trip times and congestion windows that the hosts retain from an earlier case.
pub(super) fn reset(net: &Network) -> Result<()> {
    Peer::ALL.iter().try_for_each(|peer| net.ip(peer.name(), "tcp_metrics flush all\n"))
}

/// An injected fault of the network.
#[derive(Debug)]
pub(super) struct Impairment {
    filtered: Vec<Peer>,
    shaped: Vec<Peer>,
    delays: Vec<Delay>,
}

impl Impairment {
    /// Applies `mode` to the flows of `case`.
    pub(super) fn inject(net: &Network, case: Case, mode: Mode) -> Result<Self> {
        let mut fault = Self { filtered: Vec::new(), shaped: Vec::new(), delays: Vec::new() };
        let flows = case.flows();
        for host in Peer::ALL {
            let senders: Vec<_> =
                flows.iter().filter(|flow| flow.1 == host).map(|flow| address(flow.0)).collect();
            let receivers: Vec<_> =
                flows.iter().filter(|flow| flow.0 == host).map(|flow| address(flow.1)).collect();
            if mode == Mode::Bandwidth && !receivers.is_empty() {
                tc(net, host, &shaping(&receivers))?;
                fault.shaped.push(host);
            }
            let rules = rules(mode, &senders);
            if senders.is_empty() || rules.is_empty() {
                continue;
            }
            net.filter(host.name(), &rules.iter().map(|rule| ("in", &**rule)).collect::<Vec<_>>())?;
            fault.filtered.push(host);
            if mode == Mode::Latency {
                fault.delays.push(Delay::start(net, host.name(), address(host), senders)?);
            }
        }
        Ok(fault)
    }

    /// Removes the fault.
    pub(super) fn heal(self, net: &Network) -> Result<()> {
        self.filtered.iter().try_for_each(|host| net.pass(host.name()))?;
        self.shaped.iter().try_for_each(|&host| tc(net, host, "qdisc del dev eth0 root\n"))?;
        self.delays.into_iter().try_for_each(Delay::stop)
    }
}

/// Returns the receiver's nftables rules. A rule at the sender would report the loss to its TCP stack.
fn rules(mode: Mode, senders: &[Ipv4Addr]) -> Vec<String> {
    let senders: Vec<_> = senders.iter().map(ToString::to_string).collect();
    let from = |rule: &str| format!("iifname eth0 ip saddr {{ {} }} {rule}", senders.join(", "));
    match mode {
        // With latency, `Delay` delivers a copy of each dropped packet.
        Mode::Drop | Mode::Latency => vec![from("drop")],
        Mode::Reject => vec![from("meta l4proto tcp reject with tcp reset")],
        Mode::Firewall => vec![from(&format!("tcp dport {{ {NODE_PORT}, {ZOOKEEPER_PORT} }} drop"))],
        Mode::Mtu => vec![from(&format!("meta length > {PACKET_BYTES_MAX} drop"))],
        Mode::NoNew => vec![from("tcp flags & (syn | ack) == syn drop")],
        // Only connections whose handshake is seen from now on are marked.
        Mode::Stale => {
            vec![from("tcp flags & syn == syn ct mark set 1"), from("ct mark 1 accept"), from("drop")]
        }
        Mode::Loss => vec![from("numgen random mod 100 < 50 drop")],
        Mode::LightLoss => vec![from("numgen random mod 100 < 10 drop")],
        Mode::Bandwidth => Vec::new(),
    }
}

/// Returns the `tc` commands that limit the traffic to each of `receivers`. Unclassified traffic bypasses HTB.
fn shaping(receivers: &[Ipv4Addr]) -> String {
    let classes = (1..).zip(receivers).map(|(class, receiver)| {
        format!(
            "class add dev eth0 parent 1: classid 1:{class} htb rate {RATE} quantum 1514\n\
             filter add dev eth0 parent 1: protocol ip u32 match ip dst {receiver}/32 flowid 1:{class}\n"
        )
    });
    format!("qdisc add dev eth0 root handle 1: htb\n{}", classes.collect::<String>())
}

fn tc(net: &Network, host: Peer, lines: &str) -> Result<()> {
    process::run(net.command(host.name(), "tc").args(["-batch", "-"]), lines).map(drop)
}
