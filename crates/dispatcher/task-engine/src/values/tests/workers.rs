//! References in the starts and outcomes of workers.

use std::collections::{BTreeMap, VecDeque};

use proto::task::{AttemptEnd, Limit, TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{LARGE, Leader};
use crate::testing::LeaderCore;
use crate::testing::values::{enable, task_with};
use crate::testing::workers::{FENCE_MS, Worker, retried, task};

fn capable(slots: u32) -> Worker {
    let mut worker = Worker::new("new", slots);
    worker.request.references = true;
    worker
}

#[test]
fn a_stale_result_is_uploaded_again_without_another_attempt() {
    let mut leader = Leader::with(|settings| {
        enable(settings, LARGE);
        settings.payload_inline_max = 16;
    });
    let (id, mut worker) = (leader.submit(task(&[])), capable(1));
    let attempt = leader.starts(&mut worker)[0];
    worker.succeed(attempt, &leader.upload(9).text());
    leader.fail_over();
    let response = leader.sync(&mut worker);
    assert_eq!((response.upload, response.acknowledged, response.starts), (vec![attempt], vec![], vec![]));

    let text = leader.upload(9).text();
    worker.request.ends[0].result = Some(text.clone());
    let repeated = worker.request.ends.clone();
    assert_eq!(leader.sync(&mut worker).acknowledged, [attempt]);
    leader.fail_over();
    worker.request.ends = repeated;
    assert_eq!(leader.sync(&mut worker).acknowledged, [attempt]);
    assert_eq!((leader.result(id).result, leader.core.db().named_volume().count), (Some(text), 1));
}

#[test]
fn a_late_success_needs_a_known_reference() {
    for (has_references, is_known) in [(true, true), (true, false), (false, false)] {
        let (mut leader, mut worker) = (Leader::with_storage(LARGE), capable(1));
        worker.request.references = has_references;
        let id = leader.submit(retried());
        let attempt = leader.starts(&mut worker)[0];
        leader.pass(FENCE_MS + 5_000);
        let mut reference = leader.upload(9);
        reference.bytes += u64::from(!is_known);
        worker.request.slots = 0;
        worker.succeed(attempt, &reference.text());
        let response = leader.sync(&mut worker);
        assert_eq!(response.upload.len(), usize::from(has_references && !is_known));
        assert_eq!(leader.state(id) == TaskState::Succeeded, is_known);
        assert_eq!(leader.core.db().named_volume().count, u64::from(is_known));
    }
}

#[test]
fn a_worker_that_cannot_upload_fails_an_attempt_with_an_unknown_reference() {
    let (mut leader, mut worker) = (Leader::with_storage(LARGE), Worker::new("old", 1));
    let id = leader.submit(retried());
    let attempt = leader.starts(&mut worker)[0];
    worker.succeed(attempt, &Leader::with_storage(LARGE).upload(9).text());
    assert_eq!(leader.sync(&mut worker).acknowledged, [attempt]);
    let error = leader.result(id).error.unwrap().message;
    assert!(error.contains("unknown large value") && !error.contains("taskd-value"), "{error}");
}

#[test]
fn an_older_worker_gets_only_starts_without_references() {
    let (mut leader, mut old, mut new) = (Leader::with_storage(LARGE), Worker::new("old", 9), capable(9));
    let reference = leader.upload(9);
    let mut failing = task_with(&reference);
    failing.rules.get_or_insert_default().on_failure_kind = Some("shop.alert".into());
    old.request.kinds.push("shop.alert".to_owned());
    new.request.kinds.push("shop.alert".to_owned());
    let large = leader.submit(failing);
    let small = leader.submit(task(&[]));
    let attempt = leader.starts(&mut old);
    assert_eq!(Vec::from_iter(attempt.iter().map(|it| it.task)), [small]);
    let stored = leader.core.db().get(large).unwrap();
    let why = leader.core.engine.why_unassigned(leader.now(), &stored.spec, Some(stored)).reason;
    assert!(why.contains("SDK of release 0.7"), "{why}");

    let producer = leader.submit(task(&[]));
    let consumer = leader.submit(task(&[producer]));
    let attempts = leader.starts(&mut new);
    new.request.slots = 0;
    for attempt in attempts {
        let is_large = attempt.task == large;
        let end = new.end(attempt, if is_large { WorkerOutcome::Failed } else { WorkerOutcome::Succeeded });
        end.result = Some(reference.text());
    }
    leader.sync(&mut new);
    let mut callback = TaskSpec { kind: "shop.alert".to_owned(), payload: Vec::new(), ..task(&[large]) };
    callback.rules.get_or_insert_default().after[0].on = proto::task::Condition::Failure;
    let callback = leader.submit(callback);
    for _ in 0..2 {
        assert_eq!(leader.starts(&mut old), []);
        leader.fail_over();
    }
    new.request.slots = 9;
    let starts = leader.sync(&mut new).starts;
    let start =
        |id| starts.iter().find(|start| start.attempt.task == id && start.attempt.number == 1).unwrap();
    assert_eq!(start(consumer).inputs[0].result, Some(reference.text()));
    assert_eq!(start(callback).payload, reference.text());
}

#[test]
fn the_result_of_a_service_never_looks_like_a_reference() {
    let mut leader = Leader::with_storage(LARGE);
    let text = leader.upload(9).text();
    let id = leader.submit(TaskSpec::new("service", Vec::new()));
    let db = leader.core.engine.internals().db;
    db.note_returned(id, Some(task_store::Returned::Result(text.as_str().into())));
    db.change(id, |task| task.finish(TaskState::Succeeded, 1_000));
    assert_eq!(leader.result(id).result, Some(format!("\"{text}\"")));
    assert_eq!(leader.core.db().named_volume().count, 0);
}

#[test]
fn the_run_timeout_does_not_apply_during_a_transfer() {
    let (mut leader, mut worker) = (Leader::with_storage(LARGE), capable(1));
    leader.submit(TaskSpec { run_timeout_ms: Some(1_000), ..task(&[]) });
    let attempt = leader.starts(&mut worker)[0];
    worker.request.transferring.push(attempt);
    for _ in 0..2 {
        assert_eq!(leader.sync(&mut worker).cancel, []);
        leader.pass(12_000);
    }
    worker.request.transferring.clear();
    assert_eq!(leader.sync(&mut worker).cancel, []);
    leader.pass(12_000);
    assert_eq!(leader.sync(&mut worker).cancel, [attempt]);
}

#[test]
fn declined_large_tasks_use_no_retry_and_do_not_starve_small_ones() {
    let (mut leader, mut worker) = (Leader::with_storage(LARGE), capable(1));
    let reference = leader.upload(9);
    let large = [(); 20].map(|()| leader.submit(task_with(&reference)));
    let small = leader.submit(task(&[]));
    let attempt = leader.starts(&mut worker)[0];
    // A reason other than the storage concerns only that task.
    worker.end(attempt, WorkerOutcome::Declined).retry_after_ms = Some(5_000);
    let second = leader.starts(&mut worker)[0];
    let end = worker.end(second, WorkerOutcome::Declined);
    end.retry_after_ms = Some(5_000);
    end.error.get_or_insert_default().type_name = proto::value::DOWNLOAD_FAILED.to_owned();
    let next = leader.starts(&mut worker)[0];
    assert_eq!([attempt.task, second.task, next.task], [large[0], large[1], small]);
    worker.succeed(next, "1");
    assert_eq!(leader.starts(&mut worker), []);
    leader.pass(5_000);
    assert_eq!(leader.starts(&mut worker).len(), 1);
    let declined = leader.core.db().get(large[0]).unwrap();
    assert!(matches!(declined.attempts[0].end, Some(AttemptEnd::Lost { .. })));
    assert_eq!((declined.failed, declined.lost, declined.state().is_final()), (0, 0, false));
}

#[test]
fn large_and_small_tasks_of_a_kind_start_in_submission_order() {
    for seed in 0..48 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut leader, mut worker) = (Leader::with_storage(LARGE), capable(rng.random_range(1..4)));
        let reference = leader.upload(9);
        let (locks, is_fifo, fairness_keys) = (seed % 3, seed % 4 == 3, if seed % 4 == 2 { 2 } else { 1 });
        // The order of submission holds among the tasks with the same lock and fairness key.
        let mut lines: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        for round in 0..80 {
            for _ in 0..if round < 15 { rng.random_range(0..5) } else { 0 } {
                let mut spec = if rng.random() { task_with(&reference) } else { task(&[]) };
                let lock = (locks > 0).then(|| rng.random_range(0..locks).to_string());
                let fair = (fairness_keys > 1).then(|| rng.random_range(0..fairness_keys).to_string());
                let rules = spec.rules.get_or_insert_default();
                rules.fifo = is_fifo;
                rules.limits.extend(lock.clone().map(|key| Limit { key, max: 1 }));
                rules.keys.get_or_insert_default().fair.clone_from(&fair);
                lines.entry((lock, fair)).or_default().push_back(leader.submit(spec));
            }
            let mut starts = leader.starts(&mut worker);
            leader.core.engine.queue().check();
            starts.sort_by_key(|attempt| leader.core.db().get(attempt.task).unwrap().order());
            for attempt in starts {
                let line = lines.values_mut().find(|line| line.contains(&attempt.task)).unwrap();
                assert_eq!(line.pop_front(), Some(attempt.task), "seed {seed}");
                worker.succeed(attempt, "1");
            }
        }
        assert!(lines.values().all(VecDeque::is_empty), "seed {seed}");
    }
}

#[test]
fn small_tasks_pass_large_ones_that_no_worker_can_run() {
    let (mut leader, mut worker) = (Leader::with_storage(LARGE), Worker::new("old", 1));
    let reference = leader.upload(9);
    let pairs = [(); 5].map(|()| (leader.submit(task_with(&reference)), leader.submit(task(&[]))));
    for (_, small) in pairs {
        let attempt = leader.starts(&mut worker)[0];
        assert_eq!(attempt.task, small);
        worker.succeed(attempt, "1");
    }
    assert!(pairs.iter().all(|(large, _)| leader.core.db().get(*large).unwrap().attempt_count == 0));
}
