//! The notices that wait for delivery. Each is an entry in the log, and remains there until its delivery is confirmed.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectMap as _;
use proto::notify::{Notice, VARIOUS};
use task_engine::Control;
use task_store::{Account, Database, Owner};

use crate::targets::count_discarded;

/// Number of waiting notices of one target from which further events are merged into them.
const TARGET_MAX: usize = 256;

/// Number of waiting notices of all targets from which further events are merged. Notices can use the log's reserve, so they are
/// limited to about 16 MiB.
pub const TOTAL_MAX: usize = 4_096;

/// Number of notices above both limits for sources that have none with the same event waiting, so that the failures of one kind do
/// not hide those of another.
const HEADROOM: usize = 256;

/// Number of waiting notices of all targets from which further ones omit the output.
const WITH_OUTPUT_MAX: usize = 512;

/// Number of waiting notices below which a target is exempt from the limits of all targets, so that unreachable targets do not
/// affect it.
const EXEMPT_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The notices of each target that has any, by ID, each with its [`source`].
    targets: BTreeMap<String, BTreeMap<u64, (Account, Notice)>>,
    len: usize,
    /// During a batch, the IDs of each target's notices whose merged events are not written yet.
    batch: Option<BTreeMap<String, BTreeSet<u64>>>,
}

fn entry_name(target: &str, id: u64) -> String {
    format!("{target}/{id}")
}

/// Returns the account of the task that a notice reports, or that of any other subject, such as a schedule.
fn source(db: &Database, notice: &Notice) -> Account {
    match notice.task.filter(|_| notice.schedule.is_none() && notice.job.is_none()) {
        Some(id) => db.get(id).map(Account::of).unwrap_or_default(),
        None => Account::named(&notice.subject),
    }
}

impl Outbox {
    pub(crate) fn recover(db: &Database) -> Self {
        let mut outbox = Self::default();
        for (name, notice) in db.entries::<Notice>(Owner::Notices) {
            let (target, _) = name.split_once('/').unwrap_or_default();
            outbox
                .targets
                .entry(target.to_owned())
                .or_default()
                .insert(notice.id, (source(db, &notice), notice));
            outbox.len += 1;
        }
        outbox
    }

    /// Adds a notice. If too many are waiting, it is counted in the newest one with the same event, preferably of the same subject.
    pub(crate) fn push(&mut self, engine: &mut Control<'_>, target: &str, mut notice: Notice) {
        let waiting = self.targets.entry(target.to_owned()).or_default();
        let is_crowded = waiting.len() >= TARGET_MAX || waiting.len() >= EXEMPT_MAX && self.len >= TOTAL_MAX;
        if is_crowded && let Some((_, oldest)) = waiting.values().find(|(_, it)| !it.deferred.is_empty()) {
            // A deferred recipient must not cause the events of the others to be merged.
            let Notice { id, count, event, ref subject, .. } = *oldest;
            tracing::error!(name = target, %event, ?subject, "discarded a notification for a deferred recipient");
            count_discarded(engine, target, count);
            waiting.remove(&id);
            engine.remove_entry(Owner::Notices, &entry_name(target, id));
            self.len -= 1;
        }
        let total = if waiting.len() < EXEMPT_MAX { 0 } else { self.len };
        if total >= WITH_OUTPUT_MAX {
            notice.omit_output();
        }
        let source = source(engine.db(), &notice);
        let similar =
            || waiting.values().rev().filter(|(_, it)| it.name() == notice.name() && it.deferred.is_empty());
        let exceeds = |headroom| waiting.len() >= TARGET_MAX + headroom || total >= TOTAL_MAX + headroom;
        let is_full = exceeds(HEADROOM) || exceeds(0) && similar().any(|(other, _)| *other == source);
        let with_subject = |subject: &str| similar().map(|(_, it)| it).find(|it| it.subject == subject);
        let earlier =
            is_full.then(|| with_subject(&notice.subject).or_else(|| with_subject(VARIOUS))).flatten();
        match earlier {
            Some(earlier) => {
                (notice.id, notice.count) = (earlier.id, earlier.count.saturating_add(notice.count));
                notice.subject.clone_from(&earlier.subject);
                notice.merged_id = Some(engine.next_number());
            }
            None => {
                if is_full {
                    VARIOUS.clone_into(&mut notice.subject);
                }
                notice.id = engine.next_number();
                self.len += 1;
            }
        }
        match self.batch.as_mut().filter(|_| earlier.is_some()) {
            Some(batch) => _ = batch.entry(target.to_owned()).or_default().insert(notice.id),
            None => engine.put_entry(Owner::Notices, &entry_name(target, notice.id), &notice),
        }
        waiting.insert(notice.id, (source, notice));
    }

    /// Postpones the writes of merged notices until [`end_batch`](Self::end_batch). A flood of events then
    /// encodes each notice once, instead of once per event.
    pub(crate) fn begin_batch(&mut self) {
        self.batch = Some(BTreeMap::new());
    }

    pub(crate) fn end_batch(&mut self, engine: &mut Control<'_>) {
        for (target, ids) in self.batch.take().unwrap_or_default() {
            for (_, notice) in ids.iter().filter_map(|id| self.targets.get(&target)?.get(id)) {
                engine.put_entry(Owner::Notices, &entry_name(&target, notice.id), notice);
            }
        }
    }

    /// Removes `count` events of a notice. Those that were merged into it during its delivery remain. If recipients were
    /// `deferred`, the notice remains for them.
    pub(crate) fn delivered(
        &mut self,
        engine: &mut Control<'_>,
        target: &str,
        id: u64,
        count: u64,
        deferred: &[u32],
    ) {
        let Some(waiting) = self.targets.get_mut(target) else { return };
        let Some((source, mut notice)) = waiting.remove(&id) else { return };
        engine.remove_entry(Owner::Notices, &entry_name(target, id));
        if notice.count > count {
            // With a new ID, the receiver accepts the remaining events, and a repeated confirmation does not remove them.
            (notice.id, notice.count) = (engine.next_number(), notice.count - count);
        } else {
            notice.deferred = deferred.to_vec();
        }
        if notice.id != id || !deferred.is_empty() {
            engine.put_entry(Owner::Notices, &entry_name(target, notice.id), &notice);
            waiting.insert(notice.id, (source, notice));
        } else {
            self.len -= 1;
        }
        if waiting.is_empty() {
            self.targets.remove(target);
        }
    }

    /// Deletes the notices of the targets that no longer exist.
    pub(crate) fn retain(&mut self, engine: &mut Control<'_>, exists: impl Fn(&str) -> bool) {
        for (target, notices) in self.targets.extract_if(.., |target, _| !exists(target)) {
            self.len -= notices.len();
            for id in notices.into_keys() {
                engine.remove_entry(Owner::Notices, &entry_name(&target, id));
            }
        }
    }

    pub(crate) fn contains(&self, target: &str, id: u64) -> bool {
        self.targets.get(target).is_some_and(|waiting| waiting.contains_key(&id))
    }

    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        self.targets.iter().map(|(target, notices)| (target.clone(), notices.len() as u64)).collect_map()
    }

    pub(crate) fn of(&self, target: &str) -> Vec<Notice> {
        self.targets
            .get(target)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|(_, notice)| notice.clone())
            .collect()
    }
}
