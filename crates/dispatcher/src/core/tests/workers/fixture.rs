//! The engine's fixture for workers, with all controllers.

use proto::TaskId;
use task_engine::testing::workers;

use crate::core::Core;

pub(super) type Leader = workers::Leader<Core>;

pub(super) trait Explain {
    /// Returns the reason that `taskd task why` prints.
    fn why(&self, id: TaskId) -> String;
}

impl Explain for Leader {
    fn why(&self, id: TaskId) -> String {
        self.core.why(self.now(), self.core.db().get(id).expect("retained"), false).reason
    }
}
