//! The current time, as an input to decisions.

use clock::Instant;

/// The current time. `at` is used for decisions, `wall_ms` (milliseconds since 1970) for times in records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The monotonic time.
    pub at: Instant,
    /// The wall-clock time.
    pub wall_ms: u64,
}
