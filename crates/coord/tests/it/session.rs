//! Session deadlines, termination and identity.

use std::time::{Duration, Instant};

use crate::common::{
    SOON, TIMEOUT, absent, assert_no_thread, ephemeral, layout, options, present, reached, session,
};
use clock::BootClock;
use coord::{CallError, CallFailure, ClientRuntime, ConnectError, Ended, LinkState, Session, WriteError};
use harness::{Flow, Proxy, Stopwatch, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn a_long_session_leaves_a_silent_server_after_two_seconds() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let options = coord::Options { session_timeout: Duration::from_secs(10), ..options(proxy.hosts()) };
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&options, runtime, BootClock::shared()).await.unwrap();
    let link = session.link();
    link.sync("/").await.unwrap();
    proxy.blackhole();
    let silent = Stopwatch::start();
    reached(&link, "disconnected", |state| state.connection().is_none()).await;
    // The client's default would be 4 s.
    silent.assert_within("leaving the server", Duration::from_millis(3_500));
    proxy.replace(|_| ());
    reached(&link, "connected again", |state| state.connection().is_some()).await;
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn every_call_ends_by_its_deadline() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&options(proxy.hosts()), runtime, BootClock::shared()).await.unwrap();
    let link = session.link();
    proxy.set(|faults| (faults.to_server, faults.to_client) = (Flow::Stall, Flow::Stall));
    let started = Stopwatch::start();
    let members = layout().members();
    let late = |error: CallError| assert!(matches!(error.failure, CallFailure::Deadline(_)), "{error}");
    let (sync, get, children, exists, own, ensure, create) = tokio::join!(
        link.sync("/"),
        link.get(&members),
        link.children(&members),
        link.exists(&members),
        link.own_ephemerals("/"),
        link.ensure("/other"),
        link.create_or_get("/another", b""),
    );
    late(sync.unwrap_err());
    late(get.unwrap_err());
    late(children.unwrap_err());
    late(exists.unwrap_err());
    late(own.unwrap_err());
    late(ensure.unwrap_err());
    late(create.unwrap_err());
    let write = link.write(ephemeral("/late"), Duration::from_millis(100)).await;
    assert_eq!(write, Err(WriteError::Unknown));
    started.assert_within("failing the calls", Duration::from_millis(2_500));
    assert!(session.close(Duration::from_millis(100)).await.is_err(), "nobody can confirm the close");
    started.assert_within("failing the calls and the close", Duration::from_millis(3_500));
}

#[tokio::test]
async fn close_takes_the_ephemerals_along() {
    let coordinator = harness::coordinator().await;
    let witness = session(coordinator.hosts()).await;
    let runtime = ClientRuntime::start().unwrap();
    let session =
        Session::connect(&options(coordinator.hosts()), runtime.clone(), BootClock::shared()).await.unwrap();
    let link = session.link();
    link.write(ephemeral("/test/mine"), SOON).await.unwrap();
    assert_eq!(link.own_ephemerals("/test").await.unwrap(), ["/test/mine"]);
    assert_eq!(
        witness.link().exists("/test/mine").await.unwrap().unwrap().ephemeral_owner,
        Some(link.session_id())
    );
    let mut follower = link.follow_node("/test/mine");
    follower.next().await.unwrap();
    session.close(SOON).await.unwrap();
    witness.link().sync("/test").await.unwrap();
    assert_eq!(witness.link().exists("/test/mine").await.unwrap(), None);
    assert_eq!(*link.state().borrow(), LinkState::Ended(Ended::Closed));
    assert_eq!(link.get("/test").await.unwrap_err().failure, CallFailure::Ended(Ended::Closed));
    assert_eq!(link.write(ephemeral("/test/again"), SOON).await, Err(WriteError::Ended(Ended::Closed)));
    assert_eq!(follower.next().await, Err(Ended::Closed));
    assert!(runtime.shutdown(SOON).await, "the client's thread has ended");
    witness.close(SOON).await.unwrap();
}

#[tokio::test]
async fn abandoned_sessions_and_dropped_ones_go_on() {
    let coordinator = harness::coordinator().await;
    let witness = session(coordinator.hosts()).await;
    let abandoned = session(coordinator.hosts()).await;
    abandoned.link().write(ephemeral("/test/abandoned"), SOON).await.unwrap();
    let dropped = session(coordinator.hosts()).await;
    let dropped_link = dropped.link();
    dropped_link.write(ephemeral("/test/dropped"), SOON).await.unwrap();
    abandoned.abandon();
    drop(dropped);
    assert_eq!(dropped_link.sync("/").await.unwrap_err().failure, CallFailure::Ended(Ended::Closed));
    // Longer than the server keeps a session that does not ping.
    let end = Instant::now() + TIMEOUT + Duration::from_secs(1);
    until("the time is up", SOON, async || {
        for path in ["/test/abandoned", "/test/dropped"] {
            assert!(witness.link().exists(path).await.unwrap().is_some(), "{path} has gone with its owner");
        }
        (Instant::now() > end).then_some(())
    })
    .await;
    witness.close(SOON).await.unwrap();
}

