//! The 32-bit counters of the coordination service across their overflow.

use std::time::Duration;

use bytes::Bytes;
use clock::BootClock;
use coord::log::{Change, LogOptions, TaskLog, reading};
use coord::{
    ClientRuntime, Lease, LeaseTiming, Link, Mode, Op, OpResult, Options, ReadBack, Rejection, Session, Undo,
    Write, WriteError, next_version,
};
use harness::Counter::{Creations, Version};
use harness::{Coordinator, Ensemble, Zoo, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::{SOON, TIMEOUT, create, elect, layout, options, skeleton};

/// Znodes that start shortly before the version changes its sign, and shortly before it reaches the wildcard.
const REGISTERS: [(&str, i32); 2] = [("/register-sign", i32::MAX - 1), ("/register-wildcard", -3)];
const PROBES: [(&str, i32); 2] = [("/probe-sign", i32::MAX), ("/probe-wildcard", -2)];

/// Opens a session that outlasts an election in the ensemble.
async fn connect(hosts: String) -> Session {
    let options = Options { session_timeout: SOON, call_deadline: SOON / 2, ..options(hosts) };
    let session =
        Session::connect(&options, ClientRuntime::start().unwrap(), BootClock::shared()).await.unwrap();
    skeleton(&session.link()).await;
    session
}

async fn write(link: &Link, op: Op) -> Result<Vec<OpResult>, WriteError> {
    let read_back = ReadBack::Data { path: op.path().to_owned(), data: Vec::new() };
    link.write(Write { ops: vec![op], read_back, undo: Undo::Keep }, SOON).await
}

async fn open(link: &Link) -> (TaskLog, usize) {
    let (log, live) =
        TaskLog::open(link.clone(), layout(), elect(link).await, LogOptions::default()).await.unwrap();
    (log, live.len())
}

async fn commit(log: &TaskLog, key: u128) {
    let change = Change { key, revision: 1, body: Some(Bytes::from_static(b"task")), urgent: false };
    timeout(SOON * 3, log.handle().append(vec![change]).unwrap()).await.unwrap().unwrap();
}

async fn overflow_znode_counters(mut server: Coordinator) {
    let versions = || REGISTERS.into_iter().chain(PROBES);
    let session = connect(server.hosts()).await;
    for path in versions().map(|(path, _)| path).chain(["/xid"]) {
        session.link().ensure(path).await.unwrap();
    }
    session.close(SOON).await.unwrap();
    let dirs = [layout().log_dir(), layout().candidates()];
    let mut counters: Vec<_> = versions().map(|(path, version)| (path, Version(version))).collect();
    counters.extend(dirs.iter().map(|dir| (dir.as_str(), Creations(i32::MAX - 3))));
    server.set_counters(&counters).await;

    let session = connect(server.hosts()).await;
    let link = session.link();
    the_position_of_the_log_grows(&link).await;
    new_children_are_reported(&link).await;
    stale_writes_are_rejected(&link).await;
    leases_are_renewed(&link).await;
    session.close(SOON).await.unwrap();

    server.kill().await;
    server.start_again().await;
    let session = connect(server.hosts()).await;
    let (log, records) = open(&session.link()).await;
    assert_eq!(records, 20);
    log.stop(SOON).await.unwrap();
    session.close(SOON).await.unwrap();
    request_numbers_restart(&server.hosts()).await;
}

async fn the_position_of_the_log_grows(link: &Link) {
    let ((log, _), layout) = (open(link).await, layout());
    let mut before = reading::written(link, &layout, None).await.unwrap();
    assert_eq!(before.tail, None);
    for key in 0..20 {
        commit(&log, key).await;
        let now = reading::written(link, &layout, before.tail).await.unwrap();
        assert!((now.created, now.tail) > (before.created, before.tail), "{now:?} after {before:?}");
        before = now;
    }
    log.stop(SOON).await.unwrap();
    let tail = reading::read(link, &layout).await.unwrap().segments.last().unwrap().sequence;
    for hint in 0..tail + 3 {
        let written = reading::written(link, &layout, Some(hint)).await.unwrap();
        assert_eq!((written.created, written.tail), (i32::MAX as u64, Some(tail)), "from {hint}");
    }
}

async fn new_children_are_reported(link: &Link) {
    let dir = layout().candidates();
    let mut children = link.follow_children(&dir);
    for count in 1..=6 {
        write(link, create(&format!("{dir}/{count}"), Mode::Ephemeral)).await.unwrap();
        assert_eq!(
            timeout(SOON, children.next()).await.expect("the child is reported").unwrap().len(),
            count
        );
    }
}

async fn stale_writes_are_rejected(link: &Link) {
    for (path, mut version) in REGISTERS {
        for _ in 0..4 {
            let set = Op::Set { path: path.to_owned(), data: Vec::new(), version: Some(version) };
            version = next_version(version);
            assert_eq!(write(link, set.clone()).await.unwrap(), [OpResult::Set { version }]);
            let stale = write(link, set).await;
            assert!(
                matches!(stale, Err(WriteError::Rejected { reason: Rejection::BadVersion, .. })),
                "{stale:?}"
            );
        }
    }
}

async fn leases_are_renewed(link: &Link) {
    for (path, first) in PROBES {
        let (clock, authority) =
            (BootClock::shared(), vec![Op::Check { path: layout().members(), version: 0 }]);
        let timing = LeaseTiming::new(TIMEOUT, Duration::from_millis(600), Duration::from_millis(500));
        let (sent, epoch) = (clock.now(), proto::Epoch(1));
        let lease =
            Lease::start(link.clone(), authority, path.to_owned(), epoch, sent, timing, clock.clone());
        until("the lease is renewed after the overflow", SOON, async || {
            let probes = link.exists(path).await.unwrap()?.version.wrapping_sub(first);
            (probes > 3 && clock.now() > sent + timing.term() && lease.flag().holds()).then_some(())
        })
        .await;
        lease.stop().await;
    }
}

/// Sends the xids that `zookeeper-client` uses around its overflow. Its counter is private, so this test uses the wire protocol
/// directly.
async fn request_numbers_restart(server: &str) {
    const SET_DATA: i32 = 5;
    let mut stream = TcpStream::connect(server).await.unwrap();
    let mut exchange = async |words: &[i32]| {
        let frame = std::iter::once(words.len() as i32 * 4).chain(words.iter().copied());
        stream.write_all(&frame.flat_map(i32::to_be_bytes).collect::<Vec<_>>()).await.unwrap();
        let mut response = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut response).await.unwrap();
        response
    };
    // The protocol version, the last zxid, the timeout, the session and an empty password.
    timeout(SOON, exchange(&[0, 0, 0, 10_000, 0, 0, 0])).await.unwrap();
    for xid in [i32::MAX - 1, i32::MAX, 1, 2] {
        let response =
            timeout(SOON, exchange(&[xid, SET_DATA, 4, i32::from_be_bytes(*b"/xid"), 0, -1])).await.unwrap();
        assert_eq!(
            [&response[..4], &response[12..16]],
            [xid, 0].map(i32::to_be_bytes),
            "the xid and the error code"
        );
    }
}

