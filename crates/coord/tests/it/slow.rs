//! A server that responds after the call deadline receives no more requests than a fast one.

use std::time::Duration;

use clock::BootClock;
use coord::log::LogFollower;
use coord::{ClientRuntime, FollowerGroup, Options, Session};
use harness::{Flow, Proxy};

use crate::common::{SOON, layout, options, session};

const CALL_DEADLINE: Duration = Duration::from_millis(20);

/// Runs `read` while the server's responses are delayed by many call deadlines. Returns the bytes that were sent to the server.
async fn sent_while_slow(read: impl AsyncFnOnce(&coord::Link)) -> u64 {
    let coordinator = harness::coordinator().await;
    session(coordinator.hosts()).await.close(SOON).await.unwrap();
    let proxy = Proxy::start(coordinator.hosts()).await;
    let options = Options {
        call_deadline: CALL_DEADLINE,
        session_timeout: Duration::from_secs(10),
        ..options(proxy.hosts())
    };
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&options, runtime, BootClock::shared()).await.unwrap();
    proxy.set(|faults| faults.to_client = Flow::Stall);
    let before = proxy.traffic().to_server;
    let delay = async {
        tokio::time::sleep(CALL_DEADLINE * 25).await;
        let sent = proxy.traffic().to_server - before;
        proxy.heal();
        sent
    };
    let link = session.link();
    let (sent, finished) = tokio::join!(delay, tokio::time::timeout(SOON, read(&link)));
    finished.expect("the read finishes");
    assert_eq!(proxy.traffic().accepted, 1, "the connection is kept");
    session.close(SOON).await.unwrap();
    sent
}

#[tokio::test]
async fn a_watch_does_not_repeat_a_pending_request() {
    let sent = sent_while_slow(async |link| {
        assert_eq!(link.follow_node("/test/missing").next().await, Ok(None));
    });
    // One `sync` has 29 bytes without a chroot, and a ping has 12.
    let sent = sent.await;
    assert!(sent < 150, "{sent} bytes");
}

#[tokio::test]
async fn a_late_response_does_not_abort_reading_the_task_log() {
    let sent = sent_while_slow(async |link| {
        let (_, live) = LogFollower::read(link, &layout()).await.unwrap();
        assert_eq!(live, []);
    });
    let sent = sent.await;
    assert!(sent < 150, "{sent} bytes");
}

#[tokio::test]
async fn a_group_of_followers_has_few_requests_in_progress() {
    let sent = sent_while_slow(async |link| {
        let group = FollowerGroup::new(link);
        let mut followers: Vec<_> = (0..100).map(|n| group.follow_node(format!("/test/{n:07}"))).collect();
        let states = futures::future::join_all(followers.iter_mut().map(|follower| follower.next())).await;
        assert_eq!(states, vec![Ok(None); 100]);
    });
    // Eight requests have about 450 bytes with a chroot. One `sync` for each follower would have at least 2,900.
    let sent = sent.await;
    assert!(sent < 800, "{sent} bytes");
}
