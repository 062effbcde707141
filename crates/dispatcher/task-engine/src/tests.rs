//! Tests of the engine without controllers. They pass events and the time, and inspect its state.

mod bounds;
mod embedded;
mod feature_levels;
mod late_outcomes;
mod placing;
mod polling;
mod priorities;
mod queue_keys;
mod retention;
mod waiting_cost;
mod work;
mod workers;

use proto::TaskId;

use crate::Now;
use crate::testing::{self, EngineOnly};

type Cluster = testing::Cluster<EngineOnly>;

impl EngineOnly {
    /// Returns the number of open attempts, and the number of tasks that wait for a slot.
    fn load(&self) -> (usize, usize) {
        (self.engine.attempts().len(), self.engine.queue().len())
    }

    /// Explains why a queued task is not assigned.
    fn why_queued(&self, now: Now, id: TaskId) -> String {
        let task = self.engine.task(id).expect("retained");
        self.engine.why_unassigned(now, &task.spec, Some(task)).reason
    }
}
