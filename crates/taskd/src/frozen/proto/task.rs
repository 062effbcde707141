// Frozen items of `taskd::proto::task`.

#[doc(hidden)]
pub use ::proto::task::{without_defaults};

#[doc(hidden)]
pub mod environment {
pub use ::proto::task::environment::{is_withheld};
}

#[doc(hidden)]
pub mod secret {
pub use ::proto::task::secret::{COUNT_MAX, FLAG, NAME_BYTES_MAX, ability, check, check_file};
}
