//! A flood of one kind evicts nothing of a kind that is within its share.

use std::collections::BTreeMap;
use std::time::Duration;

use coord::log::Live;
use proto::task::{Condition, Dependency, TaskState};
use proto::{ClusterId, Epoch, TaskId};

use super::task;
use crate::{Database, Retention, Task};

/// A leader with its log.
#[derive(Default)]
struct Leader {
    db: Database,
    log: BTreeMap<u128, Live>,
    retention: Retention,
    now_ms: u64,
}

impl Leader {
    fn new(retention: Retention) -> Self {
        let mut leader = Self { retention, ..Self::default() };
        leader.fail_over();
        leader
    }

    fn fail_over(&mut self) {
        self.commit();
        self.db = Database::replay(self.log.values().cloned()).expect("readable");
        self.db.begin(Epoch(self.now_ms + 1));
        self.db.store_final_states(true);
    }

    fn commit(&mut self) {
        for change in self.db.take_changes() {
            match change.body {
                Some(body) => {
                    self.log.insert(change.key, Live { key: change.key, revision: change.revision, body })
                }
                None => self.log.remove(&change.key),
            };
        }
    }

    fn purge(&mut self) {
        self.commit();
        self.db.expire(&self.retention, self.now_ms, 64);
    }

    /// Adds successful tasks, modified by `change`, and purges after each.
    fn finish(&mut self, kind: &str, count: usize, change: impl Fn(&mut Task)) -> Vec<TaskId> {
        let finish = |_| {
            self.now_ms += 1;
            let mut task = task(self.now_ms.into(), TaskState::Succeeded, Some(self.now_ms));
            (task.spec.kind, task.spec.payload) = (kind.to_owned(), vec![7; 500]);
            change(&mut task);
            let id = task.id;
            self.db.insert(task);
            self.purge();
            id
        };
        (0..count).map(finish).collect()
    }

    fn retained(&self, ids: &[TaskId]) -> usize {
        ids.iter().filter_map(|id| self.db.get(*id)).count()
    }
}

fn command(_: &mut Task) {}

fn result(task: &mut Task) {
    task.spec.rules.get_or_insert_default().worker = true;
}

fn dead_letter(task: &mut Task) {
    result(task);
    task.state = TaskState::Failed;
}

fn held(task: &mut Task) {
    task.held_until_ms = u64::MAX;
}

/// Makes every `length`th task a failure, and each other one a cancelled dependent of the task before it.
fn chain(task: &mut Task, length: u128) {
    let previous = task.id.as_u128() - 1;
    if previous.is_multiple_of(length) {
        return dead_letter(task);
    }
    (task.state, task.note) = (TaskState::Cancelled, Some("its prerequisite did not succeed".into()));
    let dependency = Dependency { task: TaskId::from_u128(previous), on: Condition::Success };
    task.spec.rules.get_or_insert_default().after.push(dependency);
}

#[test]
fn finished_tasks_of_every_group_survive_a_flood_of_every_group() {
    let groups: [fn(&mut Task); 5] = [command, result, dead_letter, held, |task| chain(task, 4)];
    for count in [30, 10_000] {
        for (row, light) in groups.into_iter().enumerate() {
            for (column, flood) in groups.into_iter().enumerate() {
                let mut leader = Leader::new(Retention {
                    count,
                    failed_count: count,
                    bytes: 80_000,
                    ..Retention::default()
                });
                let ids = leader.finish("pay", 4, light);
                leader.finish("hook", 160, flood);
                leader.fail_over();
                leader.finish("hook", 60, flood);
                assert_eq!(
                    leader.retained(&ids),
                    4,
                    "group {row} under a flood of group {column}, count {count}"
                );
                assert!(leader.db.finished_bytes() <= 80_000);
            }
        }
    }
}

#[test]
fn failures_keep_their_longer_retention_during_a_flood_of_several_kinds() {
    let base = Retention { age: Duration::ZERO, ..Retention::default() };
    for retention in [Retention { failed_count: 300, ..base }, Retention { bytes: 400_000, ..base }] {
        let mut leader = Leader::new(retention);
        let payments = leader.finish("pay", 5, dead_letter);
        let hooks: Vec<_> =
            (0..600).flat_map(|n| leader.finish(&format!("hook{}", n % 20), 1, dead_letter)).collect();
        assert_eq!(leader.retained(&payments), 5);
        assert!((250..350).contains(&leader.retained(&hooks)));
    }
}

#[test]
fn a_log_that_becomes_tight_evicts_only_the_large_kind() {
    let mut leader = Leader::new(Retention::default());
    let ids = [leader.finish("pay", 5, dead_letter), leader.finish("pay", 5, result)].concat();
    leader.finish("hook", 700, dead_letter);
    leader.retention.bytes = 50_000;
    (0..20).for_each(|_| leader.purge());
    assert_eq!(leader.retained(&ids), 10);
    assert!((49_000..=50_000).contains(&leader.db.finished_bytes()));
}

#[test]
fn a_chain_across_kinds_is_evicted_from_its_start() {
    let mut leader = Leader::new(Retention { count: 0, ..Retention::default() });
    let ids: Vec<_> =
        (0..90).flat_map(|n| leader.finish(["a", "b", "c"][n % 3], 1, |task| chain(task, 90))).collect();
    leader.fail_over();
    leader.retention = Retention { bytes: 10_000, ..Retention::default() };
    for _ in 0..10 {
        leader.purge();
        assert!(ids.is_sorted_by_key(|id| leader.db.get(*id).is_some()));
    }
    assert!(leader.db.finished_bytes() <= 10_000);
}

#[test]
fn idempotency_keys_and_final_states_survive_a_flood_under_the_next_leader() {
    let retention = Retention { count: 0, idempotency_count: 50, state_count: 100, ..Retention::default() };
    let keyed = |task: &mut Task| task.spec.idempotency_key = Some(task.id.to_string());
    let mut leader = Leader::new(retention);
    let payments = leader.finish("pay", 5, keyed);
    let mut hooks = leader.finish("hook", 200, keyed);
    leader.fail_over();
    hooks.extend(leader.finish("hook", 200, keyed));
    let keys =
        |ids: &[TaskId]| ids.iter().filter_map(|id| leader.db.by_key(&id.to_string(), &retention)).count();
    let states = |ids: &[TaskId]| ids.iter().filter_map(|id| leader.db.purged.get(*id)).count();
    assert_eq!((keys(&payments), states(&payments), keys(&hooks)), (5, 5, 45));
    assert!((95..127).contains(&states(&hooks)));
}

#[test]
fn a_full_archive_backlog_has_bounded_room_for_other_kinds() {
    let mut leader = Leader::new(Retention { count: 0, ..Retention::default() });
    leader.db.enable_archive(ClusterId::from_u128(1), 80_000);
    let bytes = |leader: &Leader| leader.db.archive_backlog().expect("enabled").bytes;
    leader.finish("hook", 200, command);
    assert!((79_000..=80_000).contains(&bytes(&leader)));
    let payments = leader.finish("pay", 5, command);
    assert_eq!(leader.retained(&payments), 5);
    (0..50).for_each(|kind| drop(leader.finish(&kind.to_string(), 2, command)));
    assert!(bytes(&leader) <= 90_000);
}
