//! Worker sessions: lost and delayed messages, leases, leader changes and cancellation.

mod ends;
mod full_log;
mod results;
mod slots;
mod suspects;

use attempts::attempt_id;
use proto::api::{ApiErrorKind, Submitted};
use proto::task::{LostPolicy, TaskState};
use proto::worker::WorkerOutcome;

use crate::LogState;
use crate::testing::workers::{self, FENCE_MS, Worker, task};
use crate::testing::{EngineOnly, LeaderCore};

type Leader = workers::Leader<EngineOnly>;

#[test]
fn a_request_with_ends_waits_unless_one_cannot_be_stored() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let attempt = attempt_id(leader.submit(task(&[])), 1);
    leader.sync(&mut worker);
    worker.succeed(attempt, "1");
    worker.request.wait_ms = 2_000;
    leader.log_state = LogState::Stalled;
    assert_eq!(leader.sync(&mut worker).acknowledged, []);

    leader.log_state = LogState::Writable;
    leader.send(&mut worker).expect("accepted");
    assert_eq!((leader.respond(&worker), leader.state(attempt.task)), (None, TaskState::Succeeded));
    leader.submit(task(&[]));
    let response = leader.respond(&worker).expect("woken");
    assert_eq!((response.acknowledged, response.starts.len()), (vec![attempt], 1));
}

#[test]
fn a_request_cannot_be_postponed_with_a_backlog_or_a_dependent() {
    for (queued, has_dependent, expected) in [(1, false, true), (2, false, false), (0, true, false)] {
        let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 4));
        let id = leader.submit(task(&[]));
        leader.sync(&mut worker);
        assert!(!leader.core.engine.can_postpone(&worker.request), "a request without ends");
        worker.succeed(attempt_id(id, 1), "1");
        for _ in 0..queued {
            leader.submit(task(&[]));
        }
        if has_dependent {
            leader.submit(task(&[id]));
        }
        assert_eq!(leader.core.engine.can_postpone(&worker.request), expected, "{queued}, {has_dependent}");
    }
}

#[test]
fn a_request_cannot_be_postponed_if_it_releases_a_contended_lock() {
    let mut locked = task(&[]);
    locked.rules.get_or_insert_default().limits.push(proto::task::Limit { key: "db".to_owned(), max: 1 });
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 64));
    let id = leader.submit(locked.clone());
    leader.sync(&mut worker);
    worker.succeed(attempt_id(id, 1), "1");
    assert!(leader.core.engine.can_postpone(&worker.request));
    leader.submit(locked);
    assert!(!leader.core.engine.can_postpone(&worker.request));
}

#[test]
fn only_a_worker_with_an_open_request_is_assigned_attempts() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    leader.sync(&mut worker);
    let id = leader.submit(task(&[]));
    leader.pass(1_000);
    assert_eq!(leader.state(id), TaskState::Queued);

    // The worker disconnects before its response is built, which costs the task neither a retry nor a fence.
    leader.send(&mut worker).expect("accepted");
    leader.core.dispatch(leader.now());
    leader.core.engine.abandon_sync(leader.now(), &worker.id.name);
    assert_eq!(leader.starts(&mut Worker::new("next", 1)), [attempt_id(id, 2)]);
    assert_eq!(leader.core.db().get(id).map(|task| task.lost), Some(0));
}

#[test]
fn lost_responses_are_repeated_also_by_the_next_leader() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let attempt = attempt_id(leader.submit(task(&[])), 1);
    for _ in 0..2 {
        leader.send(&mut worker).expect("accepted");
        assert_eq!(leader.respond(&worker).expect("due").starts[0].attempt, attempt);
    }
    leader.commit(usize::MAX);
    leader.fail_over();
    assert_eq!(leader.starts(&mut worker), [attempt]);
    assert_eq!(leader.starts(&mut worker), []);

    worker.succeed(attempt, "1");
    assert_eq!(leader.sync(&mut worker.clone()).acknowledged, [attempt]);
    assert_eq!(leader.send(&mut worker).map_err(|error| error.kind), Err(ApiErrorKind::Conflict));
    leader.fail_over();
    assert_eq!(leader.sync(&mut worker).acknowledged, [attempt]);
    assert_eq!(leader.result(attempt.task).result.as_deref(), Some("1"));
}

#[test]
fn a_late_success_does_not_cancel_a_newer_attempt_that_is_not_confirmed_yet() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 2));
    let id = leader.submit(task(&[]));
    leader.sync(&mut worker);
    leader.pass(FENCE_MS + 100);
    assert_eq!(leader.starts(&mut worker), [attempt_id(id, 2)]);
    worker.succeed(attempt_id(id, 1), "first");
    assert_eq!((leader.sync(&mut worker).cancel, leader.state(id)), (vec![], TaskState::Running));
    worker.succeed(attempt_id(id, 2), "second");
    leader.sync(&mut worker);
    assert_eq!(leader.result(id).result.as_deref(), Some("first"));
}

