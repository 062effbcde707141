//! Worker sessions, as explanations, the status and the list of workers report them.

mod cancel_waiting;
mod continuity;
mod declarations;
mod ends;
mod fifo;
mod fixture;
mod full_log;
mod incidents;
mod large_graphs;
mod outboxes;
mod results;
mod run_now;
mod usable_slots;
mod workflows;

use attempts::attempt_id;
use proto::task::{Limit, LostPolicy, TaskSpec, TaskState};
use proto::worker::{TaskError, WorkerOutcome, WorkerState};
use task_engine::testing::ledger::{ledger, promise};
use task_engine::testing::workers::{FENCE_MS, KIND, Worker, task};

use self::fixture::{Explain, Leader};

#[test]
fn a_task_waits_for_a_worker_and_wakes_its_open_request() {
    let mut leader = Leader::new();
    let first = leader.submit(task(&[]));
    leader.pass(20_000);
    assert_eq!(leader.why(first), format!("no worker for kind {KIND:?} is connected"));
    assert_eq!(leader.core.stalled_work(leader.now()).expect("stalled").tasks, 1);

    let mut other = Worker::new("other", 1);
    other.request.kinds = vec!["shop.refund".to_owned()];
    assert_eq!(leader.starts(&mut other), []);
    let mut worker = Worker::new("w", 2);
    assert_eq!(leader.starts(&mut worker), [attempt_id(first, 1)]);

    worker.request.wait_ms = 60_000;
    leader.send(&mut worker).expect("accepted");
    assert_eq!(leader.respond(&worker), None);
    let second = leader.submit(task(&[]));
    assert_eq!(leader.respond(&worker).expect("woken").starts[0].attempt.task, second);

    let third = leader.submit(task(&[]));
    assert!(leader.why(third).starts_with("all 2 slots of the workers"), "{}", leader.why(third));
    let list = leader.core.workers(leader.now(), true);
    let kind = &list.kinds[0];
    assert_eq!((list.total, kind.workers, kind.slots, kind.queued, kind.running), (2, 1, 2, 1, 2));
    assert_eq!(leader.core.operations(leader.now()).nodes, [], "a worker is not a node");
}

#[test]
fn a_silent_worker_keeps_its_attempt_and_lock_until_the_lease_expires() {
    let (mut leader, mut dead, mut next) = (Leader::new(), Worker::new("dead", 1), Worker::new("next", 2));
    let mut spec = task(&[]);
    spec.rules.as_mut().expect("set").limits.push(Limit { key: "account".to_owned(), max: 1 });
    let (id, _) = (leader.submit(spec.clone()), leader.submit(spec));
    assert_eq!(leader.starts(&mut dead), [attempt_id(id, 1)]);
    let expiry = leader.ms + FENCE_MS;
    leader.pass(10_000);
    assert!(leader.why(id).contains("is not responding"), "{}", leader.why(id));
    assert_eq!(leader.core.workers(leader.now(), true).workers[0].state, WorkerState::Unresponsive);
    assert_eq!(leader.core.fences(leader.now()), []);

    // The fence continues under the next leader.
    leader.fail_over();
    while leader.starts(&mut next).is_empty() {
        leader.pass(100);
    }
    assert!((expiry..expiry + 2_000).contains(&leader.ms), "{} instead of {expiry}", leader.ms);
    assert_eq!(next.request.holding, [attempt_id(id, 2)]);
    assert_eq!(leader.sync(&mut dead).cancel, [attempt_id(id, 1)]);
}

#[test]
fn leaving_requeues_without_using_up_retries() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 2));
    let held = leader.submit(task(&[]));
    leader.sync(&mut worker);
    let unseen = leader.submit(task(&[]));
    leader.send(&mut worker).expect("accepted");
    assert_eq!(leader.respond(&worker).expect("due").starts.len(), 1);
    worker.request.leaving = true;
    assert_eq!(leader.starts(&mut worker), []);
    assert_eq!((leader.state(held), leader.state(unseen)), (TaskState::Running, TaskState::Queued));
    worker.end(attempt_id(held, 1), WorkerOutcome::Released).checkpoint = Some("row 7".to_owned());
    assert_eq!(leader.starts(&mut worker), []);
    assert_eq!(leader.core.workers(leader.now(), true).total, 0);

    let starts = leader.sync(&mut Worker::new("next", 2)).starts;
    let start = starts.iter().find(|start| start.attempt.task == held).expect("started");
    assert_eq!((starts.len(), start.checkpoint.as_deref()), (2, Some("row 7")));
    assert!(leader.core.db().iter().all(|task| (task.failed, task.lost) == (0, 0)));
    leader.pass(2 * FENCE_MS);
    assert_eq!(leader.core.engine.workers().iter().count(), 0);
}

#[test]
fn a_requested_retry_delay_survives_a_leader_change() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut spec = task(&[]);
    (spec.retries.max, spec.retries.backoff_ms_max) = (5, 1_000);
    let id = leader.submit(spec);
    assert_eq!(leader.sync(&mut worker).starts[0].retries_left, 5);
    worker.end(attempt_id(id, 1), WorkerOutcome::Failed).retry_after_ms = Some(20_000);
    leader.sync(&mut worker);
    leader.fail_over();
    leader.pass(19_900);
    assert_eq!(leader.starts(&mut worker), []);
    leader.pass(100);
    assert_eq!(leader.sync(&mut worker).starts[0].retries_left, 4);

    let mut error = TaskError::default();
    (error.type_name, error.message) = ("ValueError".to_owned(), "no\x1b[2J card\nsecond line".to_owned());
    let end = worker.end(attempt_id(id, 2), WorkerOutcome::Failed);
    (end.permanent, end.error) = (true, Some(error.clone()));
    leader.sync(&mut worker);
    assert_eq!((leader.state(id), leader.result(id).error), (TaskState::Failed, Some(error)));
    assert!(leader.why(id).starts_with("ValueError: no [2J card;"), "{}", leader.why(id));
}

#[test]
fn a_promise_for_a_worker_outlasts_its_lease() {
    for on_lost in [LostPolicy::Requeue, LostPolicy::RequeueNow] {
        let ledger = ledger(&["n1", "n2"], 40_000);
        let mut leader = Leader::with(|settings| settings.ledger = Some(ledger.clone()));
        let mut worker = Worker::new("w", 1);
        let id = leader.submit(TaskSpec { on_lost, ..task(&[]) });
        leader.sync(&mut worker);
        assert!(promise(&ledger, &worker.id.name, leader.now().at).is_some());
        leader.pass(39_000);
        assert!(
            leader.why(id).contains("failsafe promise to the worker expires in 1.0 s"),
            "{}",
            leader.why(id)
        );
        leader.pass(1_100);
        assert_eq!(leader.state(id), TaskState::Queued);
        assert_eq!(promise(&ledger, &worker.id.name, leader.now().at), None);
        leader.sync(&mut worker);
        assert!(promise(&ledger, &worker.id.name, leader.now().at).is_some());
    }
}
