//! The time since which the ID of every finished task is retained. An outbox relay can safely repeat any later submission.
//!
//! **Invariant:** the stored time is written before the changes that discard the ID of a later task.

use super::Database;
use crate::record::Owner;

const ENTRY: &str = "forgotten";

/// The stored time is rounded up to a multiple of this, in milliseconds, so that it is rarely written.
const STEP_MS: u64 = 60_000;

impl Database {
    /// Returns a duration such that every task that has finished within it, and every alias that was added within it, is still
    /// known, in milliseconds. The first call starts the tracking, which requires level 4.
    pub fn ids_retained_ms(&mut self, now_ms: u64) -> u64 {
        let discarded_ms = self.entry(Owner::Retention, ENTRY).unwrap_or_else(|| {
            self.put_entry(Owner::Retention, ENTRY, &now_ms);
            now_ms
        });
        now_ms.saturating_sub(discarded_ms)
    }

    /// Stores the latest finish time of any task whose ID has been discarded.
    pub(super) fn save_horizon(&mut self) {
        let discarded_ms = std::mem::take(&mut self.purged.discarded_ms);
        if self.entry::<u64>(Owner::Retention, ENTRY).is_some_and(|stored| stored < discarded_ms) {
            self.put_entry(Owner::Retention, ENTRY, &discarded_ms.next_multiple_of(STEP_MS));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coord::log::Live;
    use proto::task::{TaskSpec, TaskState};
    use proto::{Epoch, TaskId};

    use super::*;
    use crate::{Retention, Task};

    #[test]
    fn the_horizon_passes_each_forgotten_task_and_survives_a_leader_change() {
        let purging = Retention { age: Duration::ZERO, ..Retention::default() };
        for (retention, expected_ms) in [
            (purging, 590_000),
            (Retention { state_count: 0, ..purging }, 480_000),
            (Retention { state_age: Duration::from_secs(1), ..purging }, 480_000),
        ] {
            let (mut db, id) = (Database::default(), TaskId::from_u128(1 << 100));
            db.begin(Epoch(1));
            assert_eq!(db.ids_retained_ms(10_000), 0);
            db.insert(Task::new(id, TaskSpec::new("noop", Vec::new()), None, 20_000));
            db.change(id, |task| task.finish(TaskState::Succeeded, 70_000));
            let mut log = db.take_changes();
            assert_eq!(db.expire(&retention, 600_000, 10).len(), 1);
            log.extend(db.take_changes());

            let latest = std::collections::BTreeMap::from_iter(log.into_iter().map(|it| (it.key, it)));
            let live = latest
                .into_values()
                .filter_map(|it| Some(Live { key: it.key, revision: it.revision, body: it.body? }));
            let mut db = Database::replay(live).unwrap();
            db.begin(Epoch(2));
            assert_eq!(db.ids_retained_ms(600_000), expected_ms);
        }
    }
}