#[tokio::test]
async fn counters_overflow_on_the_keeper() {
    overflow_znode_counters(harness::keeper().await.into()).await;
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn counters_overflow_on_zookeeper() {
    let Some(server) = harness::zookeeper_or_skip().await else { return };
    overflow_znode_counters(server.into()).await;
}

#[tokio::test]
#[ignore = "long: starts a ZooKeeper ensemble"]
async fn the_log_continues_when_an_ensemble_exhausts_the_zxids_of_an_epoch() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    // Every leader of the ensemble starts 200 transactions before the overflow.
    let zoo = Zoo { properties: &["zookeeper.testingonly.initialZxid=4294967095"], ..Zoo::default() };
    let ensemble = Ensemble::start_with(zoo, 3).await;
    let session = connect(ensemble.hosts()).await;
    let link = session.link();
    let (log, _) = open(&link).await;
    for key in 0..250 {
        commit(&log, key).await;
    }
    log.stop(SOON).await.unwrap();
    let stat = link.exists(&layout().log_dir()).await.unwrap().unwrap();
    assert!(stat.pzxid >> 32 > stat.czxid >> 32, "the ensemble has a new epoch: {stat:?}");
    let (log, records) = open(&link).await;
    assert_eq!(records, 250);
    log.stop(SOON).await.unwrap();
    session.close(SOON).await.unwrap();
}
