//! Cost of purging a long chain of cancelled dependents.

use proto::TaskId;
use proto::task::{Condition, Dependency, TaskState};

use super::task;
use crate::database::Database;
use crate::retention::Retention;

#[test]
fn eviction_costs_a_constant_number_of_lookups_per_task() {
    for tasks in [300, 3_000] {
        let mut now_ms = 1_800_000_000_000;
        let mut db = Database::default();
        db.begin_holds(now_ms);
        // Dependents have lower IDs, so they are examined before their prerequisites.
        db.insert(task((tasks + 1) << 64, TaskState::Failed, Some(now_ms)));
        for n in (1..=tasks).rev() {
            let mut dependent = task(n << 64, TaskState::Cancelled, Some(now_ms));
            let prerequisite = Dependency { task: TaskId::from_u128((n + 1) << 64), on: Condition::Success };
            dependent.spec.rules.get_or_insert_default().after.push(prerequisite);
            dependent.note = Some("its prerequisite did not succeed".into());
            db.insert(dependent);
        }
        // Unrelated tasks push the chain beyond the count limit, so that only its holds retain it.
        let retention = Retention { count: 10, ..Retention::default() };
        for round in 1..=3 {
            for n in 0..20 {
                db.insert(task((round * 1_000_000 + n) << 64, TaskState::Succeeded, Some(now_ms + 1)));
            }
            db.take_changes();
            now_ms += 3_000;
            db.expire(&retention, now_ms, 2_048);
        }
        assert!(db.iter().count() as u128 > tasks, "the chain is retained with its failure");

        let lookups = lifecycle::Progress::default();
        db.report_to(lookups.clone());
        db.expire(&Retention { bytes: 5_000, ..retention }, now_ms, usize::MAX);
        let lookups = u128::from(lookups.steps());
        assert!(db.finished_bytes() <= 5_000);
        assert!(lookups < 12 * tasks, "{lookups} lookups for {tasks} tasks");
    }
}
