//! Tests of both sides of a connection, over loopback TCP and Unix sockets.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use client::net::codec::{decode, encode};
use client::net::wire::HELLO_BYTES_MAX;
use client::net::{
    Acceptor, ConnectError, Duplex, Identity, NODE_IDLE_MAX, Network, Origin, Peers, SharedNetwork, Tcp,
    VERSION, WithSockets, connect_api,
};
use futures::future::BoxFuture;
use proto::ensemble::{PortProbe, PortVerdict};
use proto::failsafe::{PromiseRequest, PromiseResponse};
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use proto::leader::{Heartbeat, HeartbeatReply, LeaderRpc, NotLeading, OutcomeReport, Padding, ServiceTrial};
use proto::vip::ServiceName;
use proto::{AttemptId, ClusterId, NodeId};
use tarpc::context::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::handshake::rejection_bytes;
use crate::{Limits, Listener, serve};

mod users;

const SOON: Duration = Duration::from_secs(5);

fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn identity(name: &str, cluster: u128) -> Identity {
    let identity = Identity::node(node(name));
    identity.set_cluster(ClusterId::from_u128(cluster)).unwrap();
    identity
}

fn hello(identity: &Identity, service: Service) -> Hello {
    Hello {
        magic: MAGIC.to_owned(),
        protocol: PROTOCOL,
        version: VERSION.to_owned(),
        service,
        cluster: identity.cluster(),
        node: identity.name().cloned(),
    }
}

/// A server that responds to every heartbeat with `NotLeading`.
#[derive(Clone)]
struct Follower;

impl LeaderRpc for Follower {
    async fn heartbeat(self, _: Context, beat: Heartbeat) -> Result<HeartbeatReply, NotLeading> {
        Err(NotLeading { node: beat.node, leader: None })
    }

    async fn prepare(self, _: Context) -> Result<(), String> {
        Err("it never leads".to_owned())
    }

    async fn probe(
        self,
        _: Context,
        padding: Padding,
        _: Option<(NodeId, String)>,
    ) -> Result<Padding, String> {
        Ok(padding)
    }

    async fn promise(self, _: Context, _: PromiseRequest) -> PromiseResponse {
        unreachable!("no test requests a promise")
    }

    async fn try_services(
        self,
        _: Context,
        _: String,
        _: bool,
    ) -> Result<BTreeMap<ServiceName, ServiceTrial>, String> {
        unreachable!("no test changes the configuration")
    }

    async fn connections(
        self,
        _: Context,
        _: ServiceName,
        _: u64,
    ) -> Result<Option<Vec<(SocketAddr, SocketAddr)>>, String> {
        unreachable!("no test has a virtual IP")
    }

    async fn probe_ports(self, _: Context, _: Vec<PortProbe>) -> Vec<PortVerdict> {
        unreachable!("no test has an ensemble")
    }

    async fn read_clock(self, _: Context) -> proto::leader::ClockReading {
        unreachable!("no test compares clocks")
    }

    async fn outcomes(self, _: Context, report: OutcomeReport) -> Result<Vec<AttemptId>, NotLeading> {
        Ok(report.outcomes.into_iter().map(|outcome| outcome.attempt).collect())
    }
}

/// A node that serves one service on loopback.
struct Fixture {
    address: String,
    /// Dropping this stops the node.
    tasks: JoinSet<()>,
    accepting: AbortHandle,
}

async fn start(limits: Limits) -> Fixture {
    let mut listener =
        Listener::bind(&Tcp::shared(), "127.0.0.1:0".parse().unwrap(), identity("server", 1), limits)
            .await
            .unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut tasks = JoinSet::new();
    let accepting = tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let incoming = listener.accept().await;
            connections.spawn(serve(incoming, Follower.serve()));
        }
    });
    Fixture { address, tasks, accepting }
}

