//! A follower of the change feed sees every task's state under each leader, and bulk cancellations and retries run concurrently
//! with all other events.

use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkOrder};

use super::*;

/// Owner of the tasks that the simulation submits. Schedules and hooks create others.
pub(super) const OWNER: &str = "user:ada";

impl SimulatedCluster {
    /// Reads the events that a turn has added to the feed.
    pub(super) fn read_feed(&mut self) {
        for entry in self.core.take_feed() {
            let crate::changes::FeedEvent::Moved(moved) = entry.event else { continue };
            let before = self.known.insert(moved.task, moved.to);
            assert_eq!(before, moved.from, "{} skips a state at {} ms", moved.task, self.ms);
        }
    }

    /// Checks that the states from the feed match those in the database.
    pub(super) fn check_known(&self) {
        for task in self.core.db().iter() {
            assert_eq!(self.known.get(&task.id()), Some(&task.state()), "{} moved unseen", task.id());
        }
    }

    /// Resets the reader from the task list, because a new leader has its own feed.
    pub(super) fn read_lists(&mut self) {
        self.core.take_feed().count();
        self.known = self.core.db().iter().map(|task| (task.id(), task.state())).collect();
        self.bulk = None;
    }

    /// Begins a bulk request for all tasks of one owner.
    pub(super) fn order_bulk(&mut self, choice: u8) {
        let action = if choice.is_multiple_of(2) { BulkAction::Cancel } else { BulkAction::Retry };
        let order = BulkOrder {
            action,
            filter: ListFilter::default(),
            expect: Some(u64::MAX),
            owner: Some(OWNER.to_owned()),
            as_of_ms: None,
        };
        self.bulk =
            Some(Bulk::new(&self.core, self.now(), order, task_engine::Unmet::Reject).expect("it can match"));
    }

    /// Executes the next slice of the bulk request.
    pub(super) fn advance_bulk(&mut self) {
        let Some(mut bulk) = self.bulk.take() else { return };
        let ended = |core: &Core| -> BTreeSet<TaskId> {
            core.db().iter().filter(|task| task.state().is_final()).map(|task| task.id()).collect()
        };
        let before = ended(&self.core);
        let answer = self.core.advance(self.now(), &mut bulk);
        let after = ended(&self.core);
        self.retried.extend(before.difference(&after));
        match answer {
            Some(answer) => {
                let done = answer.expect("no number is too large");
                let refused = done.refused.len() as u64 + done.refused_more;
                assert_eq!(done.done + refused, done.matched, "{done:?}");
            }
            None => self.bulk = Some(bulk),
        }
    }
}
