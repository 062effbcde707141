//! The lease is renewed only by committed probes, and expires before the server expires the session.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{SOON, TIMEOUT, ephemeral, layout, options, present, session, skeleton};
use clock::{BootClock, Clock, SharedClock};
use coord::log::{DirectWriter, Step, SubmitError};
use coord::{
    ClientRuntime, Lease, LeaseState, LeaseTiming, Link, Op, OpResult, ReadBack, Session, SessionId, Undo,
    Write,
};
use futures::future::BoxFuture;
use harness::{Flow, Proxy, until};

fn timing(link: &Link) -> LeaseTiming {
    assert_eq!(link.session_timeout(), TIMEOUT);
    LeaseTiming::new(TIMEOUT, Duration::from_millis(600), Duration::from_millis(500))
}

/// Creates `/test/leader` and starts a lease on it.
async fn claim(link: &Link, clock: SharedClock) -> Lease {
    claim_with(link, clock, timing(link)).await
}

async fn claim_with(link: &Link, clock: SharedClock, timing: LeaseTiming) -> Lease {
    let sent = clock.now();
    let done = link.write(ephemeral("/test/leader"), SOON).await.expect("nobody else leads");
    assert!(matches!(&done[..], [OpResult::Created { .. }]));
    let authority = vec![Op::Check { path: "/test/leader".into(), version: 0 }];
    let probe = layout().probe(&"n1".parse().expect("a node id"));
    Lease::start(link.clone(), authority, probe, proto::Epoch(1), sent, timing, clock)
}

async fn state(lease: &Lease, what: &str, reached: impl Fn(&LeaseState) -> bool) -> LeaseState {
    let mut states = lease.states();
    let found = tokio::time::timeout(SOON, states.wait_for(reached)).await;
    found
        .unwrap_or_else(|_| panic!("the lease is not {what} but {:?}", lease.states().borrow()))
        .expect("the lease is there")
        .clone()
}

#[tokio::test]
async fn probes_keep_it_held() {
    let coordinator = harness::coordinator().await;
    let session = session(coordinator.hosts()).await;
    let link = session.link();
    let lease = claim(&link, BootClock::shared()).await;
    let flag = lease.flag();
    let term = timing(&link).term();
    let end = BootClock.now() + term * 3;
    until("three terms are over", SOON, async || {
        assert!(flag.holds(), "it holds all the time");
        assert!(flag.remaining() <= term);
        (BootClock.now() > end).then_some(())
    })
    .await;
    assert_eq!(*lease.states().borrow(), LeaseState::Held);
    lease.stop().await;
    assert!(!flag.holds(), "whoever stops proving has no authority");
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn it_lapses_before_the_server_expires_the_session_and_comes_back() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let session = session(proxy.hosts()).await;
    let link = session.link();
    let witness = crate::common::session(coordinator.hosts()).await;
    let lease = claim(&link, BootClock::shared()).await;
    let flag = lease.flag();
    state(&lease, "held", |state| *state == LeaseState::Held).await;
    // Responses are stalled, so the lease is not renewed although the server commits every probe.
    proxy.set(|faults| faults.to_client = Flow::Stall);
    state(&lease, "lapsed", |state| *state == LeaseState::Lapsed).await;
    assert!(!flag.holds());
    assert!(
        witness.link().exists("/test/leader").await.unwrap().is_some(),
        "the server still has the session"
    );
    proxy.heal();
    proxy.cut();
    state(&lease, "held again", |state| *state == LeaseState::Held).await;
    assert!(flag.holds());
    // With all traffic dropped, the lease expires first, and then the server expires the session.
    proxy.blackhole();
    let blackout = BootClock.now();
    let bound = timing(&link).term() + Duration::from_millis(500);
    until("the lease has ended", SOON, async || {
        // The time is read before the flag, so a delay of this thread cannot fail the test.
        let silence = BootClock.now().since(blackout);
        let holds = flag.holds();
        assert!(!holds || silence <= bound, "the lease still holds after {silence:?}");
        (!holds).then_some(())
    })
    .await;
    assert!(witness.link().exists("/test/leader").await.unwrap().is_some(), "the lease outlived the session");
    crate::common::absent(&witness.link(), "/test/leader").await;
    state(&lease, "lost", |state| matches!(state, LeaseState::Lost { .. })).await;
    assert!(!flag.holds());
    let _ = session.close(Duration::from_millis(100)).await;
    witness.close(SOON).await.unwrap();
}

#[tokio::test]
async fn a_reconnection_renews_it_without_waiting_for_the_next_period() {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let session = session(proxy.hosts()).await;
    let link = session.link();
    // Only the first probe is due during this test.
    let timing = LeaseTiming { period: SOON * 60, ..timing(&link) };
    let lease = claim_with(&link, BootClock::shared(), timing).await;
    state(&lease, "lapsed", |state| *state == LeaseState::Lapsed).await;
    proxy.cut();
    state(&lease, "held again", |state| *state == LeaseState::Held).await;
    lease.stop().await;
    session.close(SOON).await.unwrap();
}

