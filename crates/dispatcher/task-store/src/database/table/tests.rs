use coord::log::{Change, Live};
use proto::operate::Quota;
use proto::task::{Condition, Dependency, TaskSpec, TaskState};
use proto::{ClusterId, Epoch, TaskId};

use super::*;
use crate::database::packing::{PACKED_STEPS_MAX, UNPACKED_MAX, UNRETAINED_MAX};
use crate::{Database, Retention};

const COUNT: usize = UNPACKED_MAX + 100;

fn id(number: usize) -> TaskId {
    TaskId::from_u128((number as u128 + 1).reverse_bits() | 1 << 64)
}

fn task(number: usize) -> Task {
    let mut spec = TaskSpec::new(["even", "odd"][number % 2], number.to_be_bytes().to_vec());
    spec.rules.get_or_insert_default().worker = true;
    Task::new(id(number), spec, None, 1)
}

fn backlog() -> Database {
    let mut db = Database::default();
    (0..COUNT).for_each(|number| db.insert(task(number)));
    db
}

fn sweep(db: &mut Database) -> usize {
    (0..256 / usize::from(SHARDS_PER_SWEEP)).for_each(|_| db.pack_tasks());
    unpacked(db)
}

fn unpacked(db: &Database) -> usize {
    db.tasks.select(|_, _| false).count()
}

fn replay(changes: Vec<Change>) -> Database {
    let live = |it: Change| Some(Live { key: it.key, revision: it.revision, body: it.body? });
    let mut db = Database::replay(changes.into_iter().filter_map(live)).unwrap();
    db.begin(Epoch(2));
    db
}

/// Returns ten worker tasks that finished at time 1, of which the first has failed.
fn finished() -> Database {
    let mut db = Database::default();
    db.enable_archive(ClusterId::from_u128(1), 1 << 20);
    for number in 0..10 {
        db.insert(task(number));
        let state = if number == 0 { TaskState::Failed } else { TaskState::Succeeded };
        db.change(id(number), |task| (task.state, task.finished_ms) = (state, Some(1)));
    }
    db
}

#[test]
fn packed_tasks_keep_their_content_and_their_charges() {
    let mut db = backlog();
    let before = Vec::from_iter(db.iter().cloned());
    db.take_changes();
    assert_eq!(unpacked(&db), 0);
    db.change_settings(|settings| {
        settings.set_quota("odd", Some(Quota { queued: Some(1), ..Quota::default() }))
    });
    db.recount_usage();
    assert_eq!(db.used("odd"), Used { queued: COUNT as u64 / 2, bytes: COUNT as u64 * 4 });
    assert_eq!(unpacked(&db), 0);

    assert!(db.iter().eq(&before));
    assert_eq!(sweep(&mut db), 0);
    for number in 0..COUNT {
        db.take_out(id(number)).unwrap();
    }
    assert_eq!(db.required_bytes(), 0);
}

#[test]
fn a_backlog_that_grows_gradually_packs_its_first_tasks() {
    let mut db = Database::default();
    for (count, task) in backlog().iter().enumerate() {
        db.insert(task.clone());
        db.take_changes();
        if count == UNPACKED_MAX - 1 {
            assert_eq!(sweep(&mut db), UNPACKED_MAX);
        }
    }
    assert_eq!(sweep(&mut db), UNRETAINED_MAX);
}

#[test]
fn a_sweep_loses_no_unwritten_change() {
    let mut db = backlog();
    db.take_changes();
    db.change(id(0), |task| task.isolated = true);
    db.hold(id(1), crate::WAITER);
    assert_eq!(sweep(&mut db), 1);
    db.take_changes();
    assert_eq!(db.list(&Default::default()).unwrap().tasks.len(), 1_000);
    assert_eq!(unpacked(&db), 0);
    assert!(db.get(id(0)).unwrap().isolated && db.get(id(1)).unwrap().held_until_ms > 0);
}

