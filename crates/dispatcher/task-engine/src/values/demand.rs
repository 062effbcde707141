//! Finds the values that unfinished tasks need. A scan continues across calls, so that no turn depends on the
//! number of tasks.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::value::ValueId;
use task_store::Database;

/// Upper bound on the tasks that one call examines.
const EXAMINED_MAX: usize = 2_048;

#[derive(Debug, Default)]
pub(super) struct Demand {
    after: Option<TaskId>,
    current: Needs,
    /// The result of the last complete scan.
    previous: Needs,
}

#[derive(Debug, Default)]
struct Needs {
    has_any: bool,
    missing: BTreeSet<ValueId>,
}

impl Demand {
    /// Examines the next tasks. `missing` are the named values that the storage lacks.
    pub(super) fn advance(&mut self, db: &Database, missing: &BTreeSet<ValueId>) {
        for (count, (id, values)) in db.value_holders(self.after).enumerate() {
            if count == EXAMINED_MAX {
                return;
            }
            self.after = Some(id);
            let own = db.is_unfinished_holder(id).then_some(values).into_iter().flatten();
            for value in own.chain(db.needed_result(id)) {
                self.current.has_any = true;
                self.current.missing.extend(missing.get(&value));
            }
        }
        self.after = None;
        self.previous = std::mem::take(&mut self.current);
    }

    pub(super) const fn has_any(&self) -> bool {
        self.current.has_any || self.previous.has_any
    }

    /// Returns the number of needed values that the storage lacks.
    pub(super) fn missing(&self) -> u64 {
        self.current.missing.len().max(self.previous.missing.len()) as u64
    }
}
