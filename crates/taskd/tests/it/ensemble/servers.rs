//! Three machines, each with a node and a simulated ZooKeeper server. All sessions go to one keeper.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use harness::cluster::NodeConfig;
use harness::{Keeper, lock, until};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::node::Node;
use crate::support::{Cluster, SOON};

pub(super) const UP: &str = "Zookeeper version: 3.9.4\nZxid: 0x1\nMode: follower\n";
pub(super) const NO_QUORUM: &str = "This ZooKeeper instance is not currently serving requests\n";
pub(super) const FORBIDDEN: &str = "srvr is not executed because it is not in the whitelist.\n";
pub(super) const SILENT: &str = "";

struct Server {
    response: &'static str,
    /// The response to `conf`, if it differs.
    conf: Option<String>,
    queries: u64,
}

pub(super) struct Machines {
    pub(super) cluster: Cluster,
    pub(super) addresses: Vec<String>,
    servers: Vec<Arc<Mutex<Server>>>,
    _listeners: JoinSet<()>,
    _keeper: Keeper,
}

/// Returns a loopback address that no other test process uses.
fn ip(machine: u8) -> Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 128 | (machine << 5) | (high & 31), middle, low)
}

async fn serve(mut stream: TcpStream, server: Arc<Mutex<Server>>, keeper: String) -> io::Result<()> {
    let first = stream.read_u32().await?.to_be_bytes();
    if first.iter().all(u8::is_ascii_lowercase) {
        lock(&server).queries += 1;
        let conf = lock(&server).conf.clone().filter(|_| first == *b"conf");
        let response = conf.as_deref().unwrap_or(lock(&server).response);
        return match response {
            SILENT => stream.read_u8().await.map(drop),
            _ => stream.write_all(response.as_bytes()).await,
        };
    }
    let mut upstream = TcpStream::connect(keeper).await?;
    stream.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    upstream.write_all(&first).await?;
    tokio::io::copy_bidirectional(&mut stream, &mut upstream).await.map(drop)
}

impl Machines {
    /// Gives the servers a member list, and returns their election ports. Nothing listens on the quorum
    /// ports.
    pub(super) async fn list_members(&self) -> Vec<TcpListener> {
        let mut listeners = Vec::new();
        let mut members = Vec::new();
        for id in 1..=3 {
            let listener = TcpListener::bind((ip(id), 0)).await.unwrap();
            members.push(format!("server.{id}={}:1:{}", ip(id), listener.local_addr().unwrap().port()));
            listeners.push(listener);
        }
        for (id, server) in (1..).zip(&self.servers) {
            lock(server).conf = Some(format!("serverId={id}\ntickTime=1000\n{}", members.join("\n")));
        }
        listeners
    }

    pub(super) async fn start() -> Self {
        let keeper = Keeper::start().await;
        let mut listeners = JoinSet::new();
        let mut servers = Vec::new();
        let mut addresses = Vec::new();
        for machine in 1..=3 {
            let listener = TcpListener::bind((ip(machine), 0)).await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let server = Arc::new(Mutex::new(Server { response: UP, conf: None, queries: 0 }));
            servers.push(Arc::clone(&server));
            let upstream = keeper.hosts();
            listeners.spawn(async move {
                let mut connections = JoinSet::new();
                while let Ok((stream, _)) = listener.accept().await {
                    connections.spawn(serve(stream, Arc::clone(&server), upstream.clone()));
                }
            });
        }
        let hosts = addresses.join(",");
        let mut cluster = Cluster::on(&hosts, 0, |_| ());
        for machine in 1..=3 {
            let id = format!("n{machine}");
            let listen = TcpListener::bind((ip(machine), 0)).await.unwrap().local_addr().unwrap();
            let dir = cluster.dir.path();
            let config = NodeConfig::new(&id, &listen.to_string(), &hosts, &dir.join(&id));
            cluster.nodes.push(Node::new(config, dir));
        }
        let cluster = cluster.started().await;
        Self { cluster, addresses, servers, _listeners: listeners, _keeper: keeper }
    }

    /// Sets the response of the server on n3, and returns the status once every node shows its `health`.
    pub(super) async fn set_third(&self, response: &'static str, health: &str) -> Value {
        lock(&self.servers[2]).response = response;
        let mut status = Value::Null;
        for node in &self.cluster.nodes {
            let is_shown = |status: &Value| {
                let server = &status["coordination"]["ensemble"]["servers"][2];
                server["health"] == health && server["nodes"][0] == "n3"
            };
            status = until(health, SOON, async || node.status().await.filter(is_shown)).await;
        }
        status
    }

    /// Returns the number of queries that the server on n3 has received.
    pub(super) fn queries(&self) -> u64 {
        lock(&self.servers[2]).queries
    }
}