#[test]
fn a_new_leader_packs_the_backlog_after_its_recovery() {
    let mut db = replay(backlog().take_changes());
    (0..COUNT).for_each(|number| db.charge(id(number)));
    assert_eq!((unpacked(&db), sweep(&mut db)), (COUNT, UNRETAINED_MAX));
    for number in 0..COUNT {
        db.take_out(id(number)).unwrap();
    }
    assert_eq!(db.required_bytes(), 0);
}

#[test]
fn finished_tasks_are_packed_and_keep_their_retention() {
    let mut db = finished();
    let batch = db.open_batch(Epoch(1)).unwrap();
    db.confirm_batch(batch.id);
    db.take_changes();
    let (before, bytes) = (Vec::from_iter(db.iter().cloned()), db.finished_bytes());
    assert_eq!(sweep(&mut db), 10);
    db.set_wall(10_000);
    assert_eq!((sweep(&mut db), db.finished_bytes()), (0, bytes));
    assert!(db.iter().eq(&before));

    db.hold(id(1), crate::WAITER);
    assert_eq!(sweep(&mut db), 0);
    let retention = Retention { age: crate::FRESH, ..Retention::default() };
    assert_eq!(db.expire(&retention, 10_000, 100).len(), 8);
    assert!(db.get(id(0)).is_some() && db.get(id(1)).is_some());
}

#[test]
fn a_new_leader_decodes_only_the_finished_tasks_that_it_needs() {
    let mut db = finished();
    let batch = db.open_batch(Epoch(1)).unwrap();
    db.confirm_batch(batch.id);
    db.change(id(1), |task| task.finished_ms = Some(2));
    let mut consumer = task(10);
    consumer.spec.rules.get_or_insert_default().after =
        vec![Dependency { task: id(2), on: Condition::Success }];
    db.insert(consumer);

    let mut db = replay(db.take_changes());
    assert_eq!(unpacked(&db), 2, "the failure and the consumer");
    db.enable_archive(ClusterId::from_u128(1), 1 << 20);
    assert_eq!((db.open_batch(Epoch(2)).unwrap().tasks, unpacked(&db)), (vec![id(1)], 3));
    db.retain_inputs(id(10));
    db.set_wall(10_000);
    assert_eq!(sweep(&mut db), 1, "the consumer");
    let mut needed = Vec::from_iter(db.iter_for_recovery().map(Task::order));
    needed.sort_unstable();
    assert_eq!(needed, [0, 2, 10]);
}

#[test]
fn a_waiting_workflow_is_packed_with_its_progress() {
    let mut db = backlog();
    let mut spec = task(COUNT).spec;
    spec.rules.get_or_insert_default().workflow = true;
    db.insert(Task::new(id(COUNT), spec, None, 1));
    db.change(id(COUNT), |task| task.state = TaskState::Running);
    db.take_changes();
    let progress = Progress::new(None, Some("waiting for a signal"));
    db.note_progress(id(COUNT), progress.clone());
    assert_eq!(sweep(&mut db), 0);
    assert_eq!(db.tasks.weights().map(|(_, used)| used.queued).sum::<u64>(), COUNT as u64);
    assert_eq!(db.get(id(COUNT)).unwrap().view(false).progress, Some(progress));
}

#[test]
fn reading_a_large_run_decodes_a_bounded_number_of_steps() {
    let mut db = Database::default();
    db.insert(task(0));
    for number in 1..=PACKED_STEPS_MAX + 5 {
        let mut step = task(number);
        let of = serde_json::json!({"run": id(0), "step": "items", "round": 0});
        step.spec.rules.get_or_insert_default().step = serde_json::from_value(of).unwrap();
        (step.state, step.finished_ms) = (TaskState::Succeeded, Some(1));
        db.insert(step);
    }
    db.take_changes();
    db.set_wall(10_000);
    assert_eq!(sweep(&mut db), 1 + 5);
}
