//! A cluster: three ZooKeeper servers and three nodes, each on a host of its own, and a host for clients.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use checkers::history::{Life, Timing};
use harness::cluster::{Host, Kind, Service, Settings};
use harness::{Client, Interrupt, Network};

use crate::node::{Node, Program};
use crate::time::{between, boot_ns};
use crate::watch::{Elections, Watch};

/// Longest time from any fault until the cluster is whole again.
pub(crate) const HEALTHY: Duration = Duration::from_secs(30);
/// The JVMs of a busy machine take their time; so may the first leader.
const READY: Duration = Duration::from_secs(180);
/// Longest that a look at the cluster may take.
const LOOK: Duration = Duration::from_secs(3);
/// ZooKeeper's port for clients; each server has a network of its own.
pub(crate) const ZOOKEEPER_PORT: u16 = 2281;
/// The host from which people use the cluster.
pub(crate) const PEOPLE: &str = "people";
pub(crate) const PEOPLE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 99);
/// Time for which a ZooKeeper server that hears nothing of its leader goes on answering reads.
const STALE_READS: Duration = Duration::from_secs(3);

/// Names and addresses of hosts.
type Hosts = [(String, Ipv4Addr)];

/// Returns the hosts of the coordination servers (`z1`, …) and of the nodes (`n1`, …).
pub(crate) fn hosts(servers: u8, nodes: u8) -> [Vec<(String, Ipv4Addr)>; 2] {
    [("z", servers, 10), ("n", nodes, 20)].map(|(prefix, count, from)| {
        (1..=count).map(|n| (format!("{prefix}{n}"), Ipv4Addr::new(10, 99, 0, from + n))).collect()
    })
}

/// Prepares a coordination service on `hosts`, queried from [`PEOPLE`]. Does not start it.
pub(crate) fn prepare_service(
    net: &Arc<Network>,
    dir: &Path,
    hosts: &Hosts,
    program: &Program,
    kind: Kind,
    settings: Settings,
) -> Result<Service> {
    let places: Vec<_> = hosts
        .iter()
        .map(|(name, ip)| (Host::on(net, name), SocketAddrV4::new(*ip, ZOOKEEPER_PORT)))
        .collect();
    Service::prepare(kind, &program.taskd, dir, &places, Host::on(net, PEOPLE), settings)
}

/// Prepares a node on each of `hosts`. Does not start them.
pub(crate) fn prepare_nodes(
    net: &Arc<Network>,
    dir: &Path,
    hosts: &Hosts,
    program: &Program,
    service: &Service,
    timing: Timing,
) -> Result<Vec<Node>> {
    let prepare = |host: &(String, Ipv4Addr)| {
        Node::prepare(dir, program, host, Host::on(net, &host.0), service.hosts(), timing)
    };
    hosts.iter().map(prepare).collect()
}

/// Processes of a cluster, and a client of its nodes.
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) servers: Service,
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
}

impl Started {
    /// Starts ZooKeeper on the first of `hosts`, waits until it serves, and starts nodes on the others.
    pub(crate) fn start(
        net: &Arc<Network>,
        dir: &Path,
        hosts: (&Hosts, &Hosts),
        program: &Program,
        timing: Timing,
        sync_limit: u32,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let people = Host::on(net, PEOPLE);
        let settings = Settings { tick: timing.tick, sync_limit, heap_mib: 128, ..Settings::DEFAULT };
        let mut servers = prepare_service(net, dir, hosts.0, program, Kind::ZooKeeper, settings)?;
        servers.start(interrupt)?;
        let mut nodes = prepare_nodes(net, dir, hosts.1, program, &servers, timing)?;
        nodes.iter_mut().try_for_each(Node::start)?;
        let client =
            people.client(&program.taskd, nodes.iter().map(|node| node.listen().to_owned()).collect(), LOOK);
        Ok(Self { servers, nodes, client })
    }
}

/// A cluster that is whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// The index of the node that leads.
    pub(crate) leader: usize,
    /// Time for which the cluster's status had said so before there was proof of it.
    pub(crate) praised: Duration,
}

