//! The core's part of the change feed: collects its entries, and describes them for readers.

mod messages;
pub(crate) mod nodes;

use proto::task::TaskState;
use task_store::{Moved, TaskEvent};

use super::Core;
use crate::changes::{Entry, FeedEvent};

/// Number of failed tasks, and of other finished tasks, with which the feed of a new leader begins.
const FINISHED_SHOWN: usize = 50;

impl Core {
    /// Returns the entries with which the feed of this term begins: the tasks that finished last, and the change of leader.
    pub(crate) fn initial_feed(&self) -> impl Iterator<Item = Entry> {
        let ended = self.db().last_ended(FINISHED_SHOWN).into_iter().map(|task| Entry {
            at_ms: task.finished_ms.unwrap_or_default(),
            event: FeedEvent::Moved(Moved::of(task, Some(TaskState::Running))),
        });
        ended.chain([Entry { at_ms: self.db().wall_ms(), event: FeedEvent::Leads }])
    }

    /// Returns the entries since the last call. They may be shown once the newest changes have committed.
    pub(crate) fn take_feed(&mut self) -> impl Iterator<Item = Entry> {
        let at_ms = self.db().wall_ms();
        let mut others = std::mem::take(&mut self.node_events);
        others.extend(self.engine.take_announcements().into_iter().map(FeedEvent::Cluster));
        let db = self.engine.db();
        let moved = db.read_events(&mut self.feed_cursor).iter().filter_map(|event| match event {
            TaskEvent::Moved(at_ms, moved) => Some((*at_ms, *moved)),
            _ => None,
        });
        let failed = |moved: &Moved| {
            let task = moved.to.is_failure().then(|| db.get(moved.task))??;
            let schedule = task.regular_origin()?.schedule.clone();
            Some(FeedEvent::ScheduleFailed(schedule, moved.task))
        };
        let moved = moved.flat_map(move |(at_ms, moved)| {
            [Some(FeedEvent::Moved(moved)), failed(&moved)]
                .into_iter()
                .flatten()
                .map(move |item| Entry { at_ms, event: item })
        });
        moved.chain(others.into_iter().map(move |item| Entry { at_ms, event: item }))
    }
}
