//! Parsing of times in RFC 3339 and in the forms that `date` prints.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thiserror::Error;

/// Error for a text that is not a time.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid time {0:?}: expected a timestamp such as 2026-12-01T03:00:00Z or 2026-12-01 05:00:00+02:00")]
pub struct NoTime(String);

/// Parses a time in RFC 3339 from 1970 on. Without an offset it is in UTC, and without a time of day it is midnight.
///
/// # Errors
/// Fails if the text is not such a time.
pub fn parse_time(text: &str) -> Result<SystemTime, NoTime> {
    let (text, no_time) = (text.trim(), || NoTime(text.to_owned()));
    // RFC 3339 allows lower-case `t` and `z`; `date` puts a space before the offset.
    let upper = text.to_ascii_uppercase().replace(" +", "+").replace(" -", "-").replace(" Z", "Z");
    let whole = upper.parse::<jiff::Timestamp>();
    let time = whole.or_else(|_| format!("{upper}Z").parse()).or_else(|_| format!("{upper}T00:00Z").parse());
    let nanos = time.map_err(|_| no_time())?.as_nanosecond();
    let nanos = u128::try_from(nanos).map_err(|_| no_time())?;
    let seconds = u64::try_from(nanos / 1_000_000_000).map_err(|_| no_time())?;
    let rest = u32::try_from(nanos % 1_000_000_000).map_err(|_| no_time())?;
    UNIX_EPOCH.checked_add(Duration::new(seconds, rest)).ok_or_else(no_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_time() {
        let three = UNIX_EPOCH + Duration::from_secs(1_796_094_000);
        let rows = [
            "2026-12-01T03:00:00Z",
            "2026-12-01t03:00:00z",
            "2026-12-01 03:00:00",
            "2026-12-01T03:00:00",
            "2026-12-01 03:00",
            "2026-12-01T03:00Z",
            "2026-12-01T05:00:00+02:00",
            "2026-12-01 05:00:00+02:00",
            "2026-12-01 05:00:00 +0200",
            "2026-11-30T22:00:00.000-05:00",
            "2026-12-01T03:00:00-00:00",
            " 2026-12-01T08:45:00.0+05:45\n",
        ];
        for text in rows {
            assert_eq!(parse_time(text), Ok(three), "{text:?}");
        }
        let millis = Duration::from_millis(250);
        assert_eq!(parse_time("2026-12-01T05:00:00.25+02:00"), Ok(three + millis));
        assert_eq!(parse_time("2026-12-01"), Ok(three - Duration::from_secs(3 * 60 * 60)));
        // A leap second: the last of its day.
        assert!(
            parse_time("2016-12-31T23:59:60Z").is_ok() && parse_time("2017-01-01T01:59:60+02:00").is_ok()
        );
    }

    #[test]
    fn what_is_no_time_or_could_be_two() {
        for text in [
            "",
            "tomorrow",
            "01/02/2026 03:00",
            "1.2.2026",
            "2026-13-01T00:00:00Z",
            "1969-12-31T23:00:00Z",
            "3:00",
        ] {
            assert!(parse_time(text).is_err(), "{text:?}");
        }
    }
}