/// A running cluster. Dropping it kills everything and removes the network.
#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) dir: PathBuf,
    pub(crate) timing: Timing,
    pub(crate) nodes: Vec<Node>,
    pub(crate) servers: Service,
    pub(crate) client: Client,
    pub(crate) interrupt: Interrupt,
    /// The index of a node that is never chosen at random for a kill, a restart or a pause.
    pub(crate) spared: Option<usize>,
    // After the processes.
    pub(crate) net: Arc<Network>,
}

impl Lab {
    /// Creates the network, starts everything, and waits until a leader serves and every node is a member.
    pub(crate) fn start(
        number: usize,
        dir: &Path,
        program: &Program,
        timing: Timing,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let [servers, nodes] = hosts(3, 3);
        let mut all = [servers.clone(), nodes.clone()].concat();
        all.push((PEOPLE.to_owned(), PEOPLE_ADDRESS));
        let net = Arc::new(Network::create(number, &all)?);
        let sync_limit = STALE_READS.as_millis().div_ceil(timing.tick.as_millis()).max(2);
        let sync_limit = u32::try_from(sync_limit).unwrap_or(2);
        let started = Started::start(&net, dir, (&servers, &nodes), program, timing, sync_limit, interrupt)?;
        let Started { servers, nodes, client } = started;
        let (dir, interrupt) = (dir.to_owned(), interrupt.clone());
        let mut lab = Self { dir, timing, nodes, servers, client, interrupt, spared: None, net };
        if let Err(last) = lab.healthy(0, READY)? {
            bail!("the cluster is not healthy after {READY:?}: {last}");
        }
        Ok(lab)
    }

    /// Waits until all three nodes are members and one of them serves as leader, and has had an effect since `since_ns`;
    /// what was the matter, if they are not `within`.
    ///
    /// What a node says of the cluster may be what it knew some seconds ago; an effect proves that there is a leader.
    pub(crate) fn healthy(&mut self, since_ns: u64, within: Duration) -> Result<Result<Health, String>> {
        let mut last = String::from("no node answered");
        let mut praised_ns = None;
        let interrupt = self.interrupt.clone();
        let leader = interrupt.until(within, || {
            let Ok(status) = self.client.status() else { return Ok(None) };
            last = format!("{} ({} members, {})", status.summary, status.members.len(), status.health);
            if status.health != "healthy" || status.members.len() != self.nodes.len() {
                return Ok(None);
            }
            let served = self.nodes.iter().map(Node::last_effect).enumerate();
            let Some((index, Some((_, at_ns)))) = served.max_by_key(|(_, effect)| *effect) else {
                return Ok(None);
            };
            let praised_ns = *praised_ns.get_or_insert_with(boot_ns);
            let told = status.leader.as_ref().filter(|leader| leader.serving);
            let agreed = told.is_some_and(|leader| leader.node == self.nodes[index].name);
            if !agreed || at_ns < since_ns {
                let ago = between(at_ns, boot_ns());
                last += &format!("; the last effect was {}'s, {ago:.1?} ago", self.nodes[index].name);
                return Ok(None);
            }
            Ok(Some(Health { leader: index, praised: between(praised_ns, at_ns) }))
        })?;
        Ok(leader.ok_or(last))
    }

    /// Returns the histories of all incarnations of every node.
    pub(crate) fn histories(&self) -> Vec<Life> {
        self.nodes.iter().flat_map(Node::histories).collect()
    }

    /// The index of the ZooKeeper server that leads.
    pub(crate) fn ensemble_leader(&self) -> Result<usize> {
        let leads = || {
            let answers = self.servers.probe().srvr()?;
            Ok(answers.iter().position(|answer| answer.is_some_and(|answer| answer.leads)))
        };
        let found = self.interrupt.until(HEALTHY, leads)?;
        found.context("no ZooKeeper server leads")
    }

    /// Watches in a thread for the ensemble to have a leader other than `except`.
    pub(crate) fn watch(&self, except: Option<usize>) -> Watch {
        Watch::start(self.servers.probe().clone(), except)
    }

    /// Notes each election of ZooKeeper's own in a thread.
    pub(crate) fn elections(&self) -> Elections {
        Elections::start(self.servers.probe().clone())
    }
}
