//! The core's part of the change feed: collects its entries, and describes them for readers.

mod nodes;
mod words;

use proto::task::TaskState;
use task_store::Moved;

use super::Core;
use crate::changes::{Entry, News};

pub(super) use self::nodes::NodesSeen;
pub(super) use self::words::{by, label};

/// Number of tasks that failed, and of others, with which the feed of a new leader begins.
const ENDED_SHOWN: usize = 50;

impl Core {
    /// Returns the entries with which the feed of this term begins: the tasks that finished last, and the change of leader.
    pub(crate) fn first_news(&self) -> impl Iterator<Item = Entry> {
        let ended = self.db.last_ended(ENDED_SHOWN).into_iter().map(|task| Entry {
            at_ms: task.finished_ms.unwrap_or_default(),
            news: News::Moved(Moved::of(task, Some(TaskState::Running))),
        });
        ended.chain([Entry { at_ms: self.db.wall_ms(), news: News::Leads }])
    }

    /// Returns the entries since the last call. They may be shown once the newest changes have committed.
    pub(crate) fn take_news(&mut self) -> impl Iterator<Item = Entry> {
        let at_ms = self.db.wall_ms();
        let moved = self.db.take_moved();
        let others = std::mem::take(&mut self.news);
        let db = &self.db;
        let failed = |moved: &Moved| {
            let task = moved.to.is_failure().then(|| db.get(moved.task))??;
            let schedule = task.spec.origin.as_deref()?.schedule.clone();
            Some(News::ScheduleFailed(schedule, moved.task))
        };
        let moved = moved.into_iter().flat_map(move |(at_ms, moved)| {
            [Some(News::Moved(moved)), failed(&moved)]
                .into_iter()
                .flatten()
                .map(move |news| Entry { at_ms, news })
        });
        moved.chain(others.into_iter().map(move |news| Entry { at_ms, news }))
    }
}
