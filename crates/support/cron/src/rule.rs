//! The three forms of a schedule's expression: a calendar expression, `@every DURATION` and `@reboot`.

use std::fmt;
use std::time::Duration;

use crate::expression::Expression;

/// The longest interval of `@every`, in seconds. Longer periods are better expressed as dates.
const INTERVAL_S_MAX: u64 = 366 * 24 * 60 * 60;

/// A parsed expression.
#[derive(Clone)]
pub(crate) enum Rule {
    /// Ticks at the local times that match.
    Calendar(Box<Expression>),
    /// Ticks at the multiples of this many milliseconds since the Unix epoch. Never zero.
    Every(i64),
    /// No ticks: the schedule runs when a machine has booted.
    Reboot,
}

impl Rule {
    /// Parses a trimmed expression.
    ///
    /// # Errors
    /// Returns a clause that describes the error.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        if word.eq_ignore_ascii_case("@every") {
            interval_ms(rest.trim()).map(Self::Every)
        } else if text.eq_ignore_ascii_case("@reboot") {
            Ok(Self::Reboot)
        } else {
            Expression::parse(text).map(|expression| Self::Calendar(Box::new(expression)))
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Calendar(expression) => f.write_str(expression.as_str()),
            Self::Every(ms) => write!(f, "@every {}s", ms / 1_000),
            Self::Reboot => f.write_str("@reboot"),
        }
    }
}

fn interval_ms(text: &str) -> Result<i64, String> {
    // `10M` means ten months, and is usually a mistake for minutes.
    let interval = text::parse_duration(text).ok().filter(|_| !text.contains('M'));
    let interval = interval.ok_or("@every requires a duration such as 90s, 5m or 1h30m")?;
    let seconds = interval.as_secs();
    if !(1..=INTERVAL_S_MAX).contains(&seconds) || interval != Duration::from_secs(seconds) {
        return Err("the interval of @every must be a whole number of seconds, from 1s to 366d".to_owned());
    }
    Ok(seconds.cast_signed() * 1_000)
}
