//! Failure callbacks.

use proto::api::Submitted;
use proto::level;
use proto::task::{LostPolicy, TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use task_engine::Unmet;
use task_engine::testing::workers::{self, FENCE_MS, Worker, task};
use task_engine::testing::{LeaderCore, levels, set_budget};

use super::fixture::EngineWithHooks;

type Leader = workers::Leader<EngineWithHooks>;

const CALLBACK: &str = "shop.charge.on_failure";

/// Returns a leader, a worker for the task and a worker for its callback.
fn site() -> (Leader, Worker, Worker) {
    let mut cleaner = Worker::new("cleaner", 100);
    cleaner.request.kinds = vec![CALLBACK.to_owned()];
    (Leader::with(|it| it.levels = levels(level::FOURTH)), Worker::new("w", 1), cleaner)
}

fn with_callback() -> TaskSpec {
    let mut spec = TaskSpec { payload: b"[7]".to_vec(), on_lost: LostPolicy::Fail, ..task(&[]) };
    spec.rules.as_mut().unwrap().on_failure_kind = Some(CALLBACK.into());
    spec
}

/// Creates the callbacks that are due, without any room in the log's budget.
fn create_callbacks(leader: &mut Leader) {
    leader.core.observe();
    leader.core.run_due_controllers(leader.now(), &mut 0);
}

#[test]
fn a_callback_receives_every_kind_of_final_failure() {
    assert!(matches!(Leader::new().try_submit(with_callback()), Submitted::Refused(_)), "below level 4");
    let rows = [
        (Some(WorkerOutcome::Succeeded), None),
        (Some(WorkerOutcome::Failed), Some(TaskState::Failed)),
        (Some(WorkerOutcome::TimedOut), Some(TaskState::TimedOut)),
        (None, Some(TaskState::Lost)),
    ];
    for (outcome, expected) in rows {
        let (mut leader, mut worker, mut cleaner) = site();
        let id = leader.submit(with_callback());
        let attempt = leader.starts(&mut worker)[0];
        if let Some(outcome) = outcome {
            worker.end(attempt, outcome);
            leader.sync(&mut worker);
        }
        leader.pass(FENCE_MS + 2_000);
        create_callbacks(&mut leader);
        let start = leader.sync(&mut cleaner).starts.pop();
        let seen = start.map(|it| (it.payload, it.failure.map(|failure| (failure.id, failure.state))));
        assert_eq!(seen, expected.map(|state| ("[7]".to_owned(), Some((id, state)))));
    }
}

#[test]
fn every_prefix_of_the_log_leads_to_one_callback() {
    for written in 0..4 {
        let (mut leader, mut worker, mut cleaner) = site();
        leader.submit(with_callback());
        let attempt = leader.starts(&mut worker)[0];
        worker.end(attempt, WorkerOutcome::Failed);
        leader.send(&mut worker).unwrap();
        create_callbacks(&mut leader);
        leader.commit(written);
        leader.fail_over();
        leader.pass(1_000);
        let early = leader.starts(&mut cleaner).len();
        assert!(early == 0 || leader.state(attempt.task) == TaskState::Failed);
        leader.sync(&mut worker);
        create_callbacks(&mut leader);
        assert_eq!(early + leader.starts(&mut cleaner).len(), 1, "{written} changes");
    }
}

#[test]
fn a_successful_manual_retry_cancels_a_callback_that_waits_for_its_own_retry() {
    let (mut leader, mut worker, mut cleaner) = site();
    let id = leader.submit(with_callback());
    let attempt = leader.starts(&mut worker)[0];
    worker.end(attempt, WorkerOutcome::Failed);
    leader.sync(&mut worker);
    create_callbacks(&mut leader);
    let callback = leader.starts(&mut cleaner)[0];
    leader.core.engine.retry_task(leader.now(), id, Unmet::Reject).unwrap();
    cleaner.end(callback, WorkerOutcome::Released);
    assert_eq!(leader.starts(&mut cleaner), []);
    let attempt = leader.starts(&mut worker)[0];
    worker.succeed(attempt, "1");
    leader.sync(&mut worker);
    assert_eq!((leader.starts(&mut cleaner), leader.state(callback.task)), (vec![], TaskState::Cancelled));
}

#[test]
fn a_waiting_callback_also_serves_the_next_failure_and_other_dependents_keep_their_payloads() {
    let (mut leader, mut worker, mut cleaner) = site();
    let id = leader.submit(with_callback());
    let mut dependent = TaskSpec { kind: CALLBACK.to_owned(), ..task(&[id]) };
    dependent.rules.as_mut().unwrap().after[0].on = proto::task::Condition::Failure;
    leader.submit(dependent);
    for is_retry in [false, true] {
        if is_retry {
            leader.core.engine.retry_task(leader.now(), id, Unmet::Reject).unwrap();
        }
        let attempt = leader.starts(&mut worker)[0];
        worker.end(attempt, WorkerOutcome::Failed);
        leader.sync(&mut worker);
        create_callbacks(&mut leader);
    }
    assert_eq!(
        Vec::from_iter(
            leader.sync(&mut cleaner).starts.into_iter().map(|it| it.payload).filter(|it| it != "{}")
        ),
        ["[7]"]
    );
}

#[test]
fn in_a_full_log_tasks_wait_for_the_callbacks_of_earlier_failures() {
    const TASKS: usize = 100;
    let (mut leader, mut worker, mut cleaner) = site();
    (0..TASKS).for_each(|_| _ = leader.submit(with_callback()));
    leader.commit(usize::MAX);
    let (budget, mut called) = (leader.core.db().required_bytes(), 0);
    for round in 0..6 * TASKS {
        set_budget(&mut leader.core, budget);
        leader.pass(100);
        for attempt in leader.starts(&mut worker) {
            worker.end(attempt, WorkerOutcome::Failed).error.get_or_insert_default().traceback =
                Some("t".repeat(4_000));
        }
        create_callbacks(&mut leader);
        assert!(leader.core.db().required_bytes() < budget + 20_000, "round {round}");
        cleaner.request.slots = u32::from(round > TASKS);
        for attempt in leader.starts(&mut cleaner) {
            cleaner.succeed(attempt, "1");
            called += 1;
        }
    }
    assert_eq!(called, TASKS);
}
