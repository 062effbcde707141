//! Replaces the recorded boots of former nodes with a single time, so that new node names do not fill the log.
//!
//! A former node can return without a reboot, so its record cannot simply be deleted. A schedule's *horizon*
//! stands in for the deleted records: on a node without a record, a boot before the horizon counts as handled.
//!
//! Records have no time, so three separate passes are needed. The first lists the records, which dates them.
//! A week later, the second advances the horizon beyond them, and the third deletes them.

use std::time::Duration;

use proto::{Incarnation, NodeId, ScheduleId};
use task_engine::{Control, Now};
use task_store::{Database, Owner};

/// Time between two passes.
pub(super) const PASS_INTERVAL: Duration = Duration::from_secs(3_600);

/// Number of former nodes from which a schedule's records are replaced. A stable cluster never has a horizon.
const BATCH_MIN: usize = 1_000;

/// Upper bound on the records that are replaced together, which keeps their list below 1 MiB.
const BATCH_MAX: usize = 8_192;

/// Allowance for the clocks by which nodes date their boots, in milliseconds (one day).
const MARGIN_MS: u64 = 86_400_000;

/// Minimum age of a horizon in milliseconds, and thus the time in which a new machine has to join (six days).
const AGE_MIN_MS: u64 = 6 * 86_400_000;

/// A time in Unix milliseconds, and the recorded boots of former nodes that precede it.
type Batch = (u64, Vec<(String, Incarnation)>);

/// The names of a schedule's additional entries. They are not valid node IDs.
const HORIZON: &str = " horizon";
const BATCH: &str = " batch";

/// Returns the horizon of a schedule in Unix milliseconds, or 0.
pub(super) fn horizon_ms(db: &Database, now: Now, schedule: ScheduleId) -> u64 {
    // A horizon from a clock that was ahead must not suppress new boots.
    stored_ms(db, schedule).min(now.wall_ms.saturating_sub(AGE_MIN_MS))
}

fn stored_ms(db: &Database, schedule: ScheduleId) -> u64 {
    db.entry(Owner::Boots, &format!("{schedule}/{HORIZON}")).unwrap_or(0)
}

/// Makes one pass over the records of a schedule. The size of a new list is subtracted from `room`.
pub(super) fn advance(engine: &mut Control<'_>, now: Now, schedule: ScheduleId, room: &mut u64) {
    let name = |suffix: &str| format!("{schedule}/{suffix}");
    let former_boot = |db: &Database, node: &str| {
        let is_former = node.parse::<NodeId>().is_ok() && !db.has_entry(Owner::Nodes, node);
        is_former.then(|| db.entry::<Incarnation>(Owner::Boots, &name(node))).flatten()
    };
    let db = engine.db();
    let next_ms = now.wall_ms.saturating_add(MARGIN_MS);
    match db.entry::<Batch>(Owner::Boots, &name(BATCH)).filter(|(until_ms, _)| *until_ms <= next_ms) {
        None => {
            let prefix = name("");
            let nodes = db.entry_suffixes(Owner::Boots, &prefix);
            let boots = nodes.filter_map(|node| Some((node.to_owned(), former_boot(db, node)?)));
            let batch: Batch = (next_ms, boots.take(BATCH_MAX).collect());
            if batch.1.len() >= BATCH_MIN
                && let Some(left) = room.checked_sub(Database::entry_bytes(&batch))
            {
                *room = left;
                engine.put_entry(Owner::Boots, &name(BATCH), &batch);
            }
        }
        Some((until_ms, _)) if now.wall_ms.saturating_sub(until_ms) < AGE_MIN_MS => {}
        Some((until_ms, _)) if stored_ms(db, schedule) < until_ms => {
            engine.put_entry(Owner::Boots, &name(HORIZON), &until_ms);
        }
        Some((_, boots)) => {
            for (node, boot) in boots {
                if former_boot(engine.db(), &node) == Some(boot) {
                    engine.remove_entry(Owner::Boots, &name(&node));
                }
            }
            engine.remove_entry(Owner::Boots, &name(BATCH));
        }
    }
}
