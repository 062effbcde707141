//! The status and the explanations of tasks whose large values are missing or in transfer.

use proto::hint::Hint;
use proto::value::ValuesStatus;
use proto::worker::WorkerOutcome;
use task_engine::testing::values::task_with;
use task_engine::testing::workers::task;

use super::super::fixture::{Shop, error, run, step, workflow};
use super::shop;
use crate::core::tests::workers::fixture::Explain as _;

/// Returns the status after a listing of an empty storage.
fn without_files(shop: &mut Shop) -> ValuesStatus {
    let now = shop.leader.now();
    let (values, _) = shop.leader.values();
    let serial = values.begin_inventory();
    values.record_inventory(now, serial, &[], &[]);
    assert_eq!(values.review_inventory(serial, None), None);
    shop.leader.core.values_status(now).unwrap()
}

#[test]
fn only_unfinished_tasks_need_their_payloads_inputs_and_step_results() {
    let mut shop = shop();
    let flow = shop.submit(workflow());
    shop.decide(run(vec![step("a")]));
    let result = shop.leader.upload(9).text();
    shop.succeed("a", &result);

    let payload = shop.leader.upload(9);
    let producer = shop.submit(task_with(&payload));
    let consumer = shop.submit(proto::task::TaskSpec { kind: "idle".to_owned(), ..task(&[producer]) });
    let attempt = *shop.held.keys().find(|attempt| attempt.task == producer).unwrap();
    let input = shop.leader.upload(9).text();
    shop.end_attempt(attempt, WorkerOutcome::Succeeded).result = Some(input);
    shop.settle();
    let payload = shop.leader.upload(9);
    let queued = shop.submit(proto::task::TaskSpec { kind: "idle".to_owned(), ..task_with(&payload) });

    for (needed, id) in [(3, queued), (2, consumer), (1, flow)] {
        let status = without_files(&mut shop);
        assert_eq!((status.missing_needed, status.is_in_use), (needed, true));
        shop.cancel(id);
    }
    for attempt in Vec::from_iter(shop.held.keys().copied()) {
        shop.end_attempt(attempt, WorkerOutcome::Cancelled);
    }
    shop.settle();
    let status = without_files(&mut shop);
    assert!(status.missing >= 3 && status.missing_needed == 0 && !status.is_in_use, "{status:?}");
}

#[test]
fn a_workflow_with_a_lost_value_is_not_blamed_on_its_code() {
    let mut shop = shop();
    let id = shop.submit(workflow());
    let mut failure = error("cannot read the payload");
    failure.type_name = proto::value::DOWNLOAD_FAILED.to_owned();
    shop.end("?", WorkerOutcome::Failed).error = Some(failure);
    shop.settle();
    let why = shop.leader.core.why(shop.leader.now(), shop.task(id), false);
    assert!(why.reason.contains("it continues automatically once the archive's files"), "{why:?}");
    assert_eq!(why.remedy, Some(Hint::ClusterStatus.to_string()));
    let rejection = shop.retry(id).unwrap_err();
    assert!(rejection.contains("archive check") && !rejection.contains("--force"), "{rejection}");
    let core = &shop.leader.core;
    let problems = format!("{:?}", Vec::from_iter(runs::workflow_problems(&core.runs, &core.engine)));
    assert!(problems.contains("because its large values are missing"), "{problems}");
}

#[test]
fn a_transfer_is_explained() {
    let mut shop = shop();
    let id = shop.submit(task(&[]));
    shop.settle();
    assert!(shop.leader.why(id).contains("is running on worker"));
    shop.worker.request.transferring.extend(shop.held.keys());
    shop.settle();
    assert!(shop.leader.why(id).starts_with("attempt 1 is transferring a large value"));
}