async fn beat(client: &proto::leader::LeaderRpcClient, name: &str) -> Result<NodeId, String> {
    let heartbeat = Heartbeat {
        node: node(name),
        address: String::new(),
        incarnation: proto::Incarnation::from_u128(1),
        ended_incarnations: vec![],
        grant: None,
        capacity: proto::runner::Capacity {
            slots: 1,
            free: 1,
            labels: Default::default(),
            kinds: vec![],
            ..Default::default()
        },
        running: vec![],
        deadline_in_ms: None,
        leave_ms: None,
        reports: vec![],
        farewell: None,
        workspaces: Vec::new(),
    };
    match client.heartbeat(tarpc::context::current(), heartbeat).await {
        Ok(Err(refused)) => Ok(refused.node),
        Ok(Ok(_)) => Err("it leads".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Sends raw bytes, and returns everything that the node sends until it closes the connection.
async fn say(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = Tcp.connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    // A reset also counts as a close: the node did not read everything that was sent.
    let _ = timeout(SOON, stream.read_to_end(&mut answer)).await.expect("the node must close the connection");
    answer
}

fn frame(payload: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(payload.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(payload);
    frame
}

#[tokio::test]
async fn strangers_are_closed_and_the_node_goes_on() {
    let fixture = start(Limits::default()).await;
    let rows: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        &frame(b"\xc1\xff\x00"),
        &frame(&encode(&"hello").unwrap()),
        &frame(&vec![0; HELLO_BYTES_MAX + 1]),
        b"\xff\xff\xff\xff",
    ];
    for row in rows {
        assert_eq!(say(&fixture.address, row).await, b"", "{row:?} gets no answer");
    }
    let peers = Peers::new(Tcp::shared(), identity("n2", 1), SOON);
    let client = peers.leader(&fixture.address).await.unwrap();
    assert_eq!(beat(&client, "n2").await, Ok(node("n2")));
    peers.close().await;
}

#[tokio::test]
async fn who_says_nothing_keeps_nobody_out() {
    let fixture = start(Limits { handshakes_max: 1, ..Limits::default() }).await;
    let mut silent = Tcp.connect(&fixture.address).await.unwrap();
    let peers = Peers::new(Tcp::shared(), identity("n2", 1), SOON);
    let client = peers.leader(&fixture.address).await.unwrap();
    assert_eq!(beat(&client, "n2").await, Ok(node("n2")));
    let mut answer = Vec::new();
    // The eviction closes the connection long before the handshake timeout.
    let ended = timeout(SOON, silent.read_to_end(&mut answer));
    harness::promptly("the eviction", Duration::from_millis(500), ended).await.unwrap().unwrap();
    let Welcome::Refused { reason, .. } = decode(&answer[4..]).unwrap() else { panic!("{answer:?}") };
    assert!(reason.starts_with("too many pending handshakes"), "{reason}");
    peers.close().await;
}

#[tokio::test]
async fn a_peer_of_another_version_is_told_so() {
    let fixture = start(Limits::default()).await;
    let mut hello = hello(&identity("n2", 1), Service::Leader);
    hello.protocol = PROTOCOL + 1;
    let answer = say(&fixture.address, &frame(&encode(&hello).unwrap())).await;
    let Welcome::Refused { magic, reason } = decode(&answer[4..]).unwrap() else {
        panic!("it was let in: {answer:?}");
    };
    assert_eq!(magic, MAGIC);
    assert_eq!(
        reason,
        format!(
            "unsupported protocol version 2; this node ({VERSION}) uses version 1: run the same release on both sides"
        )
    );
}

#[tokio::test]
async fn a_hello_may_grow() {
    #[derive(serde::Serialize)]
    struct Newer {
        #[serde(flatten)]
        hello: Hello,
        shoe_size: u32,
    }
    let fixture = start(Limits::default()).await;
    let hello = Newer { hello: hello(&Identity::client(), Service::Leader), shoe_size: 43 };
    let mut stream = Tcp.connect(&fixture.address).await.unwrap();
    stream.write_all(&frame(&encode(&hello).unwrap())).await.unwrap();
    let length = timeout(SOON, stream.read_u32()).await.unwrap().unwrap();
    let mut answer = vec![0; length as usize];
    stream.read_exact(&mut answer).await.unwrap();
    assert!(matches!(decode(&answer).unwrap(), Welcome::Accepted { node, .. } if node.as_str() == "server"));
}

#[tokio::test]
async fn another_cluster_is_refused_with_the_reason() {
    let fixture = start(Limits::default()).await;
    let peers = Peers::new(Tcp::shared(), identity("n2", 2), SOON);
    let error = peers.leader(&fixture.address).await.unwrap_err();
    assert!(matches!(error, ConnectError::Refused { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("coordination.root") && text.contains(&fixture.address), "{text}");
    peers.close().await;
}

#[tokio::test]
async fn one_connection_too_many_hears_why() {
    let fixture = start(Limits { connections_max: 1, ..Limits::default() }).await;
    let peers = Peers::new(Tcp::shared(), identity("n2", 1), SOON);
    let first = peers.leader(&fixture.address).await.unwrap();
    let error = peers.api(&fixture.address).await.unwrap_err();
    assert!(error.to_string().contains("too many connections (maximum 1 for this node)"), "{error}");
    assert_eq!(beat(&first, "n2").await, Ok(node("n2")), "the first one is not disturbed");
    peers.close().await;
}

#[test]
fn a_prepared_rejection_is_one_frame_with_the_reason() {
    let refusal = Welcome::Refused { magic: MAGIC.to_owned(), reason: "it is full".to_owned() };
    assert_eq!(rejection_bytes("it is full").unwrap(), frame(&encode(&refusal).unwrap()));
}

#[tokio::test]
async fn peers_share_a_connection_and_renew_it() {
    let mut fixture = start(Limits { connections_max: 1, ..Limits::default() }).await;
    let peers = Peers::new(Tcp::shared(), identity("n2", 1), SOON);
    let (first, second) = tokio::join!(peers.leader(&fixture.address), peers.leader(&fixture.address));
    let (first, second) = (first.unwrap(), second.unwrap());
    assert_eq!(beat(&second, "n2").await, Ok(node("n2")));

    // The node stops, and another one binds its port.
    fixture.accepting.abort();
    fixture.tasks.shutdown().await;
    timeout(SOON, async {
        while beat(&first, "n2").await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
    let mut listener = Listener::bind(
        &Tcp::shared(),
        fixture.address.parse().unwrap(),
        identity("server", 1),
        Limits::default(),
    )
    .await
    .unwrap();
    fixture.tasks.spawn(async move { serve(listener.accept().await, Follower.serve()).await });
    let third = peers.leader(&fixture.address).await.unwrap();
    assert_eq!(beat(&third, "n2").await, Ok(node("n2")));

    peers.close().await;
    assert!(beat(&third, "n2").await.is_err());
    let closed = peers.leader(&fixture.address).await.unwrap_err();
    assert!(matches!(closed, ConnectError::Closed { .. }), "{closed:?}");
}

/// Without an idle timeout, running `cluster status` on each of a hundred nodes would leave ten thousand connections open and
/// exhaust the file descriptors.
#[tokio::test]
async fn a_connection_that_nobody_wants_any_more_is_closed() {
    let fixture = start(Limits { connections_max: 1, ..Limits::default() }).await;
    let peers = Peers::new(Tcp::shared(), identity("n2", 1), SOON);
    let client = peers.leader(&fixture.address).await.unwrap();
    assert_eq!(beat(&client, "n2").await, Ok(node("n2")));
    let others = Peers::new(Tcp::shared(), identity("n3", 1), SOON);
    let full = others.leader(&fixture.address).await.unwrap_err();
    assert!(full.to_string().contains("too many connections (maximum 1 "), "{full}");

    tokio::time::pause();
    // A connection that is used occasionally stays open.
    for _ in 0..4 {
        tokio::time::advance(NODE_IDLE_MAX / 2).await;
        drop(peers.leader(&fixture.address).await.unwrap());
    }
    // A connection also stays open while a client holds it.
    tokio::time::sleep(NODE_IDLE_MAX * 2).await;
    tokio::time::resume();
    assert_eq!(beat(&client, "n2").await, Ok(node("n2")));
    drop(client);
    timeout(SOON, async {
        while others.leader(&fixture.address).await.is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
    peers.close().await;
    others.close().await;
}

#[tokio::test]
async fn a_connection_names_both_its_ends() {
    let mut listener = Listener::bind(
        &Tcp::shared(),
        "0.0.0.0:0".parse().unwrap(),
        identity("server", 1),
        Limits::default(),
    )
    .await
    .unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(&frame(&encode(&hello(&Identity::client(), Service::Api)).unwrap())).await.unwrap();
    let incoming = timeout(SOON, listener.accept()).await.unwrap();
    let (local, remote) = (stream.peer_addr().unwrap(), stream.local_addr().unwrap());
    let Origin::Tcp { local: ours, remote: theirs, inode } = incoming.origin else {
        panic!("{:?}", incoming.origin)
    };
    assert_eq!((ours, theirs), (local, remote));
    assert_ne!(inode, 0);
    assert_eq!(incoming.peer.from, Some(remote));
}

/// A network that implements only the two methods of the first release.
#[derive(Debug)]
struct Replaced;

impl Network for Replaced {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async move { Ok(Box::new(ReplacedPort(Tcp.bind(address).await?)) as Box<dyn Acceptor>) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Tcp.connect(address)
    }
}

struct ReplacedPort(Box<dyn Acceptor>);

impl Acceptor for ReplacedPort {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        self.0.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[tokio::test]
async fn a_replaced_network_goes_on_working_and_vouches_for_nobody() {
    let network: SharedNetwork = Arc::new(Replaced);
    let limits = Limits::default();
    let mut listener =
        Listener::bind(&network, "127.0.0.1:0".parse().unwrap(), identity("server", 1), limits)
            .await
            .unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = Identity::client();
    let (incoming, connected) =
        tokio::join!(timeout(SOON, listener.accept()), connect_api(&network, &address, &client, SOON));
    connected.unwrap();
    let incoming = incoming.unwrap();
    assert_eq!(incoming.origin, Origin::Other);
    assert!(incoming.peer.from.is_some());
}

async fn at(path: &Path) -> io::Result<Listener> {
    Listener::bind_unix(path, identity("server", 1), Limits::default()).await
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[tokio::test]
async fn a_unix_socket_knows_who_calls() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("made/taskd.sock");
    let mut listener = at(&path).await.unwrap();
    assert_eq!((mode(path.parent().unwrap()), mode(&path)), (0o755, 0o666), "everybody may connect");
    let network: SharedNetwork = Arc::new(WithSockets(Tcp::shared()));
    let (address, client) = (format!("unix:{}", path.display()), Identity::client());
    let (incoming, connected) =
        tokio::join!(timeout(SOON, listener.accept()), connect_api(&network, &address, &client, SOON));
    assert_eq!(connected.unwrap().peer.node, Some(node("server")));
    let incoming = incoming.unwrap();
    let process = i32::try_from(std::process::id()).unwrap();
    let (user, group) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    assert_eq!(incoming.origin, Origin::Unix { user, group, process: Some(process) });
    assert_eq!(incoming.peer.from, None);

    drop(listener);
    assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0, "nothing is left behind");
    let error = connect_api(&network, &address, &client, SOON).await.unwrap_err();
    assert_eq!(error.to_string(), format!("cannot reach {address}"));
    let error = connect_api(&Tcp::shared(), &address, &client, SOON).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }), "a node reaches no sockets: {error:?}");
}

/// Leaves a stale socket file, as a killed process does.
fn abandon(path: &Path) {
    drop(std::os::unix::net::UnixListener::bind(path).unwrap());
    assert!(path.exists());
}

#[tokio::test]
async fn a_socket_is_taken_over_from_the_dead_only() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("taskd.sock");
    abandon(&path);
    let living = at(&path).await.unwrap();
    let error = at(&path).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.to_string()),
        (io::ErrorKind::AddrInUse, "another process is listening on the socket".into())
    );

    // A listener whose file was replaced does not remove the new file.
    fs::remove_file(&path).unwrap();
    let next = at(&path).await.unwrap();
    drop(living);
    std::os::unix::net::UnixStream::connect(&path).unwrap();
    drop(next);
    assert!(!path.exists());

    fs::write(&path, "somebody's notes").unwrap();
    assert_eq!(at(&path).await.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    assert_eq!(fs::read_to_string(&path).unwrap(), "somebody's notes");
}

#[test]
fn of_several_that_start_at_once_one_has_the_socket() {
    const STARTING: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    for round in 0..100 {
        let path = dir.path().join(format!("{round}.sock"));
        abandon(&path);
        let (start, end) = (Barrier::new(STARTING), Barrier::new(STARTING));
        let begin = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            start.wait();
            let outcome = runtime.block_on(at(&path));
            // No thread drops its listener before all have tried to bind.
            end.wait();
            if outcome.is_ok() {
                std::os::unix::net::UnixStream::connect(&path)
                    .expect("the file is that of the one who has it");
            }
            outcome.map(drop).map_err(|error| error.kind())
        };
        let outcomes = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..STARTING).map(|_| scope.spawn(begin)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
        });
        assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1, "{outcomes:?}");
        assert!(
            outcomes.iter().all(|outcome| matches!(outcome, Ok(()) | Err(io::ErrorKind::AddrInUse))),
            "{outcomes:?}"
        );
    }
}
