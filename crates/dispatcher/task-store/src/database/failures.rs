//! The index of failure groups. It is updated with each change, so the cost of a list does not depend on the number of tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::failures::{FailureGroup, FailureList, group_id};
use proto::schedule::ScheduleName;

use super::Database;
use crate::record::Task;

/// Upper bound on the groups in one list.
const LISTED_MAX: usize = 200;

/// Upper bound on the groups of one kind in a list of all kinds, so that one kind's errors do not hide another's.
const LISTED_PER_KIND_MAX: usize = 10;

/// Upper bound on the kinds that one list examines, as in the list of workers.
const KINDS_MAX: usize = 2_000;

/// Groups are identified by their digests, and tasks by their positions in the order of submission. No text is copied: a list
/// reads the error and the owner from a member.
#[derive(Debug, Default)]
pub(super) struct Failures {
    tasks: BTreeMap<u64, Membership>,
    /// Pairs of a group and a task.
    members: BTreeSet<(u64, u64)>,
    counts: BTreeMap<u64, Counts>,
    /// The groups of each kind, largest first.
    ranked: BTreeMap<String, BTreeSet<(Reverse<u64>, u64)>>,
    /// The finished members that belong to a schedule, by schedule, tick and position.
    ticks: BTreeSet<(ScheduleName, u64, u64)>,
}

