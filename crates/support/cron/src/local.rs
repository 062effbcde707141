//! Dates and times in the time zone of a schedule.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use crate::Invalid;
use crate::zone::Zone;

/// The length of a date such as `2026-12-01`.
const DATE_BYTES: usize = 10;

/// The reason why a date or a time is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPeriod {
    /// The time zone is unknown.
    #[error(transparent)]
    Zone(Invalid),
    /// The text is neither a date nor a time from 1970 on. Contains an excerpt of the text.
    #[error(
        "invalid time {0:?}: expected a date such as 2026-12-01, or a time such as \"2026-12-01 03:30\" or \
         2026-12-01T03:30:00+01:00"
    )]
    Time(String),
}

/// Returns the first and the last millisecond that a date or a time denotes: a whole day, or one second. Without an offset, the
/// text is in `zone`. A time that occurs twice spans both occurrences, and a skipped time is the moment of the change.
///
/// # Errors
/// The zone is unknown, or the text is neither a date nor a time from 1970 on.
pub fn parse_period(text: &str, zone: &str) -> Result<RangeInclusive<u64>, InvalidPeriod> {
    let zone = Zone::parse(zone).map_err(InvalidPeriod::Zone)?;
    period(text, zone.rules()).ok_or_else(|| InvalidPeriod::Time(text::excerpt(text, 60)))
}

fn period(text: &str, zone: &TimeZone) -> Option<RangeInclusive<u64>> {
    let text = text.trim().to_ascii_uppercase().replace("UTC", "Z");
    let text = text.replace(" +", "+").replace(" -", "-").replace(" Z", "Z");
    // The parser would ignore a zone in brackets.
    if text.contains('[') {
        return None;
    }
    let (first, last) = if let Ok(instant) = text.parse::<Timestamp>() {
        (instant.as_millisecond(), instant.as_second() * 1_000 + 999)
    } else {
        let local: DateTime = text.parse().ok()?;
        let (first, last) = instants(local, zone)?;
        let is_date = text.len() <= DATE_BYTES;
        (
            first,
            if is_date { instants(local.tomorrow().ok()?, zone)?.0 - 1 } else { last / 1_000 * 1_000 + 999 },
        )
    };
    Some(first.try_into().ok()?..=last.try_into().ok()?)
}

/// Returns the first and the last instant at which clocks show a local time, in Unix milliseconds.
fn instants(local: DateTime, zone: &TimeZone) -> Option<(i64, i64)> {
    let candidates = zone.to_ambiguous_timestamp(local);
    let earlier = candidates.earlier().ok()?;
    if let AmbiguousOffset::Gap { .. } = candidates.offset() {
        let change = zone.following(earlier).next()?.timestamp().as_millisecond();
        return Some((change, change));
    }
    Some((earlier.as_millisecond(), candidates.later().ok()?.as_millisecond()))
}

/// Formats an instant in a time zone, as in `2026-12-01 03:30:00 +01:00`. Uses UTC if the zone is unknown.
pub fn local_time(ms: u64, zone: &str) -> String {
    let instant = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    match instant.zip(Zone::parse(zone).ok()) {
        Some((at, zone)) => {
            let offset = zone.rules().to_offset(at);
            let (sign, minutes) = (if offset.is_negative() { '-' } else { '+' }, offset.seconds().abs() / 60);
            let local = offset.to_datetime(at);
            format!("{} {:.0} {sign}{:02}:{:02}", local.date(), local.time(), minutes / 60, minutes % 60)
        }
        None => crate::rfc3339(ms),
    }
}

/// Returns the time that clocks in `zone` show at an instant, as in `2026-12-01T03:30:00`. Returns `None` if
/// the zone is unknown.
pub fn local_date_time(ms: u64, zone: &str) -> Option<String> {
    let second = i64::try_from(ms / 1_000).ok()?;
    format_seconds(second + Zone::parse(zone).ok()?.offset(second)?)
}

/// Formats a local time, given in seconds since `1970-01-01T00:00:00`.
pub(crate) fn format_seconds(local: i64) -> Option<String> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(local).ok()?).to_string())
}

/// Returns a date without a time in the form `2026-12-01`, or `None` if the text is anything else.
pub fn parse_date(text: &str) -> Option<String> {
    let date: Date = Some(text.trim()).filter(|text| text.len() <= DATE_BYTES)?.parse().ok()?;
    (date.year() > 0).then(|| date.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rfc3339;

    #[test]
    fn dates_and_times_are_local_unless_they_have_an_offset() {
        let three = ("2026-12-01T02:00:00Z", "2026-12-01T02:00:00.999Z");
        for (text, expected) in [
            ("2026-12-01", ("2026-11-30T23:00:00Z", "2026-12-01T22:59:59.999Z")),
            (" 20261201\n", ("2026-11-30T23:00:00Z", "2026-12-01T22:59:59.999Z")),
            ("2026-10-25", ("2026-10-24T22:00:00Z", "2026-10-25T22:59:59.999Z")),
            ("2026-12-01 03:00", three),
            ("2026-12-01t03:00:00", three),
            ("2026-12-01T02:00Z", three),
            ("2026-12-01 02:00:00 UTC", three),
            ("2026-11-30 21:00:00 -0500", three),
            (&local_time(1_796_090_400_000, "Asia/Kathmandu"), three),
            ("2026-03-29 02:30", ("2026-03-29T01:00:00Z", "2026-03-29T01:00:00.999Z")),
            ("2026-10-25 02:30", ("2026-10-25T00:30:00Z", "2026-10-25T01:30:00.999Z")),
        ] {
            let period = parse_period(text, "Europe/Berlin").unwrap();
            assert_eq!((&*rfc3339(*period.start()), &*rfc3339(*period.end())), expected, "{text:?}");
        }
        let invalid = "01/02/2026,1.12.2026,2026-02-30,2026-12,03:00,yesterday,1969-01-01,2026-12-01Z,\
                       2026-12-01+02:00,2026-12-01 03:00 PM,2026-12-01T03:00[Asia/Tokyo],1796090400,";
        for text in invalid.split(',') {
            assert!(parse_period(text, "Europe/Berlin").is_err(), "{text:?}");
        }
    }
}
