//! Parses durations such as `90s` or `1h 30m`.

use std::time::Duration;

use humantime::DurationError;

const SECONDS_PER_YEAR: f64 = 31_557_600.0;

/// Upper bound on a duration in seconds, safely below the limit of [`Duration`].
const SECONDS_MAX: f64 = 1.8e19;

/// Parses a duration in the syntax of `humantime`, whose own parser panics if the parts add up to exactly 2^64 seconds.
///
/// # Errors
///
/// Returns an error if the text is not a duration, or if the duration is too long.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    if seconds_at_most(text) >= SECONDS_MAX {
        return Err(DurationError::NumberOverflow);
    }
    #[expect(clippy::disallowed_methods, reason = "the overflow has been ruled out")]
    humantime::parse_duration(text)
}

/// Returns an upper bound on the duration, which counts every unit as either a second or a year.
fn seconds_at_most(text: &str) -> f64 {
    let compact: String = text.split_whitespace().collect();
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let numbers = compact.split(|c| !is_numeric(c)).filter(|number| !number.is_empty());
    let units = compact.split(is_numeric).filter(|unit| !unit.is_empty());
    let seconds = |(number, unit): (&str, &str)| {
        let is_short = ["n", "u", "µ", "ms", "mil", "s"].iter().any(|prefix| unit.starts_with(prefix));
        number.parse().unwrap_or(0.0) * if is_short { 1.0 } else { SECONDS_PER_YEAR }
    };
    numbers.zip(units).map(seconds).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_at_the_limit_are_errors() {
        for text in [
            "18446744073709551615s 1000ms",
            "1000ms 18446744 073709551615s",
            "307445734561825860m 15s 1000ms",
        ] {
            assert_eq!(parse_duration(text), Err(DurationError::NumberOverflow), "{text}");
        }
    }

    #[test]
    fn large_numbers_of_small_units_are_accepted() {
        for (text, seconds) in [("600000000000ns", 600), ("1h 30m", 5_400), ("0.500000000000h", 1_800)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }
}
