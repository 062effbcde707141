//! Tests of the database as a whole, and fixtures for the tests of its parts.

mod archiving;
mod eviction;
mod isolation;
mod sizes;

use std::time::Duration;

use coord::log::Live;
use proto::api::{ApiErrorKind, ListFilter};
use proto::task::TaskSpec;

use super::*;
use crate::retention::Retention;

/// Returns the size of a test: `short` by default, and `long` if the environment variable `TASKD_LONG` is set.
pub(crate) fn sized<T>(short: T, long: T) -> T {
    if std::env::var_os("TASKD_LONG").is_some() { long } else { short }
}

/// Returns the database that the next leader would read from the log.
pub(super) fn replayed(database: &mut Database) -> Database {
    for id in database.iter().map(|task| task.id).collect::<Vec<_>>() {
        database.dirty.insert(id);
    }
    database.keys_dirty.extend(database.kept_keys.keys().copied());
    let changes = database.take_changes();
    let live =
        changes.into_iter().filter_map(|c| Some(Live { key: c.key, revision: c.revision, body: c.body? }));
    Database::replay(live).expect("readable")
}

pub(crate) fn task(id: u128, state: TaskState, finished_ms: Option<u64>) -> Task {
    let spec = TaskSpec::new("noop", vec![1, 2]);
    Task { state, finished_ms, ..Task::new(TaskId::from_u128(id), spec, None, 1) }
}

#[test]
fn prefixes_find_one_task_or_say_why_not() {
    let mut database = Database::default();
    for id in [0x1234_5678 << 96, 0x1234_9999 << 96, 0xffff_0000 << 96, 7] {
        database.insert(task(id, TaskState::Queued, None));
    }
    let find = |prefix: &str| database.find(prefix).map(|task| task.id.as_u128()).map_err(|e| e.kind);
    assert_eq!(find("1234"), Err(ApiErrorKind::Ambiguous));
    assert_eq!(find("12345"), Ok(0x1234_5678 << 96));
    assert_eq!(find("FFFF-0"), Ok(0xffff_0000 << 96));
    assert_eq!(find("00000000000000000000000000000007"), Ok(7));
    assert_eq!(find("aaaa"), Err(ApiErrorKind::NotFound));
    for bad in ["123", "", "12x4", "-----", &"0".repeat(33)] {
        assert_eq!(find(bad), Err(ApiErrorKind::Invalid), "{bad:?}");
    }
}

#[test]
fn a_replay_of_what_was_written_is_the_same_database() {
    let mut database = Database::default();
    database.granted(Duration::from_secs(30));
    for id in 1..=5 {
        database.insert(task(id, TaskState::Queued, None));
    }
    database.change(TaskId::from_u128(3), |task| {
        task.state = TaskState::Failed;
        task.finished_ms = Some(9);
    });
    database.change(TaskId::from_u128(4), |task| {
        task.state = TaskState::Succeeded;
        task.finished_ms = Some(4);
    });
    let day = Retention { age: Duration::from_millis(1), ..Retention::default() };
    assert_eq!(database.expire(&day, 6, 10).len(), 1);
    let changes = database.take_changes();
    assert!(!database.is_dirty());
    let buried: Vec<_> = changes.iter().filter(|c| c.body.is_none()).map(|c| c.key).collect();
    assert_eq!(buried, [4], "it ended before the limit");
    let live =
        changes.into_iter().filter_map(|c| Some(Live { key: c.key, revision: c.revision, body: c.body? }));
    let replayed = Database::replay(live).expect("readable");
    assert_eq!(replayed.meta(), database.meta());
    assert!(replayed.iter().eq(database.iter()));
    assert_eq!(replayed.counts(), [(TaskState::Queued, 4 - 1), (TaskState::Failed, 1)]);
    let filter = ListFilter { limit: Some(2), ..ListFilter::default() };
    let page = replayed.list(&filter).expect("listed");
    assert_eq!(page.tasks.iter().map(|t| t.id.as_u128()).collect::<Vec<_>>(), [5, 3]);
    assert_eq!(page.total, Some(4));
    assert!(page.tasks[0].spec.payload.is_empty(), "lists come without payloads");
}

#[test]
fn a_forgotten_id_that_comes_back_is_newer_than_its_tombstone() {
    let mut database = Database::default();
    database.begin(Epoch(1));
    let mut newest = 0;
    for term in [1, 1, 2] {
        if term == 2 {
            // The next leader replays only live records, so it does not see the tombstones.
            database = Database::replay(vec![]).expect("readable");
            database.begin(Epoch(term));
        }
        database.insert(task(7, TaskState::Queued, None));
        for _ in 0..9 {
            database.change(TaskId::from_u128(7), |task| task.finished_ms = Some(1));
        }
        for _ in 0..2 {
            let change = database.take_changes().pop().expect("something changed");
            assert!(change.revision > newest, "the log would skip {change:?} after {newest}");
            newest = change.revision;
            database.expire(&Retention { count: 0, ..Retention::default() }, 0, 9);
        }
        database.take_changes();
    }
}

#[test]
fn damage_and_newer_formats_are_named() {
    let live = |body: Vec<u8>| vec![Live { key: 1, revision: 1, body: body.into() }];
    let error = Database::replay(live(vec![0xc1])).expect_err("damaged");
    assert!(error.to_string().contains("corrupt") && !error.is_newer(), "{error}");
    let newer = rmp_serde::to_vec_named(&std::collections::BTreeMap::from([("v", 3)])).expect("encodes");
    let error = Database::replay(live(newer)).expect_err("newer");
    assert!(error.to_string().contains("upgrade this node") && error.is_newer(), "{error}");
}