#[tokio::test]
async fn it_is_lost_when_the_authority_is_gone() {
    let coordinator = harness::coordinator().await;
    let session = session(coordinator.hosts()).await;
    let link = session.link();
    let witness = crate::common::session(coordinator.hosts()).await;
    let lease = claim(&link, BootClock::shared()).await;
    let flag = lease.flag();
    assert!(flag.holds());
    let delete = Write {
        ops: vec![Op::Delete { path: "/test/leader".into(), version: None }],
        read_back: ReadBack::Gone { path: "/test/leader".into() },
        undo: Undo::Keep,
    };
    let deleted = BootClock.now();
    witness.link().write(delete, SOON).await.unwrap();
    let lost = state(&lease, "lost", |state| matches!(state, LeaseState::Lost { .. })).await;
    assert!(BootClock.now().since(deleted) < timing(&link).term(), "noticed by a probe, not by a lapse");
    assert_eq!(lost, LeaseState::Lost { reason: "/test/leader is no longer owned by this node".into() });
    assert!(!flag.holds());
    session.close(SOON).await.unwrap();
    witness.close(SOON).await.unwrap();
}

/// A clock that a test can make jump, as it does when a machine was suspended.
#[derive(Debug, Default)]
struct Jumping(std::sync::atomic::AtomicU64);

impl Clock for Jumping {
    fn now(&self) -> clock::Instant {
        BootClock.now() + Duration::from_nanos(self.0.load(std::sync::atomic::Ordering::SeqCst))
    }

    fn wall(&self) -> clock::WallMs {
        BootClock.wall()
    }
}

#[tokio::test]
async fn a_gap_in_the_clock_and_giving_up() {
    let coordinator = harness::coordinator().await;
    let session = session(coordinator.hosts()).await;
    let link = session.link();
    let clock = Arc::new(Jumping::default());
    let lease = claim(&link, clock.clone()).await;
    let flag = lease.flag();
    until("a probe has committed", SOON, async || {
        link.exists(&layout().probe(&"n1".parse().unwrap())).await.unwrap().filter(|stat| stat.version > 1)
    })
    .await;
    assert!(flag.holds());
    // The jump is shorter than the remaining lease, but still invalidates all earlier probes.
    clock.0.fetch_add(1_000_000_000, std::sync::atomic::Ordering::SeqCst);
    assert!(!flag.holds(), "a gap drops authority first");
    until("it is proved anew", SOON, async || flag.holds().then_some(())).await;
    flag.drop_now();
    assert!(!flag.holds());
    state(&lease, "lost", |state| matches!(state, LeaseState::Lost { .. })).await;
    present(&link, "/test/leader").await;
    assert!(!flag.holds(), "given up is given up");
    lease.stop().await;
    session.close(SOON).await.unwrap();
}

/// Marks the server as the embedded keeper.
#[derive(Debug)]
struct Embedded;

impl DirectWriter for Embedded {
    fn commit(&self, _: SessionId, _: Vec<Step>, _: bool) -> BoxFuture<'_, Result<(), SubmitError>> {
        panic!("a direct write would not extend the session")
    }
}

#[tokio::test]
async fn probes_of_the_embedded_keeper_rarely_write_and_still_detect_a_loss() {
    let coordinator = harness::coordinator().await;
    let (runtime, clock) = (ClientRuntime::start().unwrap(), Arc::new(Jumping::default()));
    runtime.set_direct_writer(Arc::new(Embedded));
    let session = Session::connect(&options(coordinator.hosts()), runtime, clock.clone()).await.unwrap();
    let link = session.link();
    skeleton(&link).await;
    let lease = claim(&link, clock.clone()).await;
    let probe = layout().probe(&"n1".parse().unwrap());
    let writes = async || link.exists(&probe).await.unwrap().map_or(0, |stat| stat.version);
    let renewed_for_a_term = async || {
        let end = clock.now() + timing(&link).term();
        until("the lease is renewed", SOON, async || {
            (clock.now() > end && lease.flag().holds()).then_some(())
        })
        .await;
    };
    renewed_for_a_term().await;
    let before = writes().await;
    renewed_for_a_term().await;
    assert_eq!(writes().await, before);

    clock.0.fetch_add(10_000_000_000, std::sync::atomic::Ordering::SeqCst);
    until("a probe is written", SOON / 2, async || (writes().await > before).then_some(())).await;

    let path = "/test/leader".to_owned();
    let ops = vec![Op::Delete { path: path.clone(), version: None }];
    link.write(Write { ops, read_back: ReadBack::Gone { path }, undo: Undo::Keep }, SOON).await.unwrap();
    let deleted = clock.now();
    state(&lease, "lost", |state| matches!(state, LeaseState::Lost { .. })).await;
    assert!(clock.now().since(deleted) < SOON / 2, "detected before the next periodic write");
    session.close(SOON).await.unwrap();
}
