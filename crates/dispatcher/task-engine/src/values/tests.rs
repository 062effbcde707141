//! Tests of acceptance, lifetime, space and inventories, with the engine but without controllers.

mod space;
mod workers;

use proto::api::{ApiErrorCode, ApiErrorKind, Submitted};
use proto::task::{TaskSpec, TaskState};
use proto::value::{Reference, StoredValue, Sweep, UploadStep, ValueId};
use proto::{ClusterId, Epoch, TaskId, level};
use task_store::Fingerprint;

use crate::testing::values::{MINUTE_MS, begin, enable, reference, task_with};
use crate::testing::workers::{KIND, task};
use crate::testing::{EngineOnly, LeaderCore, levels};

type Leader = crate::testing::workers::Leader<EngineOnly>;

const LARGE: u64 = 1 << 30;

fn rejection(leader: &mut Leader, spec: TaskSpec) -> proto::api::ApiError {
    match leader.try_submit(spec) {
        Submitted::Refused(error) => error,
        other => panic!("{other:?}"),
    }
}

fn is_stale(leader: &mut Leader, reference: &Reference) -> bool {
    rejection(leader, task_with(reference)).code == Some(ApiErrorCode::StaleValue)
}

fn cancel(leader: &mut Leader, id: TaskId) {
    let now = leader.now();
    leader.core.engine.cancel_task(now, id).unwrap();
}

fn stored(reference: &Reference) -> StoredValue {
    StoredValue { id: reference.id, bytes: reference.bytes, released_ms: None }
}

fn record(leader: &mut Leader, serial: u64, owned: &[ClusterId], listed: &[StoredValue]) {
    let now = leader.now();
    let (values, _) = leader.values();
    values.record_inventory(now, serial, owned, listed);
    let mut after = values.review_inventory(serial, None);
    while after.is_some() {
        after = values.review_inventory(serial, after);
    }
}

fn inventory(leader: &mut Leader, owned: &[ClusterId], listed: &[StoredValue]) {
    let serial = leader.values().0.begin_inventory();
    record(leader, serial, owned, listed);
}

fn missing(leader: &mut Leader) -> Vec<TaskId> {
    let (values, db) = leader.values();
    values.missing(db, None).tasks.iter().map(|it| it.task).collect()
}

#[test]
fn only_offered_and_named_references_are_accepted() {
    let mut leader = Leader::with(|settings| {
        enable(settings, LARGE);
        settings.payload_inline_max = 16;
    });
    let unfinished = reference(leader.upload_step(begin(9)).unwrap());
    let (named, offered) = (leader.upload(9), leader.upload(9));
    let id = leader.submit(task_with(&named));
    let submission = proto::api::Submission { id: TaskId::from_u128(5), spec: task_with(&offered) };
    assert!(!leader.core.engine.needs_body(&submission));
    let (mut smaller, mut invented) = (named.clone(), offered.clone());
    smaller.bytes = 1;
    invented.id.random += 1 << 100;
    assert!([unfinished, smaller, invented].iter().all(|reference| is_stale(&mut leader, reference)));

    leader.commit(usize::MAX);
    leader.fail_over();
    assert!(is_stale(&mut leader, &offered), "an offer ends with its term");
    assert_ne!(leader.submit(task_with(&named)), id);
    let expired = leader.upload(9);
    leader.jump(15 * MINUTE_MS);
    assert!(is_stale(&mut leader, &expired));
    assert_eq!(leader.sweep(), Sweep { release: Vec::new(), delete: vec![expired.id] });
}

#[test]
fn an_upload_expires_after_its_latest_step_and_is_immutable_once_finished() {
    let mut leader = Leader::with_storage(LARGE);
    let [kept, idle, aborted] = [(); 3].map(|()| leader.upload_step(begin(9)).unwrap());
    leader.upload_step(UploadStep::Abort(aborted.id)).unwrap();
    leader.jump(MINUTE_MS);
    assert_eq!(leader.upload_step(UploadStep::Continue(kept.id)), Ok(kept));
    leader.jump(MINUTE_MS);
    assert_eq!(leader.sweep().delete, [idle.id, aborted.id]);
    assert_eq!(leader.upload_step(UploadStep::Finish(reference(idle))), Err(proto::value::stale()));

    let mut truncated = reference(kept);
    truncated.bytes -= 1;
    assert_eq!(leader.upload_step(UploadStep::Finish(truncated)).unwrap_err().kind, ApiErrorKind::Invalid);
    for _ in 0..2 {
        assert_eq!(leader.upload_step(UploadStep::Finish(reference(kept))), Ok(kept));
    }
    assert_eq!(leader.upload_step(UploadStep::Continue(kept.id)), Err(proto::value::stale()));
    leader.submit(task_with(&reference(kept)));
    leader.upload_step(UploadStep::Abort(kept.id)).unwrap();
    assert_eq!(leader.sweep(), Sweep::default());
}

#[test]
fn a_reference_needs_storage_and_the_feature_level() {
    let reference = Leader::with_storage(LARGE).upload(9);
    let mut leader = Leader::with(|settings| settings.levels = levels(level::SEVENTH));
    assert!(rejection(&mut leader, task_with(&reference)).message.contains("archive.url"));
    let mut leader = Leader::with(|settings| {
        enable(settings, LARGE);
        settings.levels = levels(level::SIXTH);
    });
    let error = rejection(&mut leader, task_with(&reference));
    assert_eq!((error.kind, error.code), (ApiErrorKind::Conflict, None));
}

