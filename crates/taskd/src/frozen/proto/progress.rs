// Frozen items of `taskd::proto::progress`.

#[doc(hidden)]
pub use ::proto::progress::{AttemptReport};