#[tokio::test]
async fn nobody_there() {
    let proxy = Proxy::start("127.0.0.1:1").await;
    let runtime = ClientRuntime::start().unwrap();
    // The proxy accepts connections and closes them, as a private keeper does.
    let rows = [
        (proxy.hosts(), "run taskd as root or as the keeper's user"),
        ("127.0.0.1:1".to_owned(), "check that a quorum"),
    ];
    for (hosts, remedy) in rows {
        let started = Stopwatch::start();
        let error =
            Session::connect(&options(hosts), runtime.clone(), BootClock::shared()).await.unwrap_err();
        assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
        assert!(error.to_string().contains(remedy), "{error}");
        started.assert_within("the failed connect", TIMEOUT + Duration::from_secs(1));
    }
    assert_no_thread(&runtime).await;
}

#[tokio::test]
async fn a_session_that_comes_too_late_is_closed() {
    let coordinator = harness::own_coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    proxy.set(|faults| faults.to_client = Flow::Stall);
    let runtime = ClientRuntime::start().unwrap();
    let options = coord::Options { session_timeout: SOON, ..options(proxy.hosts()) };
    let connect = Session::connect(&options, runtime.clone(), BootClock::shared());
    // The caller times out after the server has opened the session, but before the client receives the response.
    assert!(tokio::time::timeout(Duration::from_millis(300), connect).await.is_err());
    let sessions = async || {
        let answer = coordinator.ask("mntr").await?;
        answer.lines().find_map(|line| line.strip_prefix("zk_global_sessions\t")?.trim().parse::<u32>().ok())
    };
    until("the session is there", SOON, async || (sessions().await? == 1).then_some(())).await;
    proxy.heal();
    // Less than the session timeout, so the session must have been closed and cannot have expired.
    until("the session is closed", SOON / 2, async || (sessions().await? == 0).then_some(())).await;
    assert!(runtime.shutdown(SOON).await, "the client's thread has ended");
}

#[tokio::test]
async fn another_session_on_reconnect_is_noticed() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let session = session(proxy.hosts()).await;
    let link = session.link();
    proxy.cut();
    let again = reached(&link, "connected again", |state| state.connection() == Some(2)).await;
    assert!(matches!(again, LinkState::Connected { .. }), "the same session is accepted");
    proxy.set(|faults| faults.forget_session = true);
    proxy.cut();
    let ended = reached(&link, "ended", |state| state.ended().is_some()).await;
    assert_eq!(ended, LinkState::Ended(Ended::SessionChanged));
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn a_lost_server_ends_the_session_on_our_own_timer() {
    let mut coordinator = harness::own_coordinator().await;
    let runtime = ClientRuntime::start().unwrap();
    let session =
        Session::connect(&options(coordinator.hosts()), runtime.clone(), BootClock::shared()).await.unwrap();
    let link = session.link();
    let mut follower = link.follow_children("/");
    follower.next().await.unwrap();
    let stopwatch = Stopwatch::start();
    coordinator.kill().await;
    let disconnected =
        reached(&link, "disconnected", |state| matches!(state, LinkState::Disconnected { .. })).await;
    let LinkState::Disconnected { since } = disconnected else { unreachable!() };
    let ended = reached(&link, "ended", |state| state.ended().is_some()).await;
    assert_eq!(ended, LinkState::Ended(Ended::Expired));
    let silence = clock::Clock::now(&BootClock).since(since);
    assert!(silence <= TIMEOUT + Duration::from_secs(1) + stopwatch.lost(), "given up after {silence:?}");
    assert_eq!(follower.next().await, Err(Ended::Expired));
    assert_no_thread(&runtime).await;
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn a_restarted_server_keeps_the_session() {
    let mut coordinator = harness::own_coordinator().await;
    let patient = coord::Options { session_timeout: SOON, ..options(coordinator.hosts()) };
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&patient, runtime, BootClock::shared()).await.unwrap();
    let link = session.link();
    layout().ensure(&link).await.unwrap();
    link.write(ephemeral("/test/mine"), SOON).await.unwrap();
    coordinator.stop().await;
    coordinator.start_again().await;
    reached(&link, "connected again", |state| state.connection().is_some_and(|connection| connection > 1))
        .await;
    present(&link, "/test/mine").await;
    session.close(SOON).await.unwrap();
    let witness = crate::common::session(coordinator.hosts()).await;
    absent(&witness.link(), "/test/mine").await;
    witness.close(SOON).await.unwrap();
}

