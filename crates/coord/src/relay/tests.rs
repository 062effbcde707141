use std::sync::Arc;

use lifecycle::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::readiness::{Observation, Readiness};
use super::*;

const SOON: Duration = Duration::from_secs(20);
/// A head start with which only the first server in rank is ever tried.
const FOREVER: Duration = Duration::from_secs(3600);
const BRIEF: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Serving,
    Hung,
    NoQuorum,
    RejectsSessions,
    StallsSessions,
    RejectsQueries,
    /// Like a proxy to a dead server.
    RejectsQueriesAndStalls,
    DeadBehindTunnel,
}

#[derive(Debug)]
struct State {
    mode: Mode,
    queries: usize,
    requests: usize,
}

/// A relay to scripted servers, of which the first is local. Each accepts a session by sending its index,
/// and closes the connection at the next byte.
struct Lab {
    servers: Vec<Arc<Mutex<State>>>,
    address: String,
    _tasks: JoinSet<Infallible>,
}

async fn respond(mut stream: TcpStream, index: u8, state: Arc<Mutex<State>>) -> io::Result<()> {
    let is_query = stream.read_u32().await?.to_be_bytes() == *b"srvr";
    state.lock().queries += usize::from(is_query);
    state.lock().requests += usize::from(!is_query);
    let mode = state.lock().mode;
    match (mode, is_query) {
        (Mode::Hung, _) | (Mode::StallsSessions | Mode::RejectsQueriesAndStalls, false) => pending().await,
        (Mode::RejectsQueries | Mode::RejectsQueriesAndStalls, true) => Ok(()),
        (Mode::NoQuorum | Mode::RejectsSessions, false) => Ok(()),
        (Mode::DeadBehindTunnel, _) => Ok(()),
        (Mode::NoQuorum, true) => {
            stream.write_all(b"This ZooKeeper instance is not currently serving requests\n").await
        }
        (_, true) => stream.write_all(b"Mode: follower\n").await,
        (_, false) => {
            stream.write_u8(index).await?;
            stream.read_u8().await.map(drop)
        }
    }
}

impl Lab {
    async fn start(modes: &[Mode], head_start: Duration) -> Self {
        Self::start_with(modes, head_start, |_| {}).await
    }

    async fn start_with(modes: &[Mode], head_start: Duration, adjust: fn(&mut Relay)) -> Self {
        let mut tasks = JoinSet::new();
        let mut servers = Vec::new();
        let mut candidates = Vec::new();
        for (index, &mode) in (0..).zip(modes) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address: Server = listener.local_addr().unwrap().to_string().parse().unwrap();
            let name = if mode == Mode::DeadBehindTunnel { "zk".parse().unwrap() } else { address.clone() };
            candidates.push(Candidate::new(name, &address, index == 0, &Observations::default()));
            let state = Arc::new(Mutex::new(State { mode, queries: 0, requests: 0 }));
            servers.push(Arc::clone(&state));
            tasks.spawn(async move {
                let mut connections = JoinSet::new();
                loop {
                    connections.spawn(respond(listener.accept().await.unwrap().0, index, Arc::clone(&state)));
                }
            });
        }
        let mut relay = Relay::open(Selector::new(candidates, head_start)).await.unwrap();
        adjust(&mut relay);
        let address = relay.address.to_string();
        tasks.spawn(relay.run());
        Self { servers, address, _tasks: tasks }
    }

    /// Sends an empty connect request.
    async fn request(&self) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_u32(0).await.unwrap();
        stream
    }

    async fn until(&self, server: usize, condition: fn(&State) -> bool) {
        let check = async || condition(&self.servers[server].lock()).then_some(());
        harness::until("the server was contacted", SOON, check).await;
    }
}

/// Returns the index of the server that accepted the session, or `None` if the connection is closed.
async fn response(stream: &mut TcpStream) -> Option<u8> {
    timeout(SOON, stream.read_u8()).await.expect("the relay responds").ok()
}

