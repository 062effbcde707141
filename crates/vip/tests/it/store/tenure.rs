//! Takes and releases, including concurrent and cancelled ones, and those whose responses are lost.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use clock::{BootClock, Clock};
use coord::{GroupLease, LeaseState, LeaseTiming, Op};
use harness::{Flow, Proxy, until};
use uuid::Uuid;
use vip::store::{GRACE_MAX, Release, TakeError, TakeRejection, TakeRequest, Taken, Term};

use super::world::{Party, SOON, assignment, layout, node, web};

const GRACE: Duration = Duration::from_millis(2_000);

async fn take(party: &Party, id: u128, assignment: i32, grace: Duration) -> Result<Taken, TakeError> {
    let (service, holder) = (web(), party.holder(id));
    let request =
        TakeRequest { service: &service, holder: &holder, assignment, member: &party.member, grace };
    party.store.take(request).await
}

/// Two nodes, and a service that is assigned in version 0.
async fn pair(hosts: &str, other: &str) -> (Party, Party) {
    let (n1, n2) = (Party::start(hosts, "n1").await, Party::start(other, "n2").await);
    let term = n2.elect().await;
    assert_eq!(n2.store.assign(&term, &assignment(&["n1", "n2"])).await, Ok(0));
    (n1, n2)
}

#[tokio::test]
async fn only_after_a_release_is_there_no_wait() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = pair(&hosts, &hosts).await;
    let before = BootClock.now();
    let first = take(&n1, 1, 0, GRACE).await.unwrap();
    assert_eq!((first.wait, first.grace, first.term_version), (Duration::ZERO, GRACE, 1));
    assert!(before <= first.sent && first.sent <= BootClock.now());
    let held = Term::Held { node: node("n1"), take: Uuid::from_u128(1), grace: GRACE };
    assert_eq!(n2.store.term(&web()).await.unwrap(), Some(held));
    assert_eq!(take(&n2, 2, 0, GRACE).await, Err(TakeError::Refused(TakeRejection::Held)));
    assert_eq!(n1.store.own_holders().await.unwrap().into_iter().collect::<Vec<_>>(), [web()]);
    assert!(n2.store.own_holders().await.unwrap().is_empty());

    assert_eq!(n1.store.release(&first, Uuid::from_u128(11)).await, Ok(Release::Done));
    assert_eq!(n1.store.release(&first, Uuid::from_u128(12)).await, Ok(Release::NotOurs), "once is enough");
    let second = take(&n2, 2, 0, Duration::from_millis(500)).await.unwrap();
    assert_eq!((second.wait, second.grace), (Duration::ZERO, Duration::from_millis(500)));
    // An earlier take cannot release a service that another node now holds.
    assert_eq!(n1.store.release(&first, Uuid::from_u128(13)).await, Ok(Release::NotOurs));
    assert_eq!(n1.store.withdraw(&first).await, Ok(Release::NotOurs));
    assert_eq!(n1.store.disown(&web()).await, Ok(Release::NotOurs));
    assert!(n2.exists(&layout().vip_holder(&web())).await);

    // The holder fails. The next one waits for the recorded grace, records the larger grace, and passes it on if it withdraws
    // early.
    n2.end().await;
    n1.absent(&layout().vip_holder(&web())).await;
    let third = take(&n1, 3, 0, Duration::from_millis(300)).await.unwrap();
    assert_eq!((third.wait, third.grace), (Duration::from_millis(500), Duration::from_millis(500)));
    assert_eq!(n1.store.withdraw(&third).await, Ok(Release::Done));
    let fourth = take(&n1, 4, 0, GRACE).await.unwrap();
    assert_eq!((fourth.wait, fourth.grace), (Duration::from_millis(500), GRACE));
    // An orphaned holder can be removed too, and the next holder waits.
    assert_eq!(n1.store.disown(&web()).await, Ok(Release::Done));
    assert_eq!(take(&n1, 5, 0, GRACE).await.unwrap().wait, GRACE);
    // That also works if the term was deleted meanwhile.
    n1.write(Op::Delete { path: layout().vip_term(&web()), version: None }).await;
    assert_eq!(n1.store.disown(&web()).await, Ok(Release::Done));
    assert!(!n1.exists(&layout().vip_holder(&web())).await);
    n1.end().await;
}

#[tokio::test]
async fn a_take_is_refused_for_what_has_changed() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = (Party::start(hosts.clone(), "n1").await, Party::start(hosts, "n2").await);
    assert_eq!(take(&n1, 1, 0, GRACE).await, Err(TakeError::Refused(TakeRejection::NoTerm)));
    let term = n2.elect().await;
    n2.store.assign(&term, &assignment(&["n1"])).await.unwrap();
    assert_eq!(take(&n1, 1, 1, GRACE).await, Err(TakeError::Refused(TakeRejection::Reassigned)));
    let gone = Party { member: format!("{}/gone", layout().members()), ..n1 };
    assert_eq!(take(&gone, 1, 0, GRACE).await, Err(TakeError::Refused(TakeRejection::NotMember)));
    assert!(!n2.exists(&layout().vip_holder(&web())).await);
    gone.end().await;
    n2.end().await;
}

