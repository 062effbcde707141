//! Tests that need a slow or failing disk.

#[path = "../../tests/common/mod.rs"]
mod common;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use clock::BootClock;
use common::{Client, ask, create, data, exists, get, soon, until};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::log::BeforeSync;
use super::{Failure, Options, Server, StopError};
use crate::wire::{Code, ConnectRequest, MultiOp, MultiResult, Reply};

type Hook = Box<dyn FnMut() -> io::Result<()> + Send>;

fn options(dir: &Path) -> Options {
    let mut options = Options::new(dir, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    options.stop_timeout = common::PATIENCE;
    options
}

async fn start(change: impl FnOnce(&mut Options), before_sync: Hook) -> (TempDir, Server) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut options = options(dir.path());
    change(&mut options);
    let hook = BeforeSync(Some(before_sync));
    let server = Server::start_with(options, BootClock::shared(), [1; 32], hook).await;
    (dir, server.expect("the server starts"))
}

/// Returns a hook that blocks each sync until it receives a permit. Dropping the sender unblocks all syncs.
fn gate() -> (mpsc::Sender<()>, Hook) {
    let (permits, gate) = mpsc::channel();
    let hook = move || {
        // An error means that the sender was dropped.
        let _ = gate.recv();
        Ok(())
    };
    (permits, Box::new(hook))
}

/// Returns the number of requests that wait for the disk.
async fn outstanding(address: SocketAddr) -> usize {
    let srvr = ask(address, b"srvr").await;
    let outstanding = srvr.lines().find_map(|line| line.strip_prefix("Outstanding: "));
    outstanding.and_then(|text| text.parse().ok()).expect("a number")
}

/// Waits until the server has read `at_least` requests that wait for the disk.
async fn until_outstanding(address: SocketAddr, at_least: usize) {
    until("the server has read the requests", async || outstanding(address).await >= at_least).await;
}

const NOTHING_COMES: Duration = Duration::from_millis(100);

#[tokio::test]
async fn no_result_is_sent_before_its_sync() {
    let (permits, hook) = gate();
    let (_dir, server) = start(|_| {}, hook).await;
    // Opening a session also requires a sync.
    permits.send(()).expect("the log thread waits");
    let mut writer = Client::connect(server.address()).await;
    permits.send(()).expect("the log thread waits");
    let mut reader = Client::connect(server.address()).await;

    writer.send_all(&[create("/a", b"1"), get("/a")]).await;
    assert!(!writer.hears_within(NOTHING_COMES).await, "neither the write nor the read behind it");
    reader.send(&get("/a")).await;
    assert!(!reader.hears_within(NOTHING_COMES).await, "nor anybody else's read of it");
    until_outstanding(server.address(), 3).await;

    // These writes queue behind the group that is being synced, and share the next sync.
    writer.send_all(&[create("/b", b"2"), create("/c", b"3")]).await;
    permits.send(()).expect("the log thread waits");
    for (client, replies) in [(&mut writer, 2), (&mut reader, 1)] {
        for _ in 0..replies {
            assert_eq!(client.receive().await.expect("a reply").0.err, 0);
        }
    }
    assert!(!writer.hears_within(NOTHING_COMES).await, "the second group waits for its own sync");
    permits.send(()).expect("the log thread waits");
    for _ in 0..2 {
        assert_eq!(writer.receive().await.expect("a reply").0.err, 0);
    }
    // With no pending writes, reads do not wait for the disk.
    assert_eq!(data(&mut reader, "/c").await.as_deref(), Some(b"3".as_slice()));
    drop(permits);
    server.stop().await.expect("it stops in order");
}