#[test]
fn a_worker_that_returns_in_time_keeps_its_attempt() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut spec = task(&[]);
    let id = leader.submit(spec.clone());
    leader.sync(&mut worker);
    leader.pass(FENCE_MS - 2_000);
    leader.send(&mut worker).expect("accepted");
    assert!(
        leader.core.engine.fences().is_withdrawing(&worker.id.name),
        "the response must wait for the commit"
    );
    leader.commit(usize::MAX);
    leader.fail_over();
    leader.pass(FENCE_MS - 2_000);
    assert_eq!(leader.state(id), TaskState::Running);

    // A task that may run twice does not wait for the lease, but does not follow the membership of nodes either.
    spec.on_lost = LostPolicy::RequeueNow;
    let eager = leader.submit(spec);
    leader.sync(&mut Worker::new("eager", 1));
    leader.core.engine.members(leader.now(), &[], Default::default());
    leader.pass(4_000);
    assert_eq!(leader.state(eager), TaskState::Running);
    leader.pass(2_000);
    assert_eq!(leader.state(eager), TaskState::Queued);
}

#[test]
fn a_delayed_request_does_not_free_an_attempt() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut delayed = worker.clone();
    let id = leader.submit(task(&[]));
    leader.sync(&mut worker);
    leader.core.engine.cancel_task(leader.now(), id).expect("running");
    leader.commit(usize::MAX);
    leader.fail_over();
    assert_eq!(leader.sync(&mut delayed).cancel, [attempt_id(id, 1)]);
    assert_eq!(leader.state(id), TaskState::Cancelling);
    worker.end(attempt_id(id, 1), WorkerOutcome::Cancelled);
    leader.sync(&mut worker);
    assert_eq!(leader.state(id), TaskState::Cancelled);
}

#[test]
fn a_cancellation_interrupts_a_wait_once() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut spec = task(&[]);
    spec.run_timeout_ms = Some(1_000);
    let attempt = attempt_id(leader.submit(spec), 1);
    leader.sync(&mut worker);
    leader.pass(10_000);
    worker.request.wait_ms = 2_000;
    leader.send(&mut worker).expect("accepted");
    leader.pass(1_100);
    assert_eq!(leader.respond(&worker).expect("woken").cancel, [attempt]);
    leader.send(&mut worker).expect("accepted");
    assert_eq!(leader.respond(&worker), None);
    worker.end(attempt, WorkerOutcome::Cancelled);
    worker.request.wait_ms = 0;
    leader.sync(&mut worker);
    assert_eq!(leader.state(attempt.task), TaskState::TimedOut);
}

#[test]
fn another_caller_cannot_use_a_session() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let attempt = attempt_id(leader.submit(task(&[])), 1);
    leader.sync(&mut worker);
    let mut other = Worker::of("token:other", "w", 1);
    other.succeed(attempt, "forged");
    assert_eq!(leader.starts(&mut other), []);
    assert_eq!(leader.state(attempt.task), TaskState::Running);

    // A payload is repeated only for the kinds that the node has just authorized.
    (worker.request.holding, worker.request.kinds) = (Vec::new(), Vec::new());
    let response = leader.sync(&mut worker);
    assert_eq!((response.starts, response.cancel), (vec![], vec![attempt]));
}

#[test]
fn a_stalled_log_renews_leases_and_nothing_else() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 2));
    let attempt = attempt_id(leader.submit(task(&[])), 1);
    leader.sync(&mut worker);
    let queued = leader.submit(task(&[]));
    worker.succeed(attempt, "1");
    leader.log_state = LogState::Stalled;
    for _ in 0..4 {
        let response = leader.sync(&mut worker);
        assert_eq!((response.lease_ms, response.acknowledged, response.starts), (30_000, vec![], vec![]));
        leader.pass(FENCE_MS / 2);
    }
    leader.log_state = LogState::Writable;
    assert_eq!(leader.starts(&mut worker), [attempt_id(queued, 1)]);
    assert_eq!(leader.core.db().get(attempt.task).map(|task| task.attempt_count), Some(1));
}

#[test]
fn unsuitable_tasks_and_old_clusters_are_rejected() {
    let rejection = |leader: &mut Leader, spec| match leader.try_submit(spec) {
        Submitted::Refused(error) => error.message,
        other => panic!("{other:?}"),
    };
    let (mut command, mut binary) = (task(&[]), task(&[]));
    (command.kind, binary.payload) = ("exec".to_owned(), vec![0xff]);
    assert!(rejection(&mut Leader::new(), command).contains("do not run commands"));
    assert!(rejection(&mut Leader::new(), binary).contains("UTF-8"));

    let mut old = Leader::with(|settings| settings.levels = crate::Latest::constant(Default::default()));
    assert!(rejection(&mut old, task(&[])).contains("feature level 3"));
    assert!(old.send(&mut Worker::new("w", 1)).is_err_and(|error| error.message.contains("feature level 3")));
}