/// The previous holder may have its addresses for up to the maximum grace. After the next release, the wait is normal again.
#[tokio::test]
async fn a_term_that_somebody_edits_is_waited_out_and_written_again() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = pair(&hosts, &hosts).await;
    let lost = take(&n1, 1, 0, GRACE).await.unwrap();
    n2.set(layout().vip_term(&web()), b"{\"state\":\"lost\"}").await;
    assert_eq!(n1.store.term(&web()).await.unwrap(), Some(Term::Unknown));
    // The holder's lease is lost, and it cannot mark the term as free, but it can disown the service.
    assert_eq!(n1.store.release(&lost, Uuid::from_u128(11)).await, Ok(Release::NotOurs));
    assert_eq!(take(&n2, 2, 0, GRACE).await, Err(TakeError::Refused(TakeRejection::Held)));
    assert_eq!(n1.store.disown(&web()).await, Ok(Release::Done));

    let second = take(&n2, 2, 0, GRACE).await.unwrap();
    assert_eq!((second.wait, second.grace), (GRACE_MAX, GRACE_MAX));
    let held = Term::Held { node: node("n2"), take: Uuid::from_u128(2), grace: GRACE_MAX };
    assert_eq!(n1.store.term(&web()).await.unwrap(), Some(held));
    // The holder withdraws before its wait is over, so the next one waits equally long.
    assert_eq!(n2.store.withdraw(&second).await, Ok(Release::Done));
    let third = take(&n1, 3, 0, GRACE).await.unwrap();
    assert_eq!(third.wait, GRACE_MAX);
    assert_eq!(n1.store.release(&third, Uuid::from_u128(12)).await, Ok(Release::Done));
    let fourth = take(&n2, 4, 0, GRACE).await.unwrap();
    assert_eq!((fourth.wait, fourth.grace), (Duration::ZERO, GRACE));
    n1.end().await;
    n2.end().await;
}

/// Of two concurrent takes, exactly one succeeds, and the other is rejected.
#[tokio::test]
async fn of_two_who_take_at_once_one_does() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = pair(&hosts, &hosts).await;
    for round in 0..10 {
        let (a, b) = tokio::join!(take(&n1, 2 * round, 0, GRACE), take(&n2, 2 * round + 1, 0, GRACE));
        let (store, taken) = match (a, b) {
            (Ok(taken), Err(TakeError::Refused(TakeRejection::Held | TakeRejection::Overtaken))) => {
                (&n1.store, taken)
            }
            (Err(TakeError::Refused(TakeRejection::Held | TakeRejection::Overtaken)), Ok(taken)) => {
                (&n2.store, taken)
            }
            other => panic!("round {round}: {other:?}"),
        };
        assert_eq!(taken.wait, Duration::ZERO);
        assert_eq!(store.release(&taken, Uuid::from_u128(100 + round)).await, Ok(Release::Done));
    }
    n1.end().await;
    n2.end().await;
}

#[tokio::test]
async fn a_lease_on_a_take_ends_when_another_takes() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = pair(&hosts, &hosts).await;
    let (link, ms) = (n1.store.link().clone(), Duration::from_millis);
    let timing = LeaseTiming::new(link.session_timeout(), ms(600), ms(500));
    let group = GroupLease::start(link, layout().probe(&n1.node), timing, BootClock::shared());
    let taken = take(&n1, 1, 0, GRACE).await.unwrap();
    let mut hold = group.hold(taken.authority(&layout()), taken.sent);
    let proved = group.commits().wait_for(|sent| *sent > taken.sent).await.map(|sent| *sent).unwrap();
    assert!(hold.flag.holds() && hold.flag.proved_until() >= proved + timing.term());

    n2.write(coord::Op::Delete { path: layout().vip_holder(&web()), version: None }).await;
    take(&n2, 2, 0, GRACE).await.unwrap();
    let lost = hold.states.wait_for(|state| matches!(state, LeaseState::Lost { .. }));
    tokio::time::timeout(SOON, lost).await.expect("a probe finds out").unwrap();
    assert!(!hold.flag.holds());
    group.stop().await;
    n1.end().await;
    n2.end().await;
}