#[test]
fn a_repeated_submission_is_compared_by_content_even_if_its_reference_is_stale() {
    let mut leader = Leader::with_storage(LARGE);
    let keyed =
        |reference: &Reference| TaskSpec { idempotency_key: Some("k".into()), ..task_with(reference) };
    let (first, mut second) = (leader.upload(9), leader.upload(9));
    let id = leader.submit(keyed(&first));
    leader.jump(20 * MINUTE_MS);
    assert_eq!(leader.try_submit(keyed(&second)), Submitted::Existing { id, state: TaskState::Queued });
    assert_eq!(leader.core.db().differs(id, Fingerprint::of(&keyed(&second))), Some(false));
    second.digest[31] ^= 1;
    assert_eq!(leader.core.db().differs(id, Fingerprint::of(&keyed(&second))), Some(true));
}

#[test]
fn a_replaced_payload_is_marked_at_once_and_deleted_after_the_retention() {
    let mut leader = Leader::with_storage(LARGE);
    let debounced = |reference: &Reference| {
        let mut spec = task_with(reference);
        let keys = spec.rules.get_or_insert_default().keys.get_or_insert_default();
        keys.unique = Some("report".into());
        keys.debounce_ms = Some(1_000);
        spec
    };
    let (first, second) = (leader.upload(9), leader.upload(9));
    leader.submit(debounced(&first));
    assert!(matches!(leader.try_submit(debounced(&second)), Submitted::Existing { .. }));
    assert_eq!(leader.sweep(), Sweep { release: vec![(first.id, leader.ms)], delete: Vec::new() });
    assert!(is_stale(&mut leader, &first));
    leader.jump(59 * MINUTE_MS);
    assert_eq!(leader.sweep(), Sweep::default());
    leader.jump(MINUTE_MS);
    for _ in 0..2 {
        assert_eq!(leader.values().0.next_sweep(None).delete, [first.id], "repeated until it is confirmed");
    }
    leader.sweep();
    assert_eq!((leader.values().0.status().count, leader.values().0.status().needed_bytes), (1, 9));
}

#[test]
fn a_sweep_spares_later_terms_and_predecessors_that_are_not_adopted() {
    let mut leader = Leader::with_storage(LARGE);
    leader.jump(100 * MINUTE_MS);
    let [own, adopted, other] = [1, 2, 3].map(ClusterId::from_u128);
    let value = |cluster, epoch| StoredValue {
        id: ValueId { cluster, epoch: Epoch(epoch), random: 0 },
        bytes: 9,
        released_ms: Some(0),
    };
    let listed = [value(own, 1), value(adopted, 9), value(own, 2), value(other, 1)];
    inventory(&mut leader, &[own, adopted], &listed);
    leader.jump(9 * MINUTE_MS);
    assert_eq!(leader.sweep(), Sweep::default(), "an old marker does not shorten the grace period");
    leader.jump(MINUTE_MS);
    let serial = leader.values().0.begin_inventory();
    assert_eq!(leader.sweep().delete, [listed[0].id, listed[1].id]);
    record(&mut leader, serial, &[own, adopted], &listed);
    assert_eq!(
        leader.values().0.status().count,
        0,
        "a listing does not revive values that were deleted during it"
    );
}

#[test]
fn an_inventory_reports_only_the_values_that_it_should_have_found() {
    let mut leader = Leader::with_storage(LARGE);
    let [intact, truncated, absent, offered] = [(); 4].map(|()| leader.upload(9));
    let ids = [&intact, &truncated, &absent].map(|reference| leader.submit(task_with(reference)));
    // Only the payloads and results of worker tasks are references.
    let mut invented = intact.clone();
    invented.id.random += 1 << 100;
    leader.submit(TaskSpec { payload: format!("[\"{}\"]", invented.text()).into_bytes(), ..task(&[]) });
    leader.submit(TaskSpec::new(KIND, invented.text().into_bytes()));

    let (now, serial) = (leader.now(), leader.values().0.begin_inventory());
    let later = leader.upload(9);
    let listed = [stored(&intact), StoredValue { bytes: 8, ..stored(&truncated) }, stored(&offered)];
    leader.values().0.record_inventory(now, serial, &[], &listed);
    leader.submit(task_with(&later));
    leader.submit(task_with(&offered));
    record(&mut leader, serial, &[], &[]);
    assert_eq!(missing(&mut leader), [ids[2], ids[1]]);
    let status = leader.values().0.status();
    assert_eq!((status.missing, status.count, status.bytes), (2, 5, 45));

    inventory(&mut leader, &[], &[&intact, &truncated, &offered, &later].map(stored));
    assert_eq!(missing(&mut leader), [ids[2]]);
    cancel(&mut leader, ids[2]);
    leader.jump(60 * MINUTE_MS);
    assert_eq!(leader.values().0.status().missing, 0);
}

#[test]
fn large_catalogs_are_reviewed_and_swept_in_slices() {
    let mut leader = Leader::with_storage(LARGE);
    let id = |random| ValueId { cluster: ClusterId::from_u128(1), epoch: Epoch(0), random };
    let listed = Vec::from_iter((0..5_000).map(|n| StoredValue { id: id(n), bytes: 1, released_ms: None }));
    inventory(&mut leader, &[], &listed);
    inventory(&mut leader, &[], &listed[..1_500]);
    let (values, _) = leader.values();
    assert_eq!(values.status().count, 1_500);
    let (first, second) = (values.next_sweep(None).release, values.next_sweep(None).release);
    assert_eq!((first.len(), second[0].0), (1_000, id(1_000)), "failing operations do not block the others");
}