#[tokio::test]
async fn local_server_is_preferred_after_it_closes_a_connection() {
    let lab = Lab::start(&[Mode::Serving; 3], FOREVER).await;
    for _ in 0..20 {
        let mut stream = lab.request().await;
        assert_eq!(response(&mut stream).await, Some(0));
        stream.write_u8(0).await.unwrap();
        assert_eq!(response(&mut stream).await, None);
    }
    assert!(lab.servers[0].lock().queries < 20, "results are reused");
}

#[tokio::test]
async fn server_that_the_client_left_is_tried_last() {
    let lab = Lab::start(&[Mode::Serving; 3], FOREVER).await;
    for _ in 0..10 {
        assert_eq!(response(&mut lab.request().await).await, Some(0));
        assert!(matches!(response(&mut lab.request().await).await, Some(1 | 2)));
    }
}

#[tokio::test]
async fn failed_servers_do_not_block_a_working_one() {
    for mode in [Mode::Hung, Mode::NoQuorum, Mode::RejectsSessions, Mode::RejectsQueriesAndStalls] {
        let lab = Lab::start(&[mode, Mode::Hung, Mode::Serving], BRIEF).await;
        assert_eq!(response(&mut lab.request().await).await, Some(2), "{mode:?}");
    }
}

#[tokio::test]
async fn one_connection_waits_for_the_end_of_an_election() {
    let lab = Lab::start(&[Mode::NoQuorum, Mode::Hung, Mode::DeadBehindTunnel], BRIEF).await;
    let mut stream = lab.request().await;
    lab.until(2, |state| state.queries >= 3).await;
    assert!(lab.servers.iter().all(|server| server.lock().requests == 0));
    lab.servers[0].lock().mode = Mode::Serving;
    assert_eq!(response(&mut stream).await, Some(0));
}

#[tokio::test]
async fn only_one_server_has_the_request() {
    let lab = Lab::start(&[Mode::StallsSessions, Mode::NoQuorum], BRIEF).await;
    let mut stream = lab.request().await;
    lab.until(0, |state| state.requests == 1).await;
    lab.servers[1].lock().mode = Mode::Serving;
    assert!(timeout(Duration::from_millis(500), stream.read_u8()).await.is_err());
}

#[tokio::test]
async fn server_that_stalls_a_request_is_tried_last() {
    let lab = Lab::start(&[Mode::StallsSessions, Mode::Serving], FOREVER).await;
    let _stalled = lab.request().await;
    lab.until(0, |state| state.requests == 1).await;
    assert_eq!(response(&mut lab.request().await).await, Some(1));
}

#[tokio::test]
async fn server_without_srvr_is_usable() {
    let lab = Lab::start(&[Mode::Hung, Mode::RejectsQueries], BRIEF).await;
    assert_eq!(response(&mut lab.request().await).await, Some(1));
}

#[tokio::test]
async fn other_users_are_rejected() {
    let lab = Lab::start_with(&[Mode::Serving], BRIEF, |relay| relay.user += 1).await;
    assert_eq!(response(&mut lab.request().await).await, None);
}

#[test]
fn queries_slow_down_only_in_a_long_outage() {
    let start = Instant::now();
    let mut latest = Observation::new(Readiness::Unavailable, None, start);
    for (elapsed_s, interval_ms) in [(2, 100..=250), (30, 1000..=1000)] {
        let mut now = latest.expires;
        while now < start + Duration::from_secs(elapsed_s) {
            now = latest.expires;
            latest = Observation::new(Readiness::Unavailable, Some(latest), now);
        }
        assert!(interval_ms.contains(&(latest.expires - now).as_millis()), "{latest:?}");
    }
    let next_outage = start + Duration::from_secs(60);
    let first = Observation::new(Readiness::Unavailable, Some(latest), next_outage);
    assert_eq!(first.expires - next_outage, Duration::from_millis(100));
}
