use attempts::{Open, Sent, attempt_id};
use proto::runner::Capacity;
use proto::{AttemptId, Epoch, TaskId};
use task_store::Database;

use super::record::{Precision, Record};
use super::*;
use crate::testing::ledger::{ledger, promise};
use crate::testing::{INCARNATION, at, heartbeat, settings};

const FRESH: Duration = Duration::from_secs(3);

const ATTEMPT: AttemptId = attempt_id(TaskId::from_u128(1), 1);

fn node() -> NodeId {
    "n1".parse().unwrap()
}

fn fleet() -> Fleet {
    Fleet::new(Epoch(1), FRESH, at(0).at)
}

/// Returns the fences of a leader that takes over at `ms`, and grants rights for 30 s.
fn elect(ms: u64, settings: &Settings, db: &Database) -> Fences {
    let fence = Fence::new(at(ms).at, Duration::ZERO, settings.fence_after, Duration::ZERO);
    Fences::recover(fence, settings, FRESH, db.meta())
}

/// Returns an index that contains [`ATTEMPT`].
fn attempts(change: impl FnOnce(&mut Open)) -> Attempts {
    let mut open = Open {
        node: node(),
        incarnation: INCARNATION,
        is_on_worker: false,
        tolerance: Duration::ZERO,
        retry_after_ms: None,
        sent: Sent::Accepted,
        slots: 1,
        is_decision: false,
        is_suspect: false,
        missing: 0,
        overdue_at: None,
        overdue: false,
        ending: false,
        evicted: false,
        keys: Vec::new(),
        left: None,
    };
    change(&mut open);
    let mut attempts = Attempts::default();
    attempts.insert(ATTEMPT, open);
    attempts
}

/// Returns the first whole second within two minutes at which an attempt is abandoned.
fn expiry_seconds(fences: &mut Fences, attempts: &Attempts) -> Option<u64> {
    (0..120).find(|seconds| !fences.expire(at(seconds * 1_000), attempts).is_empty())
}

#[test]
fn an_attempt_is_abandoned_after_its_longest_right() {
    let rows = [
        ("fence", attempts(|_| ()), None, Some(40)),
        ("tolerance", attempts(|open| open.tolerance = Duration::from_secs(5)), None, Some(45)),
        ("planned restart", attempts(|_| ()), Some(20_000), Some(60)),
        ("unkillable processes", attempts(|open| open.left = Some("pid 7".into())), None, None),
    ];
    for (row, attempts, leave_ms, expected) in rows {
        let mut fences = elect(0, &settings(), &Database::default());
        fences.acknowledged(at(10_000), &node(), INCARNATION);
        assert_eq!(fences.extend(at(10_000), &node(), leave_ms).is_some(), leave_ms.is_some(), "{row}");
        assert_eq!(expiry_seconds(&mut fences, &attempts), expected, "{row}");
    }
}

#[test]
fn a_promise_delays_the_abandonment() {
    let ledger = ledger(&["n0", "n1"], 30_000);
    let mut fences = elect(0, &Settings { ledger: Some(ledger.clone()), ..settings() }, &Database::default());
    assert_eq!(promise(&ledger, &node(), at(20_000).at), Some(30_000));
    // The promise ends after 50 s and the ledger's allowance for drift.
    assert_eq!(expiry_seconds(&mut fences, &attempts(|_| ())), Some(51));
}

#[test]
fn only_silence_while_the_leader_serves_revokes_a_right() {
    let rows = [
        ("fresh", 13_000, 0, None, false),
        ("silent", 13_001, 0, None, true),
        ("outage of the leader", 13_001, 12_000, None, false),
        ("worker in a long poll", 13_001, 0, Some(Duration::from_secs(10)), false),
    ];
    for (row, ms, suspended_ms, worker_limit, is_revoked) in rows {
        let attempts = attempts(|_| ());
        let mut fences = elect(0, &settings(), &Database::default());
        fences.acknowledged(at(10_000), &node(), INCARNATION);
        fences.suspend(at(suspended_ms));
        fences.revoke_silent(at(ms), &attempts, &fleet(), |_| worker_limit);

        let withdrawals = fences.renew(at(ms), &heartbeat(&node(), None, Capacity::default()), &attempts);
        assert_eq!(withdrawals, usize::from(is_revoked), "{row}");
        assert_eq!(fences.is_withdrawing(&node()), is_revoked, "{row}");
        fences.withdrawal_committed(&node());
        assert!(!fences.is_withdrawing(&node()), "{row}");
    }
}

#[test]
fn the_next_leader_continues_a_recorded_countdown() {
    let attempts = attempts(|_| ());
    let mut db = Database::default();
    let mut fences = elect(0, &settings(), &db);
    fences.acknowledged(at(10_000), &node(), INCARNATION);
    fences.revoke_silent(at(20_000), &attempts, &fleet(), |_| None);
    let Record { usual, extended, revoked } =
        fences.due_record(at(20_000), Precision::Coarse, db.meta(), &attempts, true).unwrap();
    db.set_fences(usual, extended, revoked);

    let rows = [
        (20_000, Precision::Exact, false),
        (20_100, Precision::Exact, true),
        (20_100, Precision::Coarse, false),
        (22_000, Precision::Coarse, true),
    ];
    for (ms, precision, is_due) in rows {
        let record = fences.due_record(at(ms), precision, db.meta(), &attempts, true);
        assert_eq!(record.is_some(), is_due, "{ms}, {precision:?}");
    }
    assert_eq!(expiry_seconds(&mut elect(25_000, &settings(), &db), &attempts), Some(45));
}
