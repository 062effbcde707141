//! Divides the period of trends into steps.

use std::ops::Range;

use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{POINTS_MAX, TrendQuery};

use crate::index::{HOUR, MINUTE_MS, TIME_MS_MAX};

/// The length of the default period of a query without a step, in minutes.
const DEFAULT_MINUTES: u64 = 7 * 24 * HOUR;

/// The number of steps in the default period of a query with a step.
const DEFAULT_STEPS: u64 = 60;

/// The steps below an hour that replace one which would give too many points, in minutes.
const ROUND_STEPS: [u64; 6] = [2, 5, 10, 15, 20, 30];

/// A period and the length of its steps, in minutes. Unless the step is shorter than an hour, both consist of whole hours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) minutes: Range<u64>,
    pub(super) step: u64,
}

impl Period {
    /// Returns the shortest period that contains the requested one, with at most [`POINTS_MAX`] steps.
    pub(super) fn of(query: &TrendQuery, now_ms: u64) -> Result<Self, ApiError> {
        let invalid = |message| Err(ApiError::new(ApiErrorKind::Invalid, message));
        let until_ms = query.until_ms.unwrap_or(now_ms.saturating_add(1)).min(TIME_MS_MAX);
        if query.since_ms.is_some_and(|since_ms| since_ms >= until_ms) {
            return invalid("invalid period for trends: its start must be before its end");
        }
        if query.step_ms == Some(0) {
            return invalid("invalid step for trends: it must be longer than 0");
        }
        let step = query.step_ms.map_or(HOUR, |ms| ms.min(TIME_MS_MAX).div_ceil(MINUTE_MS));
        let unit = if step < HOUR { 1 } else { HOUR };
        let step = step.next_multiple_of(unit);
        let end = until_ms.div_ceil(MINUTE_MS).next_multiple_of(unit);
        let length = if query.step_ms.is_some() { DEFAULT_STEPS * step } else { DEFAULT_MINUTES };
        let start = query.since_ms.map_or(end.saturating_sub(length), |ms| ms / MINUTE_MS);

        let shortest = (end - start).div_ceil(POINTS_MAX as u64);
        let round = ROUND_STEPS.into_iter().find(|round| *round >= shortest).unwrap_or(HOUR);
        let period =
            Self { minutes: start..end, step: if step >= shortest { step } else { round.max(step) } };
        Ok(if period.step < HOUR { period } else { period.in_hours() })
    }

    /// Extends the period and its step to whole hours.
    pub(super) fn in_hours(&self) -> Self {
        let minutes = self.minutes.start / HOUR * HOUR..self.minutes.end.next_multiple_of(HOUR);
        let shortest = (minutes.end - minutes.start).div_ceil(POINTS_MAX as u64);
        Self { minutes, step: self.step.max(shortest).next_multiple_of(HOUR) }
    }

    pub(super) const fn since_ms(&self) -> u64 {
        self.minutes.start * MINUTE_MS
    }

    pub(super) const fn until_ms(&self) -> u64 {
        self.minutes.end * MINUTE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minute that contains the present.
    const NOW: u64 = 600_007;

    #[test]
    fn steps_are_as_short_as_requested_and_as_long_as_necessary() {
        // The age of the start and the requested step, followed by the result.
        let rows = [
            (None, None, 589_980..600_060, 60),
            (Some(5), None, 600_000..600_060, 60),
            (Some(30 * 24 * 60), None, 556_800..600_060, 240),
            (None, Some(1), 599_948..600_008, 1),
            (Some(5), Some(7), 600_002..600_008, 7),
            (Some(24 * 60), Some(1), 598_567..600_008, 10),
            (Some(7 * 24 * 60), Some(1), 589_920..600_060, 60),
            (Some(5), Some(90), 600_000..600_060, 120),
        ];
        for (age, requested, minutes, step) in rows {
            let since_ms = age.map(|age: u64| (NOW - age) * MINUTE_MS + 5);
            let step_ms = requested.map(|minutes: u64| minutes * MINUTE_MS - 5);
            let query = TrendQuery { since_ms, step_ms, ..TrendQuery::default() };
            assert_eq!(Period::of(&query, NOW * MINUTE_MS + 9), Ok(Period { minutes, step }), "{query:?}");
        }
    }

    #[test]
    fn extreme_values_are_limited_or_rejected() {
        let query =
            |value| TrendQuery { until_ms: Some(value), step_ms: Some(value), ..TrendQuery::default() };
        assert_eq!(Period::of(&query(u64::MAX), 0).map(|period| period.since_ms()), Ok(0));
        assert!(Period::of(&query(0), 0).is_err());
    }
}
