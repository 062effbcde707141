//! The share of the quotas that backfills occupy. It does not count against regular runs, which can be missed.

use std::collections::BTreeMap;

use proto::task::{TaskSpec, TaskState};
use task_store::{Database, Used};

/// The unfinished tasks of all backfills by kind, counted on first use. A value is valid for one turn.
#[derive(Debug, Default)]
pub struct BackfillUsage(Option<BTreeMap<String, Used>>);

impl BackfillUsage {
    /// Returns true if the quota of a new task's kind would admit it without the tasks of backfills.
    pub fn leaves_room(&mut self, db: &Database, spec: &TaskSpec) -> bool {
        let Some(quota) = db.settings().quota(&spec.kind) else { return true };
        let backfills = self.0.get_or_insert_with(|| count(db)).get(&spec.kind).copied().unwrap_or_default();
        let used = db.used(&spec.kind);
        let bytes = used.bytes.saturating_sub(backfills.bytes) + spec.payload.len() as u64;
        quota.queued.is_none_or(|max| used.queued.saturating_sub(backfills.queued) < max)
            && quota.bytes.is_none_or(|max| bytes <= max)
    }
}

fn count(db: &Database) -> BTreeMap<String, Used> {
    let schedules = db.schedules_after(None).filter(|schedule| schedule.backfill.is_some());
    let runs = schedules.flat_map(|schedule| db.unfinished_backfills(schedule.name()));
    let mut kinds = BTreeMap::<String, Used>::new();
    for task in runs.flat_map(|run| db.unfinished_steps(run.id()).filter_map(|id| db.get(id)).chain([run])) {
        let used = kinds.entry(task.spec.kind.clone()).or_default();
        used.queued += u64::from(!matches!(task.state(), TaskState::Running | TaskState::Cancelling));
        used.bytes += task.spec.payload.len() as u64;
    }
    kinds
}