#[tokio::test]
async fn a_take_that_nobody_waits_for_leaves_no_holder() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let (n1, n2) = pair(&hosts, &hosts).await;
    let path = layout().vip_holder(&web());
    {
        let mut unread = pin!(take(&n1, 1, 0, GRACE));
        let woken = Woken::default();
        until("it is taken", SOON, async || {
            // Only a wakeup from before the check is followed by a poll, so the write's response is never read.
            let was_woken = woken.0.swap(false, Ordering::SeqCst);
            if n2.exists(&path).await {
                return Some(());
            }
            if was_woken {
                assert!(woken.poll(unread.as_mut()).is_pending());
            }
            None
        })
        .await;
    }
    n2.absent(&path).await;
    // The undo does not affect the next take in the same session.
    let taken = take(&n1, 2, 0, GRACE).await.unwrap();
    assert_eq!(taken.wait, GRACE, "nobody knows what became of the first");
    n1.store.link().sync("/").await.unwrap();
    assert!(n2.exists(&path).await);
    n1.end().await;
    n2.end().await;
}

#[tokio::test]
async fn a_take_and_a_release_whose_answers_are_lost_are_found_out() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let proxy = Proxy::start(hosts.clone()).await;
    let (n1, n2) = pair(&proxy.hosts(), &hosts).await;
    let path = layout().vip_holder(&web());
    let deaf = || proxy.set(|faults| faults.to_client = Flow::Drop);
    let hear = || {
        proxy.heal();
        proxy.cut();
    };
    let (taken, ()) = tokio::join!(until_it_writes(1, take(&n1, 1, 0, GRACE), deaf), async {
        n2.present(&path).await;
        hear();
    });
    let taken = taken.unwrap();
    assert_eq!((taken.term_version, taken.wait), (1, Duration::ZERO));

    deaf();
    let (released, ()) = tokio::join!(n1.store.release(&taken, Uuid::from_u128(11)), async {
        n2.absent(&path).await;
        hear();
    });
    assert_eq!(released, Ok(Release::Done));
    let free = Term::Free { node: Some(node("n1")), release: Some(Uuid::from_u128(11)) };
    assert_eq!(n2.store.term(&web()).await.unwrap(), Some(free));

    // The response is lost, and another node takes the service before the read-back. That node remains the holder.
    let taken = take(&n1, 2, 0, GRACE).await.unwrap();
    deaf();
    let (released, other) = tokio::join!(n1.store.release(&taken, Uuid::from_u128(12)), async {
        n2.absent(&path).await;
        let other = take(&n2, 3, 0, GRACE).await;
        hear();
        other
    });
    assert_eq!((released, other.unwrap().wait), (Ok(Release::NotOurs), Duration::ZERO));
    assert!(n2.exists(&path).await);
    n1.end().await;
    n2.end().await;
}

/// A waker that records whether a manually polled future needs to be polled again.
#[derive(Clone)]
struct Woken(Arc<AtomicBool>);

impl Default for Woken {
    fn default() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Woken {
    fn poll<F: Future>(&self, future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        let waker = Waker::from(Arc::new(self.clone()));
        future.poll(&mut Context::from_waker(&waker))
    }
}

/// Runs `work`, which reads `reads` times and then writes. Calls `before` between the reads and the write.
async fn until_it_writes<F: Future>(reads: usize, work: F, before: impl FnOnce()) -> F::Output {
    let mut work = Box::pin(work);
    let woken = Woken::default();
    let wakes = async || {
        until("it is answered", SOON, async || woken.0.swap(false, Ordering::SeqCst).then_some(())).await;
    };
    for _ in 0..reads {
        wakes().await;
        assert!(woken.poll(work.as_mut()).is_pending(), "it reads");
    }
    wakes().await;
    before();
    work.await
}

#[tokio::test]
async fn terms_and_assignments_fence_across_the_overflow_of_their_versions() {
    for first in [i32::MAX - 1, -4, -3] {
        let mut server = harness::Coordinator::from(harness::keeper().await);
        let (n1, n2) = pair(&server.hosts(), &server.hosts()).await;
        let paths = [layout().vip_term(&web()), layout().vip_assignment(&web())];
        server
            .set_counters(&paths.each_ref().map(|path| (path.as_str(), harness::Counter::Version(first))))
            .await;
        until("both nodes have reconnected", SOON, async || {
            n1.store.link().sync("/").await.and(n2.store.link().sync("/").await).ok()
        })
        .await;
        let (term, mut stale) = (n2.elect().await, first);
        for (id, order) in (1..=4).zip([["n1", "n2"], ["n2", "n1"]].iter().cycle()) {
            let version = n2.store.assign(&term, &assignment(order)).await.unwrap();
            assert!(take(&n1, id, stale, GRACE).await.is_err(), "assignment {stale} is outdated");
            let taken = take(&n1, id, version, GRACE).await.unwrap();
            assert_ne!(taken.term_version, -1, "the lease would accept any term");
            assert_eq!(n1.store.release(&taken, Uuid::from_u128(id)).await, Ok(Release::Done));
            stale = version;
        }
        n1.end().await;
        n2.end().await;
    }
}