#[tokio::test]
async fn limits_keep_requests_back_only_while_the_disk_is_slow() {
    let cases: [fn(&mut Options); 3] = [
        |options| options.requests_outstanding_max = 10,
        |options| options.group_txns_max = 10,
        |options| (options.requests_outstanding_max, options.group_txns_max) = (10, 5),
    ];
    for change in cases {
        let (permits, hook) = gate();
        let (_dir, server) = start(change, hook).await;
        permits.send(()).expect("the log thread waits");
        let mut client = Client::connect(server.address()).await;
        let requests: Vec<_> = (0..200).map(|index| create(&format!("/{index}"), b"")).collect();
        let last = client.send_all(&requests).await;
        until_outstanding(server.address(), 1).await;
        assert!(!client.hears_within(NOTHING_COMES).await);
        let outstanding = outstanding(server.address()).await;
        assert!(outstanding <= 20, "{outstanding}");
        drop(permits);
        for xid in 1..=last {
            let (header, _) = client.receive().await.expect("a reply");
            assert_eq!((header.xid, header.err), (xid, 0));
        }
        server.stop().await.expect("it stops in order");
    }
}

#[tokio::test]
async fn no_session_expires_because_a_slow_disk_stops_reading() {
    let cases: [fn(&mut Options); 2] =
        [|options| options.requests_outstanding_max = 2, |options| options.group_txns_max = 2];
    for change in cases {
        let (permits, hook) = gate();
        let (_dir, server) =
            start(|options| (options.core.tick = Duration::from_millis(50), change(options)).1, hook).await;
        permits.send(()).expect("the log thread waits");
        let request = ConnectRequest { timeout_ms: 100, ..Default::default() };
        let mut client = Client::try_connect(server.address(), &request).await.expect("a session");
        let last = client.send_all(&["/1", "/2", "/3", "/4"].map(|path| create(path, b""))).await;
        // Wait for several session timeouts.
        assert!(!client.hears_within(Duration::from_millis(700)).await);
        drop(permits);
        for xid in 1..=last {
            let (header, _) = client.receive().await.expect("a reply");
            assert_eq!((header.xid, header.err), (xid, 0));
        }
        server.stop().await.expect("it stops in order");
    }
}

#[tokio::test]
async fn a_failed_disk_ends_the_server() {
    let mut syncs = 0;
    let hook = move || {
        syncs += 1;
        if syncs > 3 { Err(io::Error::other("the disk is gone")) } else { Ok(()) }
    };
    let (dir, server) = start(|_| {}, Box::new(hook)).await;
    let mut client = Client::connect(server.address()).await;
    client.call(&create("/safe", b"")).await.expect("created");
    client.call(&create("/safe/too", b"")).await.expect("created");
    client.send(&create("/lost", b"")).await;
    assert_eq!(client.receive().await, None, "it is not acknowledged");
    let failure = soon("the failure is told", server.failed()).await;
    assert!(
        matches!(&failure, Failure::Disk(error) if error.to_string() == "the disk is gone"),
        "{failure:?}"
    );
    assert!(matches!(server.failed().await, Failure::Disk(_)), "and told again");
    assert!(TcpStream::connect(server.address()).await.is_err(), "nobody listens any more");
    assert!(matches!(server.stop().await, Err(StopError::Ended(Failure::Disk(_)))));

    let server = Server::start(options(dir.path()), BootClock::shared(), [1; 32]).await;
    let server = server.expect("the directory is free and whole");
    let mut client = Client::resume(server.address(), &client.session).await.expect("the session lives");
    client.call(&exists("/safe/too")).await.expect("what was acknowledged is there");
    server.stop().await.expect("it stops in order");
}

#[tokio::test]
async fn a_panic_is_a_failure_of_the_server() {
    let (_dir, server) = start(|_| {}, Box::new(|| panic!("a bug"))).await;
    let mut stream = soon("connect", TcpStream::connect(server.address())).await.expect("it listens");
    let request = crate::wire::connect_request_frame(&crate::wire::ConnectRequest::default());
    tokio::io::AsyncWriteExt::write_all(&mut stream, &request).await.expect("written");
    let failure = soon("the failure is told", server.failed()).await;
    assert!(matches!(failure, Failure::Panicked(_)), "{failure:?}");
    server.abort().await;
}

