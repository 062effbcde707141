//! Archiving under retention, retries and leader changes.

use std::collections::BTreeMap;

use coord::log::Live;
use proptest::prelude::*;
use proto::archive::BatchId;
use proto::task::{Condition, Dependency, TaskState};
use proto::{ClusterId, Epoch, TaskId};

use super::task;
use crate::{Database, Retention, Selection};

const CLUSTER: ClusterId = ClusterId::from_u128(1);

/// An archived task, and the time at which it finished.
type Row = (TaskId, Option<u64>);

/// A leader with its log, and an archive that stores the first version of each batch.
struct Cluster {
    db: Database,
    epoch: Epoch,
    bytes_max: Option<u64>,
    now_ms: u64,
    log: BTreeMap<u128, Live>,
    files: BTreeMap<(u64, Epoch), (Vec<Row>, u64)>,
}

impl Cluster {
    fn new(bytes_max: Option<u64>) -> Self {
        let (db, log, files) = Default::default();
        let mut cluster = Self { db, epoch: Epoch(0), bytes_max, now_ms: 1_800_000_000_000, log, files };
        cluster.elect(CLUSTER);
        cluster
    }

    fn elect(&mut self, cluster: ClusterId) {
        self.epoch.0 += 1;
        self.db = Database::replay(self.log.values().cloned()).expect("readable");
        self.db.set_wall(self.now_ms);
        self.db.begin(self.epoch);
        self.bytes_max.into_iter().for_each(|bytes_max| self.db.enable_archive(cluster, bytes_max));
    }

    /// Writes at most `count` of the pending changes.
    fn commit(&mut self, count: usize) {
        for change in self.db.take_changes().into_iter().take(count) {
            match change.body {
                Some(body) => {
                    self.log.insert(change.key, Live { key: change.key, revision: change.revision, body })
                }
                None => self.log.remove(&change.key),
            };
        }
    }

    fn finish(&mut self, id: u128, state: TaskState) {
        self.now_ms += 1;
        let (id, now_ms) = (TaskId::from_u128(id), self.now_ms);
        if self.db.get(id).is_none() {
            self.db.insert(task(id.as_u128(), TaskState::Queued, None));
        }
        self.db.change(id, |task| {
            if task.state.is_final() {
                task.transition(crate::Transition::Reopen);
            }
            task.finish(state, now_ms);
        });
    }

    fn expire(&mut self) {
        self.now_ms += 10;
        self.db.set_wall(self.now_ms);
        let retention = Retention { count: 0, failed_count: 0, ..Retention::default() };
        self.db.expire(&retention, self.now_ms, 1_000);
    }

    fn upload(&mut self) -> Option<BatchId> {
        let Selection { id, tasks, gap, .. } = self.db.open_batch(self.epoch)?;
        self.commit(usize::MAX);
        let rows = tasks.into_iter().map(|id| (id, self.db.get(id).expect("retained").finished_ms)).collect();
        self.files.entry((id.at_ms, id.epoch)).or_insert((rows, gap.map_or(0, |gap| gap.tasks)));
        Some(id)
    }

    fn drain(&mut self) {
        while let Some(id) = self.upload() {
            self.db.confirm_batch(id);
        }
    }

    fn rows(&self) -> Vec<Row> {
        let mut rows: Vec<_> = self.files.values().flat_map(|(rows, _)| rows.iter().copied()).collect();
        rows.sort_unstable();
        rows
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(super::sized(40, 3_000)))]

    #[test]
    fn every_outcome_is_archived_at_most_once_and_the_latest_always(steps in prop::collection::vec((0..8u8, 0..6usize), 1..60)) {
        let mut cluster = Cluster::new(Some(u64::MAX));
        let (mut next, mut latest) = (0, BTreeMap::new());
        for (step, argument) in steps {
            match step {
                0..=2 => {
                    // A retained failure is retried, and otherwise a new task finishes.
                    let failed = cluster.db.iter().find(|task| step == 0 && task.state == TaskState::Failed);
                    let id = failed.map_or(next + 1, |task| task.id.as_u128());
                    next = next.max(id);
                    cluster.finish(id, [TaskState::Failed, TaskState::Succeeded][argument % 2]);
                    cluster.commit(usize::MAX);
                    latest.insert(TaskId::from_u128(id), Some(cluster.now_ms));
                }
                3 => cluster.expire(),
                4 => drop(cluster.upload()),
                5 => cluster.upload().into_iter().for_each(|id| cluster.db.confirm_batch(id)),
                // The leader fails with an uncommitted batch or confirmation.
                _ => {
                    if step == 7 {
                        cluster.db.open_batch(cluster.epoch);
                    }
                    cluster.commit(argument);
                    cluster.elect(CLUSTER);
                }
            }
        }
        cluster.drain();
        prop_assert_eq!(cluster.db.archive_backlog().map(|it| (it.tasks, it.bytes)), Some((0, 0)));
        let rows = cluster.rows();
        prop_assert!(rows.windows(2).all(|pair| pair[0] != pair[1]), "{rows:?}");
        prop_assert_eq!(rows.into_iter().collect::<BTreeMap<_, _>>(), latest);
        cluster.expire();
        prop_assert_eq!(cluster.db.iter().count(), 0);
    }
}

