//! Results: their storage, their retention, and their delivery to dependents.

use attempts::attempt_id;
use proto::task::{TaskSpec, TaskState};
use proto::worker::{
    JOIN_PREFIX, RESULT_BYTES_MAX, ResultAccess, TaskError, TaskResult, Unavailable, WorkerOutcome,
};

use super::Leader;
use crate::testing::LeaderCore;
use crate::testing::workers::{FENCE_MS, Worker, task};

fn texts(inputs: &[TaskResult]) -> Vec<Option<&str>> {
    inputs.iter().map(|input| input.result.as_deref()).collect()
}

#[test]
fn the_first_success_wins_even_if_it_is_late() {
    let (mut leader, mut slow, mut next) = (Leader::new(), Worker::new("slow", 1), Worker::new("next", 1));
    let id = leader.submit(task(&[]));
    leader.sync(&mut slow);
    leader.pass(FENCE_MS + 100);
    leader.sync(&mut next);
    leader.sync(&mut next);
    slow.succeed(attempt_id(id, 1), "first");
    leader.sync(&mut slow);
    next.succeed(attempt_id(id, 2), "second");
    leader.sync(&mut next);
    leader.fail_over();
    assert_eq!(leader.result(id).result.as_deref(), Some("first"));
    let foreign = leader.core.engine.results([id], &ResultAccess::Owner("user:ada".into())).response.tasks;
    assert_eq!((&foreign[0].result, foreign[0].unavailable), (&None, Some(Unavailable::Forbidden)));
}

#[test]
fn inputs_outlive_retention_and_a_leader_change() {
    let mut leader = Leader::with(|settings| settings.retention.bytes = 0);
    let mut worker = Worker::new("w", 8);
    let members = [(); 3].map(|()| leader.submit(task(&[])));
    let foreign = leader.submit(TaskSpec { owner: Some("user:ada".into()), ..task(&[]) });
    // No node runs this join, so a worker runs it instead.
    let name = Some(format!("{JOIN_PREFIX}last"));
    let join = leader.submit(TaskSpec { kind: "noop".to_owned(), name, ..task(&members[..2]) });
    let last = leader.submit(task(&[join, members[2], foreign]));
    worker.request.kinds.push("noop".to_owned());
    leader.sync(&mut worker);
    for (id, result) in members.into_iter().chain([foreign]).zip(["a", "b", "c", "secret"]) {
        worker.succeed(attempt_id(id, 1), result);
    }
    worker.request.slots = 0;
    leader.sync(&mut worker);
    leader.pass(5_000);
    leader.fail_over();
    leader.pass(60_000);

    worker.request.slots = 1;
    assert_eq!(leader.starts(&mut worker), [attempt_id(join, 1)]);
    worker.succeed(attempt_id(join, 1), "");
    worker.request.slots = 0;
    leader.sync(&mut worker);
    leader.pass(5_000);
    worker.request.slots = 1;
    let inputs = leader.sync(&mut worker).starts.remove(0).inputs;
    assert_eq!(texts(&inputs), [Some("a"), Some("b"), Some("c"), None]);
    assert_eq!(inputs[3].unavailable, Some(Unavailable::Forbidden));

    worker.succeed(attempt_id(last, 1), "done");
    leader.sync(&mut worker);
    leader.pass(1_000);
    assert_eq!(leader.core.db().iter().count(), 0);
    assert_eq!(leader.result(last).unavailable, Some(Unavailable::Expired));
}

#[test]
fn no_prefix_of_a_turn_starts_a_dependent_without_its_input() {
    for survivors in 0..=2 {
        let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
        let first = leader.submit(task(&[]));
        leader.submit(task(&[first]));
        leader.sync(&mut worker);
        worker.succeed(attempt_id(first, 1), "a");
        leader.send(&mut worker).expect("accepted");
        leader.respond(&worker).expect("due");
        leader.commit(survivors);
        leader.fail_over();
        // The worker is slow to repeat its outcome.
        let ends = std::mem::take(&mut worker.request.ends);
        worker.request.holding = vec![attempt_id(first, 1)];
        let mut starts = leader.sync(&mut worker).starts;
        worker.request.holding.retain(|attempt| attempt.task != first);
        worker.request.ends = ends;
        starts.extend(leader.sync(&mut worker).starts);
        assert_eq!((starts.len(), texts(&starts[0].inputs)), (1, vec![Some("a")]), "{survivors}");
    }
}

#[test]
fn oversized_results_and_inputs_fail_permanently() {
    let mut leader = Leader::with(|settings| settings.payload_inline_max = RESULT_BYTES_MAX);
    let mut worker = Worker::new("w", 16);
    let mut spec = task(&[]);
    spec.retries.max = 5;
    let large = leader.submit(spec);
    let members = [(); 9].map(|()| leader.submit(task(&[])));
    let last = leader.submit(task(&members));
    for attempt in leader.starts(&mut worker) {
        worker.succeed(attempt, &"x".repeat(RESULT_BYTES_MAX + usize::from(attempt.task == large)));
    }
    assert_eq!(leader.starts(&mut worker), []);
    for (id, cause) in [(large, "the result is too large"), (last, "dependencies exceed")] {
        let TaskResult { state, error, .. } = leader.result(id);
        assert!(
            state == TaskState::Failed && error.is_some_and(|error| error.message.contains(cause)),
            "{cause}"
        );
    }
}

#[test]
fn a_chain_continues_ahead_of_later_chains() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut submitted = Vec::new();
    for _ in 0..3 {
        let first = leader.submit(task(&[]));
        submitted.extend([first, leader.submit(task(&[first]))]);
        leader.pass(100);
    }
    for id in submitted {
        assert_eq!(leader.starts(&mut worker), [attempt_id(id, 1)]);
        worker.succeed(attempt_id(id, 1), "1");
        leader.pass(100);
    }
}

#[test]
fn a_large_result_is_not_discarded_for_a_temporary_failure() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let attempt = attempt_id(leader.submit(task(&[])), 1);
    leader.sync(&mut worker);
    worker.succeed(attempt, &"x".repeat(10_000));
    for _ in 0..4 {
        assert_eq!(leader.sync(&mut worker).acknowledged, []);
        leader.pass(20_000);
    }
}

#[test]
fn the_end_of_a_failed_chain_reports_the_original_error() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let first = leader.submit(task(&[]));
    let second = leader.submit(task(&[first]));
    let last = leader.submit(task(&[second]));
    let foreign = leader.submit(TaskSpec { owner: Some("user:ada".into()), ..task(&[first]) });
    leader.sync(&mut worker);
    let mut error = TaskError::default();
    (error.type_name, error.message) = ("ValueError".to_owned(), "bad".to_owned());
    worker.end(attempt_id(first, 1), WorkerOutcome::Failed).error = Some(error.clone());
    leader.sync(&mut worker);
    error.message = format!("dependency {first} failed: bad");
    assert_eq!((leader.state(last), leader.result(last).error), (TaskState::Cancelled, Some(error)));
    assert_eq!(
        leader.result(foreign).error.map(|error| error.message),
        Some(format!("dependency {first} failed"))
    );
}
