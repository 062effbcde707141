use std::time::Duration;

use attempts::attempt_id;
use placement::Fleet;
use proto::job::Job;
use proto::task::{Rate, TaskSpec};
use proto::{Epoch, TaskId};
use task_store::Owner;

use super::*;
use crate::testing::at;
use crate::testing::queue_keys::{rules, task, unique};

/// Stores the tasks, in the order of their submission, and returns their IDs.
fn insert<const N: usize>(db: &mut Database, specs: [TaskSpec; N]) -> [TaskId; N] {
    let mut number = 0;
    specs.map(|spec| {
        number += 1;
        let id = TaskId::from_u128(number << 64);
        db.insert(Task::new(id, spec, None, 0));
        id
    })
}

fn limited(key: &str, max: u32) -> TaskSpec {
    let mut spec = task(|_| ());
    rules(&mut spec).limits.push(Limit { key: key.to_owned(), max });
    spec
}

fn fleet() -> Fleet {
    Fleet::new(Epoch(1), Duration::from_secs(3), at(0).at)
}

#[test]
fn a_task_waits_until_a_conflicting_attempt_releases_its_keys() {
    let rows = [
        ("same lock", limited("db", 1), limited("db", 1), true),
        ("other lock", limited("db", 1), limited("disk", 1), false),
        ("limit with room", limited("db", 2), limited("db", 2), false),
        ("the waiting task's maximum applies", limited("db", 2), limited("db", 1), true),
        ("same unique key", unique(), unique(), true),
        ("unique key of another kind", unique(), TaskSpec { kind: "other".to_owned(), ..unique() }, false),
    ];
    for (row, first, second, waits) in rows {
        let mut db = Database::default();
        let [running, queued] = insert(&mut db, [first, second]);
        let jobs = JobCatalog::default();
        let queued = db.get(queued).unwrap();
        let mut conditions = StartConditions::default();

        let keys = conditions.acquire(&db, &jobs, attempt_id(running, 1));
        let limit = conditions.hold(at(0), &db, &jobs, queued);
        assert_eq!(limit.as_ref().map(|limit| &limit.key), waits.then(|| &keys[0]), "{row}");

        conditions.release(attempt_id(running, 1), &keys);
        assert_eq!(conditions.hold(at(0), &db, &jobs, queued), None, "{row}");
    }
}

#[test]
fn a_rate_holds_tasks_until_its_period_has_passed() {
    let spec = task(|keys| keys.rate = Some(Rate::new(2, Duration::from_secs(10))));
    let task = Task::new(TaskId::from_u128(1), spec, None, 0);
    let mut conditions = StartConditions::default();
    for ms in [1_000, 4_000] {
        assert_eq!(conditions.hold_for_rate(at(ms), &task), None);
        conditions.assigned(at(ms), &task);
    }
    let limit = conditions.hold_for_rate(at(5_000), &task).unwrap();
    assert_eq!(conditions.next_rate_timer(), Some(at(11_000).at));
    assert_eq!(conditions.take_due_rates(at(10_999)), [""; 0]);
    assert_eq!(conditions.take_due_rates(at(11_000)), [limit.key]);
    assert_eq!(conditions.hold_for_rate(at(11_000), &task), None);
}

#[test]
fn a_lock_goes_to_the_older_queued_task_of_another_kind() {
    let of_kind = |kind: &str| {
        let mut spec = TaskSpec { kind: kind.to_owned(), ..limited("db", 1) };
        rules(&mut spec).worker = true;
        spec
    };
    for (kind, is_queued, yields) in [("b", true, true), ("b", false, false), ("a", true, false)] {
        let mut db = Database::default();
        let [older, newer] = insert(&mut db, [of_kind("a"), of_kind(kind)]);
        let mut conditions = StartConditions::default();
        for id in [older, newer] {
            conditions.queued(db.get(id).unwrap());
        }
        if !is_queued {
            conditions.dequeued(db.get(older).unwrap());
        }
        let found = conditions.older_lock_user(&db, &fleet(), newer).map(Task::id);
        assert_eq!(found, yields.then_some(older), "{kind}, {is_queued}");
    }
}

#[test]
fn a_limited_job_waits_for_the_run_of_a_removed_job() {
    let run_of = |job: &str| {
        let mut spec = task(|_| ());
        rules(&mut spec).job = Some(job.parse().unwrap());
        spec
    };
    for (concurrency, waits) in [(Some(1), true), (None, false)] {
        let mut db = Database::default();
        let [old, new] = insert(&mut db, [run_of("old"), run_of("new")]);
        let name = "new".parse().unwrap();
        db.put_entry(Owner::Jobs, &renames::added_entry(&name), &1_u64);
        let mut jobs = JobCatalog::default();
        jobs.insert(name, Job { concurrency, ..Job::default() });
        let mut conditions = StartConditions::default();

        let keys = conditions.acquire_for_run(&db, &jobs, old);
        let lock = conditions.run_lock(&db, &jobs, &fleet(), db.get(new).unwrap());
        assert_eq!(lock.is_some(), waits, "{concurrency:?}");

        conditions.release(locks::run_holder(old), &keys);
        assert_eq!(conditions.removed_keys, [].into());
    }
}