#[test]
fn beyond_the_bound_purged_tasks_are_counted_in_a_gap() {
    let mut cluster = Cluster::new(Some(2_000));
    for id in 1..=100 {
        cluster.finish(id, TaskState::Succeeded);
        cluster.commit(usize::MAX);
        cluster.expire();
        cluster.commit(usize::MAX);
        assert!(cluster.db.archive_backlog().expect("enabled").bytes <= 2_000);
        if id == 50 {
            cluster.elect(CLUSTER);
        }
    }
    let backlog = cluster.db.archive_backlog().expect("enabled");
    assert!(backlog.is_urgent && backlog.tasks > 5, "{backlog:?}");
    cluster.drain();
    let missing: u64 = cluster.files.values().map(|(_, gap)| gap).sum();
    assert_eq!((cluster.rows().len() as u64, missing), (backlog.tasks, 100 - backlog.tasks));
    assert_eq!(cluster.db.archive_backlog().expect("enabled").gap, None);
}

#[test]
fn an_empty_backlog_is_not_urgent_after_retention_has_waited_for_a_batch() {
    let mut cluster = Cluster::new(Some(u64::MAX));
    cluster.finish(1, TaskState::Succeeded);
    let batch = cluster.upload().expect("a task is waiting");
    cluster.expire();
    cluster.db.confirm_batch(batch);
    cluster.now_ms += 60_000;
    cluster.expire();
    let backlog = cluster.db.archive_backlog().expect("enabled");
    assert_eq!((backlog.tasks, backlog.is_urgent), (0, false));
}

#[test]
fn a_new_archive_receives_the_retained_tasks_and_a_restore_names_its_predecessor() {
    let mut cluster = Cluster::new(None);
    (1..=3).for_each(|id| cluster.finish(id, TaskState::Succeeded));
    cluster.commit(usize::MAX);
    cluster.bytes_max = Some(u64::MAX);
    cluster.elect(CLUSTER);
    cluster.expire();
    cluster.drain();
    assert_eq!(cluster.rows().len(), 3);
    let is_revised = |db: &Database| db.is_revised(db.get(TaskId::from_u128(1)).expect("retained"));
    assert!(!is_revised(&cluster.db));

    cluster.commit(usize::MAX);
    cluster.elect(ClusterId::from_u128(2));
    let backlog = cluster.db.archive_backlog().expect("enabled");
    assert_eq!((backlog.tasks, backlog.predecessors), (0, vec![CLUSTER]));
    assert!(is_revised(&cluster.db));
}

#[test]
fn an_archived_dependent_outlives_a_prerequisite_that_waits_for_the_archive() {
    let mut cluster = Cluster::new(Some(u64::MAX));
    cluster.finish(1, TaskState::Failed);
    let mut dependent = task(2, TaskState::Cancelled, Some(cluster.now_ms));
    let after = Dependency { task: TaskId::from_u128(1), on: Condition::Success };
    dependent.spec.rules.get_or_insert_default().after.push(after);
    dependent.note = Some("its prerequisite did not succeed".into());
    cluster.db.insert(dependent);
    cluster.drain();
    cluster.finish(1, TaskState::Failed);
    (0..3).for_each(|_| cluster.expire());
    assert_eq!(cluster.db.iter().count(), 2);
    cluster.drain();
    (0..2).for_each(|_| cluster.expire());
    assert_eq!((cluster.db.iter().count(), cluster.rows().len()), (0, 3));
}

#[test]
fn a_lost_retry_that_an_older_leader_began_outdates_the_archived_failure() {
    let mut cluster = Cluster::new(Some(0));
    let mut archived = task(1, TaskState::Failed, Some(cluster.now_ms));
    archived.spec.rules.get_or_insert_default().worker = true;
    let mut retried = archived.clone().into_retried(Vec::new(), cluster.now_ms);
    retried.reopened = false;
    cluster.db.insert(retried);
    cluster.finish(1, TaskState::Succeeded);
    cluster.commit(usize::MAX);
    cluster.now_ms += 7 * 86_400_000;
    cluster.expire();
    assert_eq!(cluster.db.state_of(archived.id), None);
    assert!(cluster.db.may_be_outdated(&archived));
}

#[test]
fn only_gaps_from_before_the_upgrade_cover_all_earlier_failures() {
    let mut cluster = Cluster::new(Some(0));
    let upgrade_ms = cluster.now_ms;
    cluster.commit(usize::MAX);
    cluster.now_ms += 100;
    cluster.elect(CLUSTER);
    let archived = task(1, TaskState::Failed, Some(upgrade_ms - 10));
    let covers = |ms| cluster.db.precedes_untracked_gap(&archived, &[proto::archive::gap(1, 0, ms..=ms)]);
    assert_eq!([upgrade_ms - 20, upgrade_ms - 5, upgrade_ms + 5].map(covers), [false, true, false]);
}

#[test]
fn a_task_that_the_storage_rejects_becomes_a_gap_and_can_be_purged() {
    let mut cluster = Cluster::new(Some(1 << 20));
    (1..=3).for_each(|id| cluster.finish(id, TaskState::Failed));
    cluster.expire();
    let batch = cluster.upload().unwrap();
    // The new outcome belongs to the next batch.
    cluster.finish(2, TaskState::Succeeded);
    cluster.db.exclude_from_batch(batch, &[1, 2].map(TaskId::from_u128));
    cluster.db.confirm_batch(batch);
    cluster.expire();
    assert!(cluster.db.get(TaskId::from_u128(1)).is_none());
    cluster.commit(usize::MAX);
    cluster.elect(CLUSTER);
    let backlog = cluster.db.archive_backlog().unwrap();
    assert_eq!((backlog.tasks, backlog.gap.map(|gap| gap.tasks), backlog.has_archived), (1, Some(1), true));
}
