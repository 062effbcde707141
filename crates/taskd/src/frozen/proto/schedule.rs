// Frozen items of `taskd::proto::schedule`.

#[doc(hidden)]
pub use ::proto::schedule::{SchedulePage};
