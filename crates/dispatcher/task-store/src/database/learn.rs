//! Builds the database from the log: in full at the start of a term, or incrementally on a standby.

use bytes::Bytes;
use coord::log::{Changed, Live};
use proto::TaskId;
use proto::task::TaskState;

use super::Database;
use super::accounts::narrow;
use super::ages::Ages;
use crate::record::{self, Account, Record, Task, Unreadable};

/// A change of one log record: its key, and its new content in decoded and encoded form, or `None` if it was deleted.
type RecordUpdate = (u128, Option<(Record, Bytes)>);

impl Database {
    /// Builds the database from all records of the log.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn replay(live: impl IntoIterator<Item = Live>) -> Result<Self, Unreadable> {
        let mut unreadable = None;
        let records = live.into_iter().map_while(|Live { key, body, .. }| match record::decode(key, &body) {
            Ok(record) => Some((key, Some((record, body)))),
            Err(error) => {
                unreadable = Some(error);
                None
            }
        });
        let mut database = Self::default();
        database.learn(records);
        unreadable.map_or(Ok(database), Err)
    }

    /// Applies changes that were read from the log since the replay. They are not written again.
    ///
    /// # Errors
    /// A record cannot be read. None of the changes is applied.
    pub fn apply(&mut self, changed: impl IntoIterator<Item = Changed>) -> Result<(), Unreadable> {
        let updates = changed.into_iter().map(|Changed { key, state }| {
            let Some((_, body)) = state else { return Ok((key, None)) };
            Ok((key, Some((record::decode(key, &body)?, body))))
        });
        self.learn(updates.collect::<Result<Vec<_>, _>>()?);
        Ok(())
    }

    fn learn(&mut self, updates: impl IntoIterator<Item = RecordUpdate>) {
        let (mut accepted, mut succeeded) = (Vec::new(), Vec::new());
        for (key, state) in updates {
            let Some((record, body)) = state else {
                // Any other state may have changed between two reads of the log.
                let task = self
                    .unlearn(key)
                    .filter(|task| task.state() == TaskState::Succeeded && !task.is_decision());
                succeeded.extend(task.and_then(|task| Some((task.id, task.finished_ms?))));
                continue;
            };
            match record {
                Record::Meta(meta) => self.meta = meta,
                Record::Task(mut task) => {
                    let (id, bytes) = (task.id, body.len() as u64);
                    task.charge.record_bytes = narrow(bytes);
                    if self.take_out(id).is_none() {
                        self.unload_key(key);
                        self.purged.reused(id);
                        accepted.push((task.order, task.submitted_ms));
                    }
                    self.index(task);
                    self.weigh(id, bytes);
                    if self.retains_record(id) {
                        self.tasks.retain_record(key, &body, |summary| !summary.needs_recovery());
                    }
                }
                Record::Key(kept) => {
                    // A standby may not have seen the deletion of a task with this ID.
                    self.unlearn(key);
                    self.load_key(key, *kept);
                }
                Record::FinalStates(states) => {
                    if let Some(page) = record::final_states_page(key) {
                        self.purged.load(page, states);
                    }
                }
                Record::Entry(mut part) => {
                    if let Some(number) = record::part_number(key) {
                        part.share_data(&body);
                        self.entries.load(number, *part);
                    }
                }
                Record::Schedule(schedule) => {
                    self.schedule_names.insert(schedule.name.clone(), key);
                    if let Some(replaced) = self.schedules.get(&key) {
                        self.job_zones.remove(key, replaced);
                    }
                    self.job_zones.insert(key, &schedule);
                    self.schedules.insert(key, *schedule);
                }
                Record::Node(node) => self.settings.replay_node(key, *node),
                Record::Pause(pause) => self.settings.replay_pause(*pause),
                Record::Quota(quota) => self.settings.replay_quota(key, *quota),
                Record::Configured(configured) => self.settings.replay_configured(*configured),
            }
        }
        // Below level 3 the leader writes no final states, so a standby records the ones that it observes.
        for (id, finished_ms) in succeeded {
            if self.purged.get(id).is_none() {
                self.purged.add(id, Account::default(), TaskState::Succeeded, finished_ms);
            }
        }
        self.purged.expire_local();
        accepted.sort_unstable();
        for (_, at_ms) in accepted {
            self.accepted(at_ms);
        }
    }

    /// Removes the record with this key. Returns it if it is a task.
    fn unlearn(&mut self, key: u128) -> Option<Box<Task>> {
        let id = TaskId::from_u128(key);
        if let Some(name) = self.tasks.get(key).and_then(|task| task.spec.idempotency_key.clone())
            && self.keys.get(&name) == Some(&id)
        {
            self.keys.remove(&name);
        }
        self.unload_key(key);
        if let Some(page) = record::final_states_page(key) {
            self.purged.unload(page);
        }
        if let Some(number) = record::part_number(key) {
            self.entries.unload(number);
        }
        if let Some(schedule) = self.schedules.remove(&key) {
            self.schedule_names.remove(&schedule.name);
            self.job_zones.remove(key, &schedule);
            self.finished.schedule_removed(&schedule.name);
        }
        self.settings.unlearn(key);
        self.take_out(id)
    }

    /// Removes a task from the indices, but not its idempotency key. Returns `None` if the task does not exist.
    pub(super) fn take_out(&mut self, id: TaskId) -> Option<Box<Task>> {
        let mut task = self.tasks.remove(id.as_u128())?;
        self.root_causes.invalidate(&task);
        self.accounts.remove(&mut task);
        self.runs.remove(&task);
        self.last_results.moved(&task, task.finished_ms, None);
        self.unfinished_runs.remove(&task);
        self.unique_tasks.remove(&task);
        self.worker_tasks.moved(&task, Some(task.state()), None);
        self.tolerances.moved(&task, Some(task.state()), None);
        self.ages.moved(&task.spec.kind, Ages::key(&task), None);
        self.failures.remove(&task);
        self.suspended.remove(&task);
        self.unused_payloads.remove(&task);
        self.references.remove(id);
        self.input_sizes.remove(id);
        if let Some(ids) = self.by_state.get_mut(&task.state()) {
            ids.remove(&task.order);
        }
        if let Some(at) = task.finished_ms {
            self.finished.remove((at, id));
        }
        if task.state() != TaskState::Succeeded {
            self.purged.release(&task);
        }
        Some(task)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coord::log::Change;
    use proptest::prelude::*;

    use super::super::tests::task;
    use super::*;
    use crate::retention::Retention;

    fn news(changes: &[Change]) -> Vec<RecordUpdate> {
        let news = changes.iter().map(|change| {
            let state = change
                .body
                .as_ref()
                .map(|body| (record::decode(change.key, body).expect("readable"), body.clone()));
            (change.key, state)
        });
        news.collect()
    }

    /// Formats all state that a leader reads, for comparison.
    fn shown(db: &Database) -> String {
        let by_state: Vec<_> = db.by_state.iter().filter(|(_, ids)| !ids.is_empty()).collect();
        format!(
            "{:?}",
            (
                (&db.tasks, &db.keys, by_state, &db.finished),
                (db.newest_ms, &db.kept_keys, &db.kept_by_end, &db.schedules, &db.meta),
                (db.settings.quotas().collect::<Vec<_>>(), db.settings.drains().collect::<Vec<_>>()),
            )
        )
    }

    proptest! {
        /// Applying the changes incrementally produces the same database as a full replay.
        #[test]
        fn bit_by_bit_is_the_whole(acts in prop::collection::vec((0..7u8, 1..9u128, any::<bool>()), 1..80)) {
            let (mut leader, mut standby) = (Database::default(), Database::default());
            let mut log = std::collections::BTreeMap::new();
            let rule = Retention { age: Duration::from_millis(20), ..Retention::default() };
            for (now, (act, id, told)) in (1_u64..).zip(acts) {
                let known = leader.get(TaskId::from_u128(id)).is_some();
                match act {
                    0 if !known => {
                        let mut new = task(id, TaskState::Queued, None);
                        // Admission ensures that no two retained tasks share a key.
                        new.spec.idempotency_key = (id % 2 == 0).then(|| format!("key-{id}"));
                        new.submitted_ms = now;
                        leader.insert(new);
                    }
                    1 | 2 => drop(leader.change(TaskId::from_u128(id), |task| task.state = TaskState::Running)),
                    3 => drop(leader.change(TaskId::from_u128(id), |task| {
                        task.state = TaskState::Failed;
                        task.finished_ms = Some(now);
                    })),
                    4 => drop(leader.expire(&rule, now, 10)),
                    5 => leader.granted(Duration::from_millis(now)),
                    6 => leader.change_settings(|settings| {
                        let quota = told.then(|| proto::operate::Quota { running: Some(3), ..Default::default() });
                        settings.set_quota(&format!("kind-{id}"), quota);
                    }),
                    _ => {}
                }
                let changes = leader.take_changes();
                for Change { key, revision, body, .. } in &changes {
                    log.insert(*key, (*revision, body.clone()));
                }
                standby.learn(news(&changes));
            }
            let live = log.into_iter().filter_map(|(key, (revision, body))| Some(Live { key, revision, body: body? }));
            let replayed = Database::replay(live).expect("readable");
            // A standby retains the newest submission time even after that task is purged.
            standby.newest_ms = replayed.newest_ms;
            prop_assert_eq!(shown(&standby), shown(&replayed));
        }
    }
}
