//! Tests of the client side against fake servers. The tests that need a real server are in the crate `listener`.

use std::fs;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use futures::StreamExt as _;
use proto::ClusterId;
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::codec::{decode, encode};
use super::handshake::{HandshakeError, introduce};
use super::own_node::own_node;
use super::*;

mod slow_peers;

const SOON: Duration = Duration::from_secs(5);

fn identity(name: &str, cluster: u128) -> Identity {
    let identity = Identity::node(name.parse().unwrap());
    identity.set_cluster(ClusterId::from_u128(cluster)).unwrap();
    identity
}

/// Reads the hello on `stream`, and accepts it.
async fn accept_handshake(stream: Box<dyn Duplex>) -> Wire {
    let mut wire = wire::from_stream(stream);
    let hello = timeout(SOON, wire::framed(&mut wire).next()).await.unwrap().unwrap().unwrap();
    let welcome = Welcome::Accepted {
        magic: MAGIC.to_owned(),
        protocol: PROTOCOL,
        version: VERSION.to_owned(),
        node: "server".parse().unwrap(),
        cluster: decode::<Hello>(&hello).unwrap().cluster,
    };
    wire::send(&mut wire, &welcome).await.unwrap();
    wire
}

/// A loopback port that completes handshakes and serves no requests.
pub(crate) struct FakeListener(Box<dyn Acceptor>);

impl FakeListener {
    pub(crate) async fn bind() -> Self {
        Self(Tcp.bind("127.0.0.1:0".parse().unwrap()).await.unwrap())
    }

    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }

    pub(crate) async fn accept(&mut self) -> Wire {
        accept_handshake(self.0.accept().await.unwrap().0).await
    }
}

#[tokio::test]
async fn what_is_not_taskd_is_named() {
    let mut acceptor = Tcp.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = acceptor.local_addr().unwrap().to_string();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let (mut stream, _) = acceptor.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        // The second connection gets no response.
        let silent = acceptor.accept().await;
        std::future::pending::<()>().await;
        drop(silent);
    });
    let (tcp, client) = (Tcp::shared(), Identity::client());
    let error = connect_api(&tcp, &address, &client, SOON).await.unwrap_err();
    assert!(matches!(error, ConnectError::Stranger { .. }), "{error:?}");
    let error = connect_api(&tcp, &address, &client, Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.to_string(), format!("connection to {address} timed out after 50ms"));
    tasks.shutdown().await;
    let error = connect_api(&tcp, &address, &client, SOON).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error:?}");
}

#[tokio::test]
async fn a_refusal_is_read_even_if_the_node_has_not_waited_for_the_hello() {
    let introduced = async |answer: &[u8]| {
        let (client, mut node) = tokio::net::UnixStream::pair().unwrap();
        node.write_all(answer).await.unwrap();
        drop(node);
        introduce(&mut wire::from_stream(Box::new(client)), &Identity::client(), Service::Api).await
    };
    let refusal =
        encode(&Welcome::Refused { magic: MAGIC.to_owned(), reason: "it is full".to_owned() }).unwrap();
    let length = u32::try_from(refusal.len()).unwrap().to_be_bytes();
    let refused = introduced(&[&length[..], &refusal].concat()).await;
    assert!(matches!(&refused, Err(HandshakeError::Rejected(why)) if why == "it is full"), "{refused:?}");
    let closed = introduced(b"").await;
    assert!(matches!(closed, Err(HandshakeError::Closed)), "{closed:?}");
    let stranger = introduced(b"SSH-2.0-OpenSSH_9.2\r\n").await;
    let Err(HandshakeError::NotTaskd(cause)) = &stranger else { panic!("{stranger:?}") };
    assert_eq!(cause.to_string(), "the peer did not respond with the taskd protocol");
}

#[tokio::test]
async fn a_client_waits_its_turn_at_a_busy_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("busy.sock");
    let socket = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).unwrap();
    socket.bind(&socket2::SockAddr::unix(&path).unwrap()).unwrap();
    socket.listen(0).unwrap();
    let _first = unix::connect(&path).await.unwrap();
    let mut next = Box::pin(unix::connect(&path));
    assert!(timeout(Duration::from_millis(50), &mut next).await.is_err(), "one may wait, no more");
    socket.accept().unwrap();
    timeout(SOON, next).await.unwrap().unwrap();
}

#[tokio::test]
async fn without_an_address_a_client_finds_the_node_of_its_machine() {
    const PORT: &str = "127.0.0.1:10601";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("taskd.sock");
    assert_eq!(own_node(&path).await, PORT, "there is no socket");
    drop(UnixListener::bind(&path).unwrap());
    assert_eq!(own_node(&path).await, PORT, "nobody answers");
    fs::remove_file(&path).unwrap();
    let listener = UnixListener::bind(&path).unwrap();
    if nix::unistd::geteuid().as_raw() == super::OVERFLOW_USER {
        assert_eq!(own_node(&path).await, PORT, "unmapped users share this ID");
        return harness::skip("the user `nobody` cannot own a trusted socket");
    }
    assert_eq!(own_node(&path).await, format!("unix:{}", path.display()));
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(dir.path(), Some(1), None).unwrap();
        assert_eq!(own_node(&path).await, PORT, "another user could put a socket there");
    } else {
        harness::skip("the case with another user requires root");
    }
    drop(listener);
}

#[test]
fn a_process_has_one_cluster() {
    let identity = identity("n1", 1);
    assert_eq!(identity.set_cluster(ClusterId::from_u128(1)), Ok(()));
    assert!(identity.clone().set_cluster(ClusterId::from_u128(2)).is_err());
}

#[tokio::test]
async fn calls_end_by_their_deadline_when_the_node_stops_reading() {
    let mut listener = FakeListener::bind().await;
    let client = crate::Client::new(listener.address().parse().unwrap());
    let stalled = async {
        let mut connections = Vec::new();
        loop {
            connections.push(listener.accept().await);
        }
    };
    // Together more than the sockets' buffers hold, so that some requests are never written.
    let spec = proto::task::TaskSpec::new("noop", vec![0; proto::PAYLOAD_BYTES_MAX]);
    let calls = (0..(32 << 20) / proto::PAYLOAD_BYTES_MAX)
        .map(|_| client.submit_spec(spec.clone(), Duration::from_secs(1)));
    tokio::select! {
        () = stalled => {}
        results = timeout(SOON, futures::future::join_all(calls)) => {
            let results = results.expect("a call waited for the TCP timeout instead of its deadline");
            assert!(results.iter().all(|result| !matches!(result, Ok(proto::api::Submitted::Accepted { .. }))));
        }
    }
}
