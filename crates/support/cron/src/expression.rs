//! Cron expressions, matched against local time. This module is independent of time zones.
//!
//! The `croner` crate parses the text, so that all expressions that earlier releases accepted stay valid, and resolves `L`, `W`
//! and `#`. A leading `*` has the same meaning as in Debian's cron: see the crate documentation.

use std::ops::Range;

use croner::parser::{CronParser, Seconds, Year};
use croner::{CronComponent, CronPattern, Weekday};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

const DAY_S: i64 = 24 * 60 * 60;

/// Shortcuts for common cron expressions, such as `@daily`, with their equivalent fields.
const NICKNAMES: [(&str, &str); 6] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// A parsed cron expression. *Local times* are seconds since 1970-01-01 00:00 on the local clock.
#[derive(Clone)]
pub(crate) struct Expression {
    /// Pattern for the day of the month and the day of the week, as parsed by `croner`.
    pattern: CronPattern,
    /// Bit set of the matching seconds. The next three fields are the bit sets for minutes, hours and months.
    seconds: u64,
    minutes: u64,
    hours: u64,
    months: u64,
    /// True if the expression names times of day, such as 3:30, rather than intervals, such as every 10 minutes; that is, if none
    /// of its fields for seconds, minutes and hours begins with `*`.
    is_fixed: bool,
    /// True if the expression restricts both the day of the month and the day of the week, at least one of them with steps such
    /// as `*/2`.
    steps_days: bool,
}

impl Expression {
    /// Parses a cron expression: five fields, six with the seconds first, or a shortcut such as `@daily`.
    ///
    /// # Errors
    /// Returns a clause that describes the error.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = match NICKNAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
            Some((_, fields)) => (*fields).to_owned(),
            None if text.contains('@') => {
                return Err(format!(
                    "the supported shortcuts are {}, @reboot and @every DURATION",
                    NICKNAMES.map(|(name, _)| name).join(", ")
                ));
            }
            None => one_sunday(text),
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [time_of_day @ .., day, _, weekday] = &fields[..] else {
            return Err("fewer than five fields".to_owned());
        };
        // `?` means the same as `*`.
        let begins_with_star = |field: &&str| field.starts_with(['*', '?']);
        let is_all = |field: &&str| ["*", "?"].contains(field);
        let both_days = begins_with_star(day) || begins_with_star(weekday);
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Disallowed)
            .dom_and_dow(both_days)
            .build();
        let mut pattern = parser.parse(&text).map_err(|error| error.to_string())?.pattern;
        // Unused, and five kilobytes in size for each schedule.
        pattern.years = CronComponent::default();
        Ok(Self {
            seconds: bits(&pattern.seconds),
            minutes: bits(&pattern.minutes),
            hours: bits(&pattern.hours),
            months: bits(&pattern.months),
            pattern,
            is_fixed: !time_of_day.iter().any(begins_with_star),
            steps_days: both_days && !is_all(day) && !is_all(weekday),
        })
    }

    /// Returns the expression as normalized by `croner`, which may differ from the text that was parsed.
    pub(crate) fn as_str(&self) -> &str {
        self.pattern.as_str()
    }

    /// Returns true if the expression names times of the day, such as 3:30, and false if it names intervals, such as every 10
    /// minutes.
    pub(crate) const fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Returns true if the expression is accepted even if it matches no day, such as `31 6 */2` for 31 June. The first release
    /// accepted every expression with such fields for the days, so existing schedules may have one.
    pub(crate) const fn may_never_come(&self) -> bool {
        self.steps_days
    }

    /// Returns the first time in `span` that matches the expression. Both are local times, in seconds.
    pub(crate) fn first(&self, span: Range<i64>) -> Option<i64> {
        let mut midnight = span.start - span.start.rem_euclid(DAY_S);
        let mut from = span.start - midnight;
        while midnight < span.end {
            let date = date(midnight)?;
            let mut days = 1;
            if self.months >> date.month() & 1 == 0 {
                days += i64::from(date.days_in_month() - date.day());
            } else if self.is_day(date)
                && let Some(second) = self.first_of_day(from)
            {
                return Some(midnight + second).filter(|local| *local < span.end);
            }
            midnight += days * DAY_S;
            from = 0;
        }
        None
    }

    fn is_day(&self, date: Date) -> bool {
        let from_sunday = date.weekday().to_sunday_zero_offset().unsigned_abs();
        let weekday = Weekday::from_days_from_sunday(from_sunday.into());
        let (year, month, day) = (date.year(), date.month().unsigned_abs(), date.day().unsigned_abs());
        self.pattern.day_match(year.into(), month.into(), day.into(), weekday).unwrap_or(false)
    }

    /// Returns the first matching time of day at or after `from`, both in seconds since midnight.
    fn first_of_day(&self, from: i64) -> Option<i64> {
        let (hour, minute, second) = (from / 3_600, from / 60 % 60, from % 60);
        if self.hours >> hour & 1 == 1 {
            if self.minutes >> minute & 1 == 1
                && let Some(second) = next(self.seconds, second)
            {
                return Some(hour * 3_600 + minute * 60 + second);
            }
            if let Some(minute) = next(self.minutes, minute + 1) {
                return Some(hour * 3_600 + minute * 60 + next(self.seconds, 0)?);
            }
        }
        Some(next(self.hours, hour + 1)? * 3_600 + next(self.minutes, 0)? * 60 + next(self.seconds, 0)?)
    }
}

/// Replaces `SUN-SUN` by `7-7`, because the crate `croner` would read it as a whole week, from its first Sunday to the next one.
fn one_sunday(text: &str) -> String {
    let text = text.to_uppercase();
    match text.rsplit_once(char::is_whitespace) {
        Some((others, weekday)) => format!("{others} {}", weekday.replace("SUN-SUN", "7-7")),
        None => text,
    }
}

fn bits(field: &CronComponent) -> u64 {
    field.values().into_iter().fold(0, |bits, value| bits | 1 << value)
}

/// Returns the position of the lowest bit that is set at or above position `from`, which is below 64.
const fn next(bits: u64, from: i64) -> Option<i64> {
    let left = bits >> from;
    if left == 0 { None } else { Some(from + left.trailing_zeros() as i64) }
}

fn date(local: i64) -> Option<Date> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(local).ok()?).date())
}
