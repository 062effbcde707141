// Frozen items of `taskd::proto::operate`.

#[doc(hidden)]
pub use ::proto::operate::{check_kind};
