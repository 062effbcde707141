//! The division of the space, and the order in which it is freed.

use proto::api::ApiErrorKind;
use proto::operate::Quota;
use proto::task::TaskSpec;
use proto::value::{Reference, UploadStep};
use proto::worker::{SyncRequest, WorkerOutcome, hosted_session};
use proto::{AttemptId, Incarnation, TaskId};

use super::{Leader, cancel, inventory, rejection};
use crate::WorkerSync;
use crate::testing::LeaderCore;
use crate::testing::values::{MINUTE_MS, begin, enable, task_with};
use crate::testing::workers::{KIND, Worker, task};
use crate::values::uploads::UPLOADS_MAX;

fn step(bytes: u64, kind: Option<&str>, attempt: Option<AttemptId>, caller: &str) -> UploadStep {
    UploadStep::Begin { bytes, kind: kind.map(str::to_owned), attempt, caller: Some(caller.into()) }
}

/// Submits tasks with values of 10 bytes until an upload is rejected, and returns their number.
fn fill(leader: &mut Leader, kind: &str) -> usize {
    let mut count = 0;
    while let Ok(reference) = leader.try_upload(step(10, Some(kind), None, "ada")) {
        leader.submit(TaskSpec { kind: kind.to_owned(), ..task_with(&reference) });
        count += 1;
    }
    count
}

/// Runs a task with a value of 100 bytes.
fn finish(leader: &mut Leader, worker: &mut Worker, outcome: WorkerOutcome) -> (TaskId, Reference) {
    let reference = leader.upload(100);
    let key = Some(reference.id.random.to_string());
    let id = leader.submit(TaskSpec { idempotency_key: key, ..task_with(&reference) });
    let attempt = leader.starts(worker)[0];
    worker.end(attempt, outcome);
    leader.sync(worker);
    leader.pass(100);
    (id, reference)
}

fn worker() -> Worker {
    let mut worker = Worker::new("w", 1);
    worker.request.references = true;
    worker
}

fn retained<const N: usize>(leader: &Leader, tasks: &[(TaskId, Reference); N]) -> [bool; N] {
    tasks.each_ref().map(|(id, _)| leader.core.db().get(*id).is_some())
}

#[test]
fn a_backlog_leaves_room_for_other_kinds_and_for_results() {
    let mut leader = Leader::with_storage(800);
    assert_eq!(fill(&mut leader, KIND), 40);
    let unannounced = leader.upload(10);
    assert_eq!(rejection(&mut leader, task_with(&unannounced)).kind, ApiErrorKind::Full);
    assert_eq!(["b", "c", "d", "e", "f"].map(|kind| fill(&mut leader, kind)), [12, 4, 2, 1, 0]);

    let attempt = leader.starts(&mut worker())[0];
    let invented = AttemptId { number: 2, ..attempt };
    assert_eq!(leader.try_upload(step(1, None, Some(invented), "bob")).unwrap_err().kind, ApiErrorKind::Full);
    assert!(leader.try_upload(step(201, None, Some(attempt), "bob")).is_err());
    assert!(leader.try_upload(step(200, None, Some(attempt), "bob")).is_ok());
    assert_eq!(leader.try_upload(begin(601)).unwrap_err().kind, ApiErrorKind::Invalid);
    let status = leader.values().0.status();
    assert_eq!((status.bytes, status.needed_bytes, status.rejected_uploads), (800, 800, 8));
}

#[test]
fn only_the_worker_of_an_attempt_uses_the_space_for_outcomes() {
    let embedded = hosted_session(&"n1".parse().unwrap(), Incarnation::from_u128(1)).principal.unwrap();
    let rows = [("token:shop", "token:shop", true), ("token:shop", "bob", false), (&*embedded, "", true)];
    for (principal, caller, is_admitted) in rows {
        let mut leader = Leader::with_storage(800);
        leader.submit(task(&[]));
        let worker = Worker::of(principal, "w", 1);
        let sync = WorkerSync {
            id: worker.id.clone(),
            principal: Some(principal.into()),
            request: SyncRequest { seq: 1, ..worker.request.clone() },
            bodies: [].into(),
            rejected: [].into(),
            uploads: [].into(),
        };
        leader.core.begin_sync(leader.now(), sync, leader.log_state).unwrap();
        let attempt = leader.respond(&worker).unwrap().starts[0].attempt;
        assert_eq!(leader.upload_step(step(700, None, Some(attempt), caller)).is_ok(), is_admitted);
    }
}

#[test]
fn one_caller_cannot_take_all_uploads() {
    for (bytes_max, bytes, expected) in [(800, 10, 40), (1 << 30, 1, UPLOADS_MAX)] {
        let mut leader = Leader::with_storage(bytes_max);
        let admitted = std::iter::from_fn(|| leader.upload_step(step(bytes, None, None, "ada")).ok());
        assert_eq!(admitted.count(), expected);
        assert!(leader.upload_step(step(bytes, None, None, "bob")).is_ok());
    }
}

