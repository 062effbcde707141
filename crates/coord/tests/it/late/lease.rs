//! Black-box tests of the lease: it is valid only for a process that could have committed a probe.

use std::time::Duration;

use clock::{BootClock, Clock, Instant};
use coord::{Fence, Lease, LeaseFlag, LeaseTiming, Link, Mode, Op, ReadBack, Session, Undo, Write};
use failpoints::{Bug, Failpoints};
use harness::{Ensemble, Proxy};
use proto::Epoch;

use super::{LIMIT, PATIENCE, faults, session, within};
use crate::common::{TIMEOUT, create, layout};

fn timing(link: &Link) -> LeaseTiming {
    assert_eq!(link.session_timeout(), TIMEOUT);
    LeaseTiming::new(TIMEOUT, Duration::from_millis(600), Duration::from_millis(500))
}

fn claim(data: &str, expect: i32) -> Write {
    let layout = layout();
    let data = data.as_bytes().to_vec();
    Write {
        ops: vec![
            create(&layout.leader(), Mode::Ephemeral),
            Op::Set { path: layout.epoch(), data, version: Some(expect) },
        ],
        read_back: ReadBack::OwnEphemeral { path: layout.leader() },
        undo: Undo::DeleteOwn,
    }
}

/// Claims leadership in epoch 1 and starts its lease.
async fn lead(session: &Session) -> Lease {
    let (link, layout) = (session.link(), layout());
    let sent = BootClock.now();
    link.write(claim("ours", 0), PATIENCE).await.unwrap();
    let fence = Fence { epoch_path: layout.epoch(), version: 1 };
    let authority = vec![Op::Check { path: layout.leader(), version: 0 }, fence.check()];
    let probe = layout.probe(&"n1".parse().unwrap());
    let timing = timing(&link);
    Lease::start(link, authority, probe, Epoch(1), sent, timing, BootClock::shared())
}

/// Returns the send times of the committed probes in the history.
fn probes(failpoints: &Failpoints) -> Vec<Instant> {
    let sent = |fact: &String| {
        let fields = fact.split_once(" probe ")?.1;
        fields.split(' ').find_map(|field| field.strip_prefix("sent="))?.parse().ok()
    };
    failpoints.history().iter().filter_map(sent).map(Instant::from_nanos).collect()
}

/// Waits until a probe has been committed, so that the lease no longer depends on the initial claim.
async fn proved(failpoints: &Failpoints) {
    harness::until("a probe is committed", PATIENCE, async || (!probes(failpoints).is_empty()).then_some(()))
        .await;
}

/// Checks that the lease expires one term after `end`, given that no probe sent after `end` can commit. Uses this process's
/// clock, so the machine's load does not matter.
async fn over_after(
    flag: &LeaseFlag,
    failpoints: &Failpoints,
    end: Instant,
    term: Duration,
) -> Result<(), String> {
    let over = async || {
        let now = BootClock.now();
        if now <= end + term {
            return None;
        }
        // Read after the clock, so that a valid flag proves validity at `now` or later.
        let holds = flag.holds();
        Some(if holds { Err(now.since(end + term)) } else { Ok(()) })
    };
    // A planted bug may not be visible until the next probe.
    let first = within("the term is over", PATIENCE, over).await?;
    first.map_err(|late| format!("it held {late:?} after anything that was committed could prove"))?;
    within("it stays over", timing_stays(), async || flag.holds().then_some(()))
        .await
        .map_or(Ok(()), |()| Err("it held again, with nothing committed".to_owned()))?;
    match probes(failpoints).into_iter().find(|sent| *sent > end) {
        Some(sent) => Err(format!("a probe was believed that was sent {:?} after the end", sent.since(end))),
        None => Ok(()),
    }
}

/// Returns a duration of several probe periods.
fn timing_stays() -> Duration {
    Duration::from_millis(700)
}

