use std::sync::Arc;

use placement::Waiting;
use proto::task::TaskState;
use task_store::{Returned, Transition};

use super::exemptions::Waits;
use super::workflows::{Applicant, Shortage};
use super::*;
use crate::testing::at;
use crate::testing::workers::task;

const RESERVE_BYTES: u64 = 16_000;

fn id(number: u128) -> TaskId {
    TaskId::from_u128(number << 64)
}

/// Adds a task, and writes it so that its account is charged.
fn insert(db: &mut Database, number: u128, spec: TaskSpec) {
    db.insert(Task::new(id(number), spec, None, 0));
    db.take_changes();
}

/// Returns a database in which the account of [`task`] uses about 30 kB.
fn database() -> Database {
    let mut db = Database::default();
    insert(&mut db, 1, TaskSpec { payload: vec![b'x'; 30_000], ..task(&[]) });
    db
}

fn of_other_account() -> TaskSpec {
    TaskSpec { kind: "other".to_owned(), ..task(&[]) }
}

fn measured(db: &Database, budget_bytes: u64, limit: Option<LogLimit>) -> LogSpace {
    let bytes = db.required_bytes();
    let log = LogStatus { bytes, live_bytes: bytes, budget_bytes, segments: 1, limit, key_bytes: None };
    let mut space = LogSpace::default();
    space.measure(db, log, RESERVE_BYTES, Retention::default());
    space
}

#[test]
fn a_small_account_may_use_a_quarter_of_the_free_reserve() {
    let db = database();
    let rows = [
        ("room in the budget", task(&[]), 0, 5_000, 4_000, Some(1_000)),
        ("large account", task(&[]), 0, 0, 100, None),
        ("whole allowance", of_other_account(), 0, 0, 4_000, Some(0)),
        ("beyond the allowance", of_other_account(), 0, 0, 4_001, None),
        ("half of the reserve is used", of_other_account(), 8_000, 0, 2_000, Some(0)),
        ("beyond the reduced allowance", of_other_account(), 8_000, 0, 2_001, None),
    ];
    for (row, spec, excess, room, bytes, expected) in rows {
        let space = measured(&db, db.required_bytes() - excess, None);
        assert_eq!(space.admit_bytes(&db, room, &spec, bytes), expected, "{row}");
    }
}

#[test]
fn pressure_rises_with_the_fill_level() {
    let db = database();
    let used = db.required_bytes();
    let rows = [
        (2 * used, None, false, true),
        (used, None, true, true),
        (used - 9_000, None, true, true),
        (used - 7_000, Some(LogLimit::Quota), true, true),
        (used - 9_000, Some(LogLimit::Quota), true, false),
    ];
    for (budget_bytes, limit, trims, archive_has_space) in rows {
        let pressure = measured(&db, budget_bytes, limit).pressure(&db).unwrap();
        let found = (pressure.trim_above_bytes.is_some(), pressure.archive_has_space);
        assert_eq!(found, (trims, archive_has_space), "{budget_bytes}, {limit:?}");
    }
}

#[test]
fn a_full_disk_is_named_in_the_error() {
    let mut space = LogSpace::default();
    assert!(space.full_error().message.contains("tasks.log_bytes_budget"));
    space.set_limiting_disk(Some(KeeperDisk { dir: Arc::from("/keeper"), is_full: true }));
    assert!(space.is_disk_full() && space.full_error().message.contains("/keeper"));
}

#[test]
fn workflows_that_have_begun_continue_up_to_the_ceiling() {
    let db = database();
    let used = db.required_bytes();
    let rows = [
        (used, false, Ok(())),
        (used - 1, false, Err(Shortage::Budget)),
        (used - RESERVE_BYTES, true, Ok(())),
        (used - RESERVE_BYTES - 1, true, Err(Shortage::Ceiling)),
    ];
    for (budget_bytes, has_begun, expected) in rows {
        let account = Account::in_log(&task(&[]));
        let applicant = Applicant { account, has_begun, has_waited: false, decision_bytes: 0 };
        let found = measured(&db, budget_bytes, None).check_workflow_space(&db, applicant, false);
        assert_eq!(found, expected, "{budget_bytes}, {has_begun}");
    }
}

#[test]
fn a_held_producer_is_exempted_unless_it_waits_for_a_lock() {
    // The consumer keeps the large result of the first producer in the log until the second one has run.
    let mut db = Database::default();
    insert(&mut db, 1, task(&[]));
    insert(&mut db, 2, task(&[]));
    let mut consumer = Task::new(id(3), task(&[id(1), id(2)]), None, 0);
    consumer.wait_for(consumer.spec.rules().after[1..].to_vec(), false);
    db.insert(consumer);
    db.change(id(1), |task| task.transition(Transition::Start));
    db.note_returned(id(1), Some(Returned::Result("x".repeat(30_000).into())));
    db.change(id(1), |task| task.finish(TaskState::Succeeded, 0));
    db.take_changes();

    for is_locked in [false, true] {
        let mut space = measured(&db, db.required_bytes() - 1, None);
        let limit = space.hold(&db, id(2)).unwrap();
        assert_eq!(space.lift_holds(), BTreeSet::from([limit.key]));

        let lock_holders = |_: &Task| is_locked.then(Vec::new);
        let waits = Waits { delays: &Waiting::default(), lock_holders: &lock_holders };
        let exempt = space.review_exemptions(at(1), &db, waits);
        assert_eq!(exempt, Vec::from_iter((!is_locked).then_some(id(2))));
        assert_eq!(space.hold(&db, id(2)).is_some(), is_locked);
        assert_eq!(space.review_exemptions(at(1_000), &db, waits), [], "an exemption is returned once");
    }
}