#[tokio::test]
async fn a_hanging_disk_does_not_delay_the_end() {
    for abort in [false, true] {
        let (permits, hook) = gate();
        let (_dir, server) = start(|options| options.stop_timeout = Duration::from_millis(300), hook).await;
        permits.send(()).expect("the log thread waits");
        let mut client = Client::connect(server.address()).await;
        client.send(&create("/never", b"")).await;
        until_outstanding(server.address(), 1).await;
        if abort {
            soon("it is aborted", server.abort()).await;
        } else {
            let stopped = soon("it is stopped", server.stop()).await;
            assert!(matches!(stopped, Err(StopError::TooSlow)), "{stopped:?}");
        }
        assert_eq!(client.receive().await, None, "it is not acknowledged");
    }
}

#[tokio::test]
async fn a_stop_answers_what_it_has_read() {
    let (permits, hook) = gate();
    let (_dir, server) = start(|_| {}, hook).await;
    permits.send(()).expect("the log thread waits");
    let mut client = Client::connect(server.address()).await;
    client.send_all(&[create("/one", b""), create("/two", b"")]).await;
    until_outstanding(server.address(), 2).await;
    let ((), stopped) = tokio::join!(
        async {
            // Unblock the disk only after the stop has begun.
            tokio::time::sleep(Duration::from_millis(20)).await;
            drop(permits);
        },
        server.stop()
    );
    stopped.expect("it stops in order");
    for xid in [1, 2] {
        let (header, _) = client.receive().await.expect("a reply");
        assert_eq!((header.xid, header.err), (xid, 0));
    }
    assert_eq!(client.receive().await, None, "and then it closes");
}

fn set_version(version: i32) -> Vec<MultiOp> {
    vec![MultiOp::SetData { path: "/a".to_owned(), data: Some(version.to_string().into()), version }]
}

#[tokio::test]
async fn local_writes_wait_for_their_sync_and_keep_their_order_beyond_the_limit() {
    let (permits, hook) = gate();
    let (_dir, server) = start(|options| options.group_txns_max = 5, hook).await;
    (0..2).for_each(|_| permits.send(()).expect("the log thread waits"));
    let mut client = Client::connect(server.address()).await;
    client.call(&create("/a", b"")).await.expect("it is created");
    let (writer, session) = (server.local_writer(), client.session.session_id);
    let mut writes: Vec<_> =
        (0..200).map(|version| Box::pin(writer.multi(session, set_version(version)))).collect();
    for write in &mut writes {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(write.as_mut().poll(&mut context).is_pending());
    }
    assert!(tokio::time::timeout(NOTHING_COMES, &mut writes[0]).await.is_err());
    drop(permits);
    for write in writes {
        let reply = soon("the reply", write).await;
        assert!(
            matches!(&reply, Ok(Reply::Multi(it)) if matches!(it[..], [MultiResult::SetData(_)])),
            "{reply:?}"
        );
    }
    assert_eq!(data(&mut client, "/a").await.as_deref(), Some(b"199".as_slice()));

    assert_eq!(writer.multi(session + 1, set_version(200)).await, Err(Code::ConnectionLoss));
    server.stop().await.expect("it stops in order");
    assert_eq!(writer.multi(session, set_version(200)).await, Err(Code::ConnectionLoss));
}

#[tokio::test]
async fn a_local_write_fails_with_its_sync() {
    let mut syncs = 0;
    let hook = move || {
        syncs += 1;
        if syncs > 2 { Err(io::Error::other("the disk has failed")) } else { Ok(()) }
    };
    let (_dir, server) = start(|_| {}, Box::new(hook)).await;
    let mut client = Client::connect(server.address()).await;
    client.call(&create("/a", b"")).await.expect("it is created");
    let writer = server.local_writer();
    let reply = soon("the reply", writer.multi(client.session.session_id, set_version(0))).await;
    assert_eq!(reply, Err(Code::ConnectionLoss));
}
