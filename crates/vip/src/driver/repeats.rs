//! Filter for warnings that repeat: each is logged once, then again every ten seconds.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum time between two logs of the same warning.
const AGAIN: Duration = Duration::from_secs(10);

/// Keeps a repeated warning from filling the log. Contains the warning that was logged last, and when.
#[derive(Debug, Default)]
pub(super) struct RepeatFilter(Option<(String, Instant)>);

impl RepeatFilter {
    /// Returns whether to log `what` now: it differs from the last warning, or enough time has passed.
    pub(super) fn admits(&mut self, what: &str, now: Instant) -> bool {
        if self.0.as_ref().is_some_and(|(last, at)| last == what && now < *at + AGAIN) {
            return false;
        }
        self.0 = Some((what.to_owned(), now));
        true
    }

    /// Clears the last warning after a success, so that the next one is logged immediately.
    pub(super) fn over(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_said_every_ten_seconds_and_something_else_at_once() {
        let (mut filter, start) = (RepeatFilter::default(), Instant::now());
        let rows = [
            (0, "a", true),
            (500, "a", false),
            (9_999, "a", false),
            (10_000, "a", true),
            (10_500, "b", true),
            (11_000, "b", false),
        ];
        for (ms, what, said) in rows {
            assert_eq!(filter.admits(what, start + Duration::from_millis(ms)), said, "{what} after {ms} ms");
        }
        filter.over();
        assert!(filter.admits("b", start + Duration::from_millis(11_500)));
    }
}