/// Another session deletes the leader's node and takes over. The next probe detects this, whereas a read would not.
async fn deposed(failpoints: Failpoints) -> Result<(), String> {
    let coordinator = harness::coordinator().await;
    let others = session(coordinator.hosts(), &Failpoints::none()).await;
    let ours = session(coordinator.hosts(), &failpoints).await;
    let lease = lead(&ours).await;
    let flag = lease.flag();
    proved(&failpoints).await;
    let mut takeover = claim("theirs", 1);
    takeover.ops.insert(0, Op::Delete { path: layout().leader(), version: None });
    others.link().write(takeover, PATIENCE).await.unwrap();
    let taken = BootClock.now();
    over_after(&flag, &failpoints, taken, timing(&ours.link()).term()).await?;
    lease.stop().await;
    ours.close(PATIENCE).await.unwrap();
    others.close(PATIENCE).await.unwrap();
    Ok(())
}

/// The connection is lost silently. Another node may lead as soon as the server has expired the session.
async fn cut_off(failpoints: Failpoints) -> Result<(), String> {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let others = session(coordinator.hosts(), &Failpoints::none()).await;
    let ours = session(proxy.hosts(), &failpoints).await;
    let lease = lead(&ours).await;
    let flag = lease.flag();
    proved(&failpoints).await;
    proxy.blackhole();
    let cut = BootClock.now();
    let successor = within("another leads", PATIENCE, async || {
        let held = flag.holds();
        others.link().write(claim("theirs", 1), LIMIT).await.ok()?;
        // Checked after the successor's claim has committed, so a valid flag is an overlap and not a race.
        let still = flag.holds();
        Some(if still { Err(format!("two are inside their leases (before: {held})")) } else { Ok(()) })
    });
    successor.await??;
    over_after(&flag, &failpoints, cut, timing(&ours.link()).term()).await?;
    lease.stop().await;
    let _ = ours.close(Duration::from_millis(100)).await;
    others.close(PATIENCE).await.unwrap();
    Ok(())
}

/// The connected server keeps running while the other two are paused. It serves reads until it detects the loss of its leader.
async fn follower_alone(ensemble: &Ensemble, failpoints: Failpoints) -> Result<(), String> {
    let leader = ensemble.leader().await;
    let follower = (leader + 1) % ensemble.servers.len();
    let ours = session(ensemble.servers[follower].hosts(), &failpoints).await;
    let lease = lead(&ours).await;
    let flag = lease.flag();
    proved(&failpoints).await;
    let rest = || ensemble.servers.iter().enumerate().filter(|(index, _)| *index != follower);
    rest().for_each(|(_, server)| server.pause());
    let alone = BootClock.now();
    let outcome = over_after(&flag, &failpoints, alone, timing(&ours.link()).term()).await;
    rest().for_each(|(_, server)| server.resume());
    lease.stop().await;
    let _ = ours.close(Duration::from_millis(100)).await;
    outcome
}

#[tokio::test]
async fn holds_that_a_deposed_leader_is_outside_of_its_lease() {
    assert_eq!(deposed(faults(None, "")).await, Ok(()));
}

#[tokio::test]
async fn holds_that_a_leader_that_is_cut_off_is_outside_of_its_lease_before_another_leads() {
    assert_eq!(cut_off(faults(None, "")).await, Ok(()));
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn holds_that_a_follower_without_a_majority_proves_nothing() {
    let Some(ensemble) = harness::ensemble_or_skip(3).await else { return };
    assert_eq!(follower_alone(&ensemble, faults(None, "")).await, Ok(()));
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_no_lease() {
    for violation in [
        deposed(faults(Some(Bug::NoLease), "")).await.expect_err("the bug went unnoticed"),
        cut_off(faults(Some(Bug::NoLease), "")).await.expect_err("the bug went unnoticed"),
    ] {
        assert!(violation.contains("it held") || violation.contains("two are inside"), "{violation}");
    }
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_read_probe() {
    let violation = deposed(faults(Some(Bug::ReadProbe), "")).await.expect_err("the bug went unnoticed");
    assert!(violation.contains("it held"), "{violation}");
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn finds_planted_read_probe_by_a_follower_without_a_majority() {
    let Some(ensemble) = harness::ensemble_or_skip(3).await else { return };
    let outcome = follower_alone(&ensemble, faults(Some(Bug::ReadProbe), "")).await;
    let violation = outcome.expect_err("the bug went unnoticed");
    assert!(violation.contains("it held") || violation.contains("believed"), "{violation}");
}