#[test]
fn a_quota_counts_the_size_of_the_value() {
    let mut leader = Leader::with_storage(1 << 30);
    let quota = Quota { bytes: Some(1_500_000), ..Quota::default() };
    leader.core.engine.change_quotas(&[KIND], |settings| settings.set_quota(KIND, Some(quota)));
    let reference = leader.upload(1_000_000);
    let id = leader.submit(task_with(&reference));
    leader.commit(usize::MAX);
    leader.fail_over();
    assert!(rejection(&mut leader, task_with(&reference)).message.contains("use 1000000 of 1500000 bytes"));
    cancel(&mut leader, id);
    leader.submit(task_with(&reference));
}

#[test]
fn pressure_purges_successes_before_failures_and_respects_holds() {
    let (mut leader, mut worker) = (Leader::with_storage(1_000), worker());
    let outcomes = [WorkerOutcome::Failed; 2].into_iter().chain([WorkerOutcome::Succeeded; 3]);
    let tasks = Vec::from_iter(outcomes.map(|outcome| finish(&mut leader, &mut worker, outcome)));
    let tasks: [_; 5] = tasks.try_into().unwrap();
    leader.submit(TaskSpec { kind: "idle".to_owned(), ..task(&[tasks[2].0]) });
    leader.core.engine.hold(tasks[3].0, task_store::WAITER);
    leader.pass(3_000);
    assert_eq!(retained(&leader, &tasks), [true; 5]);

    let add = |leader: &mut Leader, kind: &str| {
        let reference = leader.upload(80);
        leader.submit(TaskSpec { kind: kind.to_owned(), ..task_with(&reference) });
        leader.pass(200);
    };
    add(&mut leader, "a");
    assert_eq!(retained(&leader, &tasks), [true, true, true, true, false]);
    let repeated = TaskSpec { idempotency_key: Some(tasks[4].1.id.random.to_string()), ..task(&[]) };
    assert!(
        matches!(leader.try_submit(repeated), proto::api::Submitted::Existing { id, .. } if id == tasks[4].0)
    );
    add(&mut leader, "b");
    assert_eq!(retained(&leader, &tasks), [true, true, true, true, false], "a client waits only briefly");
    leader.jump(MINUTE_MS);
    assert_eq!(retained(&leader, &tasks), [true, true, true, false, false]);
    add(&mut leader, "c");
    assert_eq!(retained(&leader, &tasks), [false, true, true, false, false]);

    let error = leader.upload_step(begin(80)).unwrap_err();
    assert!(error.kind == ApiErrorKind::Full && error.message.contains("(300 are freed within"), "{error:?}");
    let (now, (values, db)) = (leader.now(), leader.values());
    let status = values.survey(now, db);
    assert!(status.is_full && status.recent_bytes == 300, "{status:?}");
    assert!(status.freed_in_ms.is_some_and(|ms| (8 * MINUTE_MS..9 * MINUTE_MS).contains(&ms)), "{status:?}");
    assert_eq!(leader.sweep().delete, []);
    leader.jump(10 * MINUTE_MS);
    assert!(leader.sweep().delete.contains(&tasks[4].1.id));
    assert!(!leader.values().0.status().is_full);
    assert!(leader.upload_step(begin(80)).is_ok());
}

#[test]
fn pressure_waits_for_the_archive() {
    let mut leader = Leader::with(|settings| {
        enable(settings, 160);
        settings.archive_backlog_bytes = Some(1);
    });
    let tasks = [finish(&mut leader, &mut worker(), WorkerOutcome::Succeeded)];
    leader.pass(3_000);
    assert_eq!(retained(&leader, &tasks), [true]);
    let (now, batch) = (leader.now(), leader.core.engine.open_batch().unwrap().unwrap());
    leader.core.engine.batch_archived(now, batch.id, &[]);
    leader.pass(200);
    assert_eq!(retained(&leader, &tasks), [false]);
}

#[test]
fn a_small_disk_lowers_the_limit() {
    let mut leader = Leader::with_storage(1 << 30);
    leader.values().0.next_sweep(Some(0));
    let reference = leader.upload(100);
    inventory(&mut leader, &[], &[super::stored(&reference)]);
    leader.values().0.next_sweep(Some(20));
    let error = leader.upload_step(step(10, None, None, "bob")).unwrap_err();
    assert!(error.kind == ApiErrorKind::Full && error.message.contains("disk"), "{error:?}");
    let status = leader.values().0.status();
    assert_eq!((status.is_full, status.disk_bytes_max), (true, Some(120)));
    leader.values().0.next_sweep(Some(1_000));
    assert!(!leader.values().0.status().is_full);
    assert!(leader.upload_step(step(10, None, None, "bob")).is_ok());
}