#[tokio::test]
async fn what_is_created_with_credentials_is_ours_alone() {
    let coordinator = harness::coordinator().await;
    let runtime = ClientRuntime::start().unwrap();
    let auth = Some(("digest".to_owned(), b"taskd:secret".to_vec()));
    let ours = coord::Options { auth, ..options(coordinator.hosts()) };
    let ours = Session::connect(&ours, runtime.clone(), BootClock::shared()).await.unwrap();
    layout().ensure(&ours.link()).await.unwrap();
    ours.link().write(ephemeral("/test/mine"), SOON).await.unwrap();
    let cluster = ours.link().create_or_get(&layout().cluster(), b"first").await.unwrap();
    assert_eq!((ours.link().create_or_get(&layout().cluster(), b"second").await.unwrap()), cluster);
    let theirs = Session::connect(&options(coordinator.hosts()), runtime, BootClock::shared()).await.unwrap();
    for path in [layout().cluster(), layout().epoch(), "/test/mine".to_owned()] {
        assert_eq!(theirs.link().get(&path).await.unwrap_err().failure, CallFailure::NoAuth, "{path}");
    }
    ours.close(SOON).await.unwrap();
    theirs.close(SOON).await.unwrap();
}

#[tokio::test]
async fn a_timeout_that_leaves_no_lease_is_refused() {
    let coordinator = harness::coordinator().await;
    let runtime = ClientRuntime::start().unwrap();
    // The harness's servers grant at most 10 s.
    let greedy = coord::Options {
        session_timeout: Duration::from_secs(30),
        margin: Duration::from_secs(12),
        ..options(coordinator.hosts())
    };
    let error = Session::connect(&greedy, runtime.clone(), BootClock::shared()).await.unwrap_err();
    assert!(matches!(error, ConnectError::TimeoutTooShort { .. }), "{error}");
    assert!(runtime.shutdown(SOON).await, "the session is closed");
}

#[tokio::test]
async fn a_server_that_cannot_open_a_session_now_is_asked_again() {
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = options(server.local_addr().unwrap().to_string());
    let mut refusing = tokio::task::JoinSet::new();
    refusing.spawn(async move {
        while let Ok((mut stream, _)) = server.accept().await {
            let mut request = [0; 256];
            let _ = stream.read(&mut request).await;
            // A `ConnectResponse` without a session: protocol 0, timeout 0, ID 0, an all-zero password, not read-only.
            let mut answer = vec![0, 0, 0, 37];
            answer.extend([0; 16]);
            answer.extend([0, 0, 0, 16]);
            answer.extend([0; 17]);
            let _ = stream.write_all(&answer).await;
        }
    });
    let refused = Session::connect(&options, ClientRuntime::start().unwrap(), BootClock::shared()).await;
    let error = refused.map(|_| ()).unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }) && error.is_transient(), "{error:?}");
}

#[tokio::test]
async fn a_read_is_repeated_after_its_connection_has_timed_out() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let patient =
        coord::Options { session_timeout: TIMEOUT * 2, call_deadline: SOON, ..options(proxy.hosts()) };
    let session =
        Session::connect(&patient, ClientRuntime::start().unwrap(), BootClock::shared()).await.unwrap();
    let link = session.link();
    proxy.stall();
    let (read, ()) = tokio::join!(link.sync("/"), async {
        reached(&link, "the client gives the connection up", |state| state.connection() != Some(1)).await;
        proxy.replace(|_| ());
    });
    read.unwrap();
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn a_session_that_is_left_to_expire_keeps_its_ephemerals_for_its_timeout() {
    let coordinator = harness::coordinator().await;
    let (leaving, observer) = (session(coordinator.hosts()).await, session(coordinator.hosts()).await);
    let (link, path) = (leaving.link(), format!("{}/expiring", layout().root()));
    let before = Instant::now();
    link.write(ephemeral(&path), SOON).await.unwrap();
    leaving.expire();
    assert_eq!(link.state().borrow().ended(), Some(Ended::Closed));
    until("the session expires", SOON, async || {
        observer.link().exists(&path).await.ok()?.is_none().then_some(())
    })
    .await;
    assert!(before.elapsed() >= TIMEOUT, "it was closed");
    observer.close(SOON).await.unwrap();
}
