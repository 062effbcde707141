//! Small copies of the task list, which a search examines without access to the database.

use bytes::Bytes;
use proto::TaskId;
use proto::api::{ApiError, ListFilter};

use super::Database;
use super::listing::{Cursor, after, is_by_end, matches, states};
use crate::record::{self, Task};

/// The total cost of one slice. Copying a slice blocks the leader for about 0.2 ms.
const SLICE_COST: usize = 512;

/// The costs of sharing the record of a packed task, of copying another task, and of determining the status of a run.
const PACKED_COST: usize = 1;
const TASK_COST: usize = 4;
const RUN_COST: usize = 16;

/// Consecutive tasks of a list.
#[derive(Debug)]
pub struct Slice {
    tasks: Vec<(Cursor, Snapshot)>,
    /// The position after which the next slice begins. Not set for the last slice.
    pub next: Option<Cursor>,
}

#[derive(Debug)]
enum Snapshot {
    Record(Bytes),
    Task(Box<Task>),
}

impl Slice {
    /// Returns the IDs of the runs of jobs.
    pub fn job_runs(&self) -> impl Iterator<Item = TaskId> {
        self.tasks.iter().filter_map(|(_, snapshot)| match snapshot {
            Snapshot::Task(task) if task.spec.rules().job.is_some() => Some(task.id()),
            _ => None,
        })
    }

    /// Decodes the tasks, and returns those that match the filter of the slice.
    pub fn into_tasks(self, filter: &ListFilter) -> impl Iterator<Item = (Cursor, Task)> {
        let states = states(filter);
        self.tasks.into_iter().filter_map(move |(position, snapshot)| {
            let task = match snapshot {
                Snapshot::Record(record) => record::decode_task(&record)?,
                Snapshot::Task(task) => *task,
            };
            matches(&task, filter, &states).then_some((position, task))
        })
    }
}

impl Database {
    /// Copies the tasks that follow the position `from`, or else the filter's cursor. Tasks outside `failure_group` may be omitted.
    /// If `selects_run` is set, the slice has only the runs that it accepts.
    ///
    /// # Errors
    /// The filter's cursor is malformed, or comes from a list that is sorted differently.
    pub fn slice(
        &self,
        filter: &ListFilter,
        from: Option<Cursor>,
        failure_group: Option<u64>,
        selects_run: Option<impl Fn(&Task) -> bool>,
    ) -> Result<Slice, ApiError> {
        let (states, by_end) = (states(filter), is_by_end(filter));
        let from = from.or(after(filter)?);
        let positions = match failure_group.filter(|_| !by_end) {
            Some(group) => {
                let before = if let Some(Cursor::Order(order)) = from { order } else { u64::MAX };
                Box::new(self.members_before(group, before).map(|(order, id)| (Cursor::Order(order), id)))
            }
            None => self.walk(filter, &states, from, by_end),
        };
        let (mut tasks, mut cost) = (Vec::new(), 0);
        for (position, id) in positions {
            if let Some((record, _)) = self.tasks.record(id.as_u128()).filter(|(_, it)| !it.is_run()) {
                cost += PACKED_COST;
                tasks.extend(selects_run.is_none().then(|| (position, Snapshot::Record(record.clone()))));
            } else if let Some(task) = self.tasks.get(id.as_u128()) {
                cost += if task.run.is_some() { RUN_COST } else { TASK_COST };
                if matches(task, filter, &states)
                    && selects_run.as_ref().is_none_or(|selects| task.run.is_some() && selects(task))
                {
                    tasks.push((position, Snapshot::Task(Box::new(task.clone()))));
                }
            }
            if cost >= SLICE_COST {
                let is_last = self.peek(id).is_some_and(|task| self.ends_list(filter, &task));
                return Ok(Slice { tasks, next: (!is_last).then_some(position) });
            }
        }
        Ok(Slice { tasks, next: None })
    }
}

#[cfg(test)]
mod tests {
    use proto::task::TaskSpec;

    use super::super::packing::UNPACKED_MAX;
    use super::*;

    #[test]
    fn slices_cover_a_packed_backlog_once_and_leave_it_packed() {
        let (mut db, count) = (Database::default(), UNPACKED_MAX as u64 + 100);
        for number in 1..=count {
            let mut spec = TaskSpec::new("mail", Vec::new());
            spec.rules.get_or_insert_default().worker = !number.is_multiple_of(100);
            db.insert(Task::new(TaskId::from_u128(u128::from(number).reverse_bits()), spec, None, number));
        }
        db.take_changes();
        let unpacked = db.tasks.select(|_, _| false).count();
        let filter = ListFilter { since_ms: Some(count - 2_000), ..ListFilter::default() };
        let (mut found, mut from, mut slices) = (Vec::new(), None, 0);
        while slices == 0 || from.is_some() {
            let slice = db.slice(&filter, from, None, None::<fn(&Task) -> bool>).unwrap();
            assert!(slice.tasks.len() <= SLICE_COST);
            (from, slices) = (slice.next, slices + 1);
            found.extend(slice.into_tasks(&filter).map(|(_, task)| task.submitted_ms));
        }
        assert_eq!(found, Vec::from_iter((count - 2_000..=count).rev()));
        assert_eq!((slices, db.tasks.select(|_, _| false).count()), (5, unpacked));
    }
}
