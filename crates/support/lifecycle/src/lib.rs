//! Shared parts of every component's life cycle.
//!
//! A component is a typestate (`Runner<Booting>`, `Runner<Running>` …) around one owner loop. [`OwnerLoop`] starts that loop and
//! terminates it within a deadline. [`StallDetector`] reports tasks of the component that block their thread to a watchdog
//! outside of the runtime. [`Progress`] distinguishes slow work from hung work, and a [`TimeSlice`] or
//! [`yielding()`] keeps it from delaying others.

mod blocking;
mod mutex;
mod owner;
mod progress;
mod stalls;
mod time_slice;
mod yielding;

use std::pin::Pin;

pub use blocking::{Blocking, spawn_blocking};
pub use mutex::Mutex;
pub use owner::{Ended, OwnerLoop};
pub use progress::Progress;
pub use stalls::{Blocked, LongPoll, StallDetector, Watched};
pub use time_slice::{TimeSlice, TimeSlices};
pub use yielding::yielding;

/// Erases the type of a future before it is spawned. Tokio's task machinery is compiled four times for each type of future, which
/// costs far more build time than the allocation costs at run time.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}
