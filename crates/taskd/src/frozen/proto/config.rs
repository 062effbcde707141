// Frozen items of `taskd::proto::config`.

#[doc(hidden)]
pub use ::proto::config::{ConfigRevision, PlannedSchedule, PresentQuota, PresentSchedule, PresentWorkload, Workload};
