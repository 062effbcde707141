//! The pool's behavior toward peers that are slow, silent or failing. Time is paused, and the connections are in memory.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use super::super::wire::SLOW_PEER_MAX;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Records the server's end of each connection.
#[derive(Debug, Default)]
struct Server {
    accepted: Mutex<Vec<Option<DuplexStream>>>,
    closes_connections: bool,
}

impl Network for Server {
    fn bind(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        unreachable!("the pool only connects")
    }

    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let (near, far) = tokio::io::duplex(64 * 1024);
        self.accepted.lock().unwrap().push(Some(far).filter(|_| !self.closes_connections));
        Box::pin(async { Ok(Box::new(near) as Box<dyn Duplex>) })
    }
}

impl Server {
    fn connections(&self) -> usize {
        self.accepted.lock().unwrap().len()
    }

    /// Completes the handshake of the latest connection.
    async fn welcome(&self) -> Wire {
        let stream = self.accepted.lock().unwrap().last_mut().unwrap().take().unwrap();
        accept_handshake(Box::new(stream)).await
    }
}

fn pool(server: Server) -> (Arc<Server>, Peers) {
    let server = Arc::new(server);
    (server.clone(), Peers::new(server, identity("n2", 1), TIMEOUT))
}

/// Sends a request that times out, as the callers of the pool do.
async fn time_out(peers: &Peers) {
    if let Ok(client) = peers.leader("n1").await {
        timeout(TIMEOUT, client.prepare(tarpc::context::current())).await.unwrap_err();
    }
    evict_if_silent(peers, Service::Leader, "n1");
}

#[tokio::test(start_paused = true)]
async fn a_handshake_outlives_the_timeouts_of_its_callers() {
    let (server, peers) = pool(Server::default());
    for _ in 0..5 {
        assert!(matches!(peers.leader("n1").await, Err(ConnectError::Deadline { .. })));
    }
    let _wire = server.welcome().await;
    peers.leader("n1").await.unwrap();
    assert_eq!(server.connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn late_responses_keep_the_connection_and_lasting_silence_replaces_it() {
    let (server, peers) = pool(Server::default());
    time_out(&peers).await;
    let mut wire = server.welcome().await;
    for request_id in 0..10 {
        for _ in 0..5 {
            time_out(&peers).await;
        }
        let message = Ok(proto::leader::LeaderRpcResponse::Prepare(Ok(())));
        wire::send(&mut wire, &tarpc::Response { request_id, message }).await.unwrap();
        sleep(TIMEOUT).await;
    }
    assert_eq!(server.connections(), 1);

    for _ in 0..=SLOW_PEER_MAX.as_secs() {
        time_out(&peers).await;
    }
    assert_eq!(server.connections(), 2);
}

#[tokio::test(start_paused = true)]
async fn callers_that_retry_immediately_cause_a_bounded_number_of_connections() {
    let (server, peers) = pool(Server { closes_connections: true, ..Server::default() });
    let caller = async || {
        loop {
            assert!(matches!(peers.leader("n1").await, Err(ConnectError::Unreachable { .. })));
        }
    };
    let callers = futures::future::join_all((0..20).map(|_| caller()));
    timeout(Duration::from_secs(10), callers).await.unwrap_err();
    assert!((20..=48).contains(&server.connections()), "{}", server.connections());
}
