use attempts::{Budget, OpenSync, Sent, attempt_id};
use proto::api::{ApiError, ApiErrorKind};
use proto::task::AttemptEnd;
use proto::worker::{WorkerEnd, WorkerOutcome};
use proto::{Incarnation, TaskId};

use super::admission::Admission;
use super::outcomes::Verdict;
use super::requests::Presence;
use super::*;
use crate::testing::at;
use crate::testing::workers::Worker as Client;

const ATTEMPT: AttemptId = attempt_id(TaskId::from_u128(1), 1);

/// Returns sessions with a lease of 8 s, so that a request waits for at most 2 s.
fn workers() -> Workers {
    Workers::new(Duration::from_secs(8), Duration::from_secs(3))
}

fn request(name: &str, seq: u64) -> WorkerSync {
    let Client { id, request } = Client::new(name, 1);
    let request = SyncRequest { seq, ..request };
    WorkerSync {
        id,
        principal: None,
        request,
        bodies: BTreeMap::new(),
        rejected: BTreeSet::new(),
        uploads: BTreeSet::new(),
    }
}

/// Admits a request at the time zero, and leaves it open. Returns the worker's name.
fn open(workers: &mut Workers, mut sync: WorkerSync) -> NodeId {
    let admission = workers.check_request(&sync, &Attempts::default(), || Ok(())).unwrap();
    let until = workers.accept(at(0), &mut sync, admission).unwrap().until;
    workers.open(&sync.id.name, OpenSync { until, ..OpenSync::default() }, false);
    sync.id.name
}

#[test]
fn only_newer_requests_of_the_same_session_are_admitted() {
    let mut workers = workers();
    open(&mut workers, request("a", 5));
    let mut impostor = request("a", 6);
    impostor.id.incarnation = Incarnation::from_u128(7);
    let too_low = Err(ApiError::new(ApiErrorKind::NotFound, "level"));
    let rows = [
        ("next request", request("a", 6), too_low.clone(), Ok(Admission::Known)),
        ("repeated request", request("a", 5), Ok(()), Err(ApiErrorKind::Conflict)),
        ("same name", impostor, Ok(()), Err(ApiErrorKind::Invalid)),
        ("new session", request("b", 1), Ok(()), Ok(Admission::New { slots_used: 0 })),
        ("new session at a low level", request("b", 1), too_low, Err(ApiErrorKind::NotFound)),
    ];
    for (row, sync, level, expected) in rows {
        let admission = workers.check_request(&sync, &Attempts::default(), || level);
        assert_eq!(admission.map_err(|error| error.kind), expected, "{row}");
    }
}

#[test]
fn a_response_is_due_when_woken_or_after_a_quarter_of_the_lease() {
    let rows = [(500, false, 500), (60_000, false, 2_000), (60_000, true, 0)];
    for (wait_ms, is_woken, due_ms) in rows {
        let mut workers = workers();
        let mut sync = request("a", 1);
        sync.request.wait_ms = wait_ms;
        let name = open(&mut workers, sync);
        if is_woken {
            workers.wake(&name);
        }
        assert_eq!((0..=3_000).find(|ms| workers.due(at(*ms)).contains(&name)), Some(due_ms));
        assert!(workers.close(&name).is_some());
        assert!(workers.due(at(3_000)).is_empty());
    }
}

#[test]
fn a_silent_session_remains_until_its_lease_has_expired() {
    for (ms, expected) in [(5_000, None), (5_001, Some(false)), (8_000, Some(false)), (8_001, Some(true))] {
        let mut workers = workers();
        let name = open(&mut workers, request("a", 1));
        let silent = workers.silent(at(ms)).pop();
        let is_expired = silent.map(|(name, silence)| workers.expire(&name, silence, &Attempts::default()));
        assert_eq!(is_expired, expected, "{ms}");
        assert_eq!(workers.get(&name).is_none(), expected == Some(true), "{ms}");
    }
}

#[test]
fn a_missing_attempt_is_finished_only_if_its_worker_is_leaving() {
    let rows = [
        (Sent::Accepted, false, false, Presence::Missing),
        (Sent::Accepted, false, true, Presence::Dropped),
        (Sent::Unsure, false, true, Presence::NeverStarted),
        (Sent::Unsure, true, true, Presence::Running),
        (Sent::Unsent, true, false, Presence::IdInUse),
    ];
    for (sent, is_held, is_leaving, expected) in rows {
        assert_eq!(Presence::of(Some(sent), is_held, is_leaving), expected);
    }
}

#[test]
fn a_result_waits_for_room_from_its_first_report() {
    let mut workers = workers();
    let name = open(&mut workers, request("a", 1));
    for (ms, waits) in [(1_000, true), (30_999, true), (31_000, false)] {
        assert_eq!(workers.defer_result(at(ms), &name, ATTEMPT), waits, "{ms}");
    }
    workers.ended(&name, ATTEMPT);
    assert!(workers.defer_result(at(31_000), &name, ATTEMPT));
}

#[test]
fn snoozed_released_and_declined_attempts_use_no_retry() {
    type Change = fn(&mut WorkerEnd);
    let rows: [(WorkerOutcome, Change, Option<Budget>, bool); _] = [
        (WorkerOutcome::Failed, |_| (), Some(Budget::Counts), false),
        (WorkerOutcome::Failed, |end| end.permanent = true, Some(Budget::Counts), true),
        (WorkerOutcome::Failed, |end| end.snoozed = true, Some(Budget::Snoozed), false),
        (WorkerOutcome::Released, |_| (), Some(Budget::Moved), false),
        (WorkerOutcome::Declined, |_| (), None, false),
    ];
    for (outcome, change, budget, is_permanent) in rows {
        let mut client = Client::new("a", 1);
        let end = client.end(ATTEMPT, outcome);
        change(end);
        let found = match Verdict::of(end, 0) {
            Verdict::Finished { outcome, budget } => {
                (Some(budget), matches!(outcome, AttemptEnd::Refused { .. }))
            }
            Verdict::Declined { .. } => (None, false),
        };
        assert_eq!(found, (budget, is_permanent), "{end:?}");
    }
}