fn tick_key(task: &Task) -> Option<(ScheduleName, u64, u64)> {
    task.spec.origin.as_deref().map(|origin| (origin.schedule.clone(), origin.tick_ms, task.order))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Membership {
    group: u64,
    is_final: bool,
    /// The time at which the task joined the group, in Unix milliseconds. Its record may no longer have that attempt.
    since_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    retrying: u64,
    failed: u64,
}

impl Failures {
    /// Updates the index for a new or changed task.
    pub(super) fn update(&mut self, task: &Task) {
        let previous = self.tasks.get(&task.order);
        let membership = task.failure_group().map(|group| {
            let since_ms = match previous {
                Some(previous) if previous.group == group => Some(previous.since_ms),
                Some(_) => task.last_failure_ms(),
                None => task.first_failure_ms(),
            };
            Membership {
                group,
                is_final: task.state().is_final(),
                since_ms: since_ms.unwrap_or(task.submitted_ms),
            }
        });
        if previous == membership.as_ref() {
            return;
        }
        self.remove(task);
        if let Some(membership) = membership {
            self.tasks.insert(task.order, membership);
            self.members.insert((membership.group, task.order));
            self.ticks.extend(tick_key(task).filter(|_| membership.is_final));
            self.count(&task.spec.kind, membership, 1);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(membership) = self.tasks.remove(&task.order) {
            self.members.remove(&(membership.group, task.order));
            if let Some(key) = tick_key(task) {
                self.ticks.remove(&key);
            }
            self.count(&task.spec.kind, membership, -1);
        }
    }

    fn count(&mut self, kind: &str, Membership { group, is_final, .. }: Membership, change: i64) {
        let ranked = self.ranked.entry(kind.to_owned()).or_default();
        let counts = self.counts.entry(group).or_default();
        ranked.remove(&(Reverse(counts.retrying + counts.failed), group));
        let count = if is_final { &mut counts.failed } else { &mut counts.retrying };
        *count = count.saturating_add_signed(change);
        match counts.retrying + counts.failed {
            0 => _ = self.counts.remove(&group),
            size => _ = ranked.insert((Reverse(size), group)),
        }
        if ranked.is_empty() {
            self.ranked.remove(kind);
        }
    }
}

impl Database {
    /// Returns the largest failure groups of all kinds, or of one kind.
    pub fn failures(&self, kind: Option<&str>) -> FailureList {
        let Failures { ranked, counts, .. } = &*self.failures;
        let (total, mut largest): (usize, Vec<_>) = match kind.map(|kind| ranked.get(kind)) {
            Some(Some(groups)) => (groups.len(), groups.iter().take(LISTED_MAX).collect()),
            Some(None) => (0, Vec::new()),
            None => {
                let kinds = ranked.values().take(KINDS_MAX);
                (counts.len(), kinds.flat_map(|groups| groups.iter().take(LISTED_PER_KIND_MAX)).collect())
            }
        };
        largest.sort_unstable();
        let mut list = FailureList::default();
        list.groups.extend(largest.iter().take(LISTED_MAX).filter_map(|(_, group)| self.group_view(*group)));
        list.total = total as u64;
        list
    }

    /// Returns the digest of the group in which a task is listed.
    pub fn failure_group(&self, task: &Task) -> Option<u64> {
        self.failures.tasks.get(&task.order).map(|membership| membership.group)
    }

    /// Returns the time at which a task joined its failure group, in Unix milliseconds.
    pub fn failing_since_ms(&self, task: &Task) -> Option<u64> {
        self.failures.tasks.get(&task.order).map(|membership| membership.since_ms)
    }

    /// Returns the positions and IDs of a group's tasks that precede the position `until`, newest first.
    pub(super) fn members_before(
        &self,
        group: u64,
        until: u64,
    ) -> impl Iterator<Item = (u64, proto::TaskId)> {
        let members = self.failures.members.range((group, 0)..(group, until)).rev();
        members
            .filter_map(|(_, order)| Some((*order, *self.by_state.values().find_map(|ids| ids.get(order))?)))
    }

    /// Returns the unacknowledged failures of a schedule for one tick.
    pub(super) fn failures_of_tick(&self, name: &ScheduleName, tick_ms: u64) -> impl Iterator<Item = &Task> {
        let keys = self.failures.ticks.range((name.clone(), tick_ms, 0)..=(name.clone(), tick_ms, u64::MAX));
        keys.filter_map(|(.., order)| self.get(*self.by_state.values().find_map(|ids| ids.get(order))?))
    }

    fn group_view(&self, group: u64) -> Option<FailureGroup> {
        let (_, newest) = self.failures.members.range((group, 0)..=(group, u64::MAX)).next_back()?;
        let id = self.by_state.values().find_map(|ids| ids.get(newest))?;
        let (task, counts) = (self.get(*id)?, self.failures.counts.get(&group)?);
        let mut view = FailureGroup::default();
        view.kind.clone_from(&task.spec.kind);
        view.id = Some(group_id(&view.kind, group).to_string());
        view.owner = task.spec.owner.as_deref().map(str::to_owned);
        view.source = task.source();
        view.failed_ms = task.finished_ms.or_else(|| task.last_failure_ms());
        (view.error, view.example) = (task.error_pattern(), Some(task.id));
        (view.retrying, view.failed) = (counts.retrying, counts.failed);
        Some(view)
    }
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::task::{TaskSpec, TaskState};
    use serde_json::json;

    use super::*;
    use crate::database::tests::{replayed, task};

    #[test]
    fn equal_errors_of_different_jobs_schedules_and_commands_form_different_groups() {
        let command = |argv: &[&str]| TaskSpec::new("exec", json!({ "argv": argv }).to_string().into_bytes());
        let of_job = |name| json!({ "kind": "job", "rules": { "job": name } });
        let of_schedule = |name| json!({ "kind": "exec", "origin": { "schedule": name, "tick_ms": 1, "triggered": false } });
        let specs = [of_job("a"), of_job("a"), of_job("b"), of_schedule("a"), of_schedule("b")]
            .map(|spec| serde_json::from_value::<TaskSpec>(spec).unwrap());
        let commands = [command(&["/bin/backup", "1"]), command(&["backup", "2"]), command(&["thumbnail"])];
        let mut db = Database::default();
        for (id, spec) in (1..).zip(specs.into_iter().chain(commands)) {
            let mut task = task(id, TaskState::Failed, Some(1));
            task.spec = spec;
            db.insert(task);
        }
        let groups = db.failures(None).groups.into_iter();
        let mut groups: Vec<_> = groups.map(|it| format!("{}: {}", it.source.unwrap(), it.failed)).collect();
        groups.sort();
        let expected = [
            "command backup: 2",
            "command thumbnail: 1",
            "job a: 2",
            "job b: 1",
            "schedule a: 1",
            "schedule b: 1",
        ];
        assert_eq!(groups, expected);
    }

    #[test]
    fn a_list_reads_one_task_per_listed_group_and_purging_empties_the_index() {
        let mut db = Database::default();
        for id in 1..=2_000 {
            let mut task = task(id, TaskState::Failed, Some(1));
            task.spec.owner = Some(format!("user:{}", id.min(500)).into());
            if id == 1 {
                task.spec.kind = "rare".to_owned();
            }
            db.insert(task);
        }
        let lookups = lifecycle::Progress::default();
        db.report_to(lookups.clone());
        let list = db.failures(None);
        assert_eq!((list.total, list.groups.len(), lookups.steps()), (500, 11, 11));
        assert_eq!((list.groups[0].failed, &list.groups[0].error[..]), (1_501, "unknown error"));
        assert!(list.groups.iter().any(|group| group.kind == "rare"));
        assert_eq!(db.failures(Some("noop")).groups.len(), LISTED_MAX);
        assert_eq!(replayed(&mut db).failures(None), list);

        for id in 1..=2_000 {
            db.take_out(TaskId::from_u128(id));
        }
        let Failures { tasks, members, counts, ranked, ticks } = &*db.failures;
        assert_eq!([tasks.len(), members.len(), counts.len(), ranked.len(), ticks.len()], [0; 5]);
    }
}
