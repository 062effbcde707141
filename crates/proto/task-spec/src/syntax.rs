//! Values of options as text. Every format passes text, so a value means the same in all of them.

use std::borrow::Borrow;
use std::fmt::Display;
use std::time::{Duration, SystemTime};

use proto::job::JobName;
use proto::placement::Term;
use proto::task::{Condition, LostPolicy, PidNamespace, Rate};

/// Type of a single value, from which each format derives how the value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A name or another short text.
    Text,
    /// A shell command, which may be empty or begin with a hyphen.
    Script,
    /// Any text. The command line reads it from a file.
    Content,
    /// The value of a job's parameter: any text. JSON and TOML may write a number, a boolean or, for a list, an array.
    Parameter,
    /// An integer within these inclusive bounds, which its type or `TaskSpec::check` enforces.
    Range(i64, i64),
    /// An integer with this minimum.
    AtLeast(u32),
    /// A duration with a unit: `90s`.
    Duration,
    /// A time in RFC 3339.
    Time,
    /// A number of bytes above zero, with an optional unit: `512M`.
    Size,
    /// A percentage above zero: `150%` or `150`.
    Percent,
    /// A file mode in octal: `027`.
    Mode,
    /// A condition on a node's labels: `zone!=b`.
    Term,
    /// A number of starts per period: `100/m` or `10/30s`.
    Rate,
    /// `true` or `false`. The flag takes no value.
    Boolean,
    /// One of these keywords.
    Word(&'static [&'static str]),
}

impl Form {
    /// Returns true if JSON and TOML always write the value as a number.
    pub const fn is_number(self) -> bool {
        matches!(self, Self::Range(..) | Self::AtLeast(_))
    }

    /// Returns true if JSON and TOML may write the value as a number.
    pub const fn accepts_number(self) -> bool {
        self.is_number() || matches!(self, Self::Size | Self::Percent)
    }

    /// Describes a valid value, for error messages and documentation.
    pub fn expected(self) -> String {
        match self {
            Self::Text | Self::Content => "a string",
            Self::Parameter => "a string, a number, a boolean, or an array of these without commas",
            Self::Script => "a shell command, or \"\" for none",
            Self::Range(min, max) => return format!("a number from {min} to {max}"),
            Self::AtLeast(min) => return format!("a number of at least {min}"),
            Self::Duration => "a quoted duration, such as \"90s\"",
            Self::Time => "a quoted timestamp, such as \"2026-12-01T03:00:00Z\"",
            Self::Size => "a size, such as \"64MiB\"",
            Self::Percent => "a percentage, such as \"150%\"",
            Self::Mode => "a quoted octal mode, such as \"027\"",
            Self::Term => "a label condition, such as \"disk=ssd\"",
            Self::Rate => "a rate, such as \"100/m\" or \"10/30s\"",
            Self::Boolean => "true or false",
            Self::Word(keywords) => return format!("one of \"{}\"", keywords.join("\", \"")),
        }
        .to_owned()
    }
}

/// Conversion between text and values of type `T`.
pub(crate) struct Syntax<T> {
    pub(crate) form: Form,
    parse: fn(Form, &str) -> Result<T, String>,
    print: fn(&T) -> String,
}

impl<T> Syntax<T> {
    pub(crate) fn parse(&self, text: &str) -> Result<T, String> {
        (self.parse)(self.form, text)
    }

    pub(crate) fn print(&self, value: impl Borrow<T>) -> String {
        (self.print)(value.borrow())
    }
}

pub(crate) const TEXT: Syntax<String> =
    Syntax { form: Form::Text, parse: |_, text| Ok(text.to_owned()), print: String::clone };
pub(crate) const SCRIPT: Syntax<String> = Syntax { form: Form::Script, ..TEXT };
pub(crate) const CONTENT: Syntax<String> = Syntax { form: Form::Content, ..TEXT };
pub(crate) const PARAMETER: Syntax<String> = Syntax { form: Form::Parameter, ..TEXT };

pub(crate) const JOB_NAME: Syntax<JobName> = Syntax {
    form: Form::Text,
    parse: |_, text| text.parse::<JobName>().map_err(|error| text::excerpt(&error.to_string(), 512)),
    print: JobName::to_string,
};

pub(crate) const DURATION: Syntax<Duration> = Syntax {
    form: Form::Duration,
    parse: |_, text| parse_duration(text).map_err(|error| error.to_string()),
    print: |duration| humantime::format_duration(*duration).to_string(),
};

pub(crate) const TIME: Syntax<SystemTime> = Syntax {
    form: Form::Time,
    parse: |_, text| text::parse_time(text).map_err(|error| error.to_string()),
    print: |time| humantime::format_rfc3339_millis(*time).to_string(),
};

pub(crate) const SIZE: Syntax<u64> = Syntax {
    form: Form::Size,
    parse: |_, text| parse_size(text).map_err(|error| error.to_string()),
    print: |&bytes| {
        let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
        let unit = units.into_iter().find(|(_, shift)| bytes > 0 && bytes.trailing_zeros() >= *shift);
        unit.map_or_else(|| bytes.to_string(), |(unit, shift)| format!("{}{unit}", bytes >> shift))
    },
};

pub(crate) const PERCENT: Syntax<u64> = Syntax {
    form: Form::Percent,
    parse: |_, text| {
        let percent = text.strip_suffix('%').unwrap_or(text).parse().ok().filter(|percent| *percent > 0);
        percent.ok_or_else(|| {
            format!("invalid CPU quota {text:?}: expected a percentage, such as \"50%\" or \"150%\"")
        })
    },
    print: |percent| format!("{percent}%"),
};

pub(crate) const MODE: Syntax<u32> = Syntax {
    form: Form::Mode,
    parse: |_, text| {
        let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
        mode.ok_or_else(|| {
            format!("invalid file mode {text:?}: expected an octal number from 0 to 777, such as \"027\"")
        })
    },
    print: |mode| format!("{mode:03o}"),
};

pub(crate) const TERM: Syntax<Term> = Syntax {
    form: Form::Term,
    parse: |_, text| text.parse::<Term>().map_err(|error| error.to_string()),
    print: Term::to_string,
};

pub(crate) const RATE: Syntax<Rate> =
    Syntax { form: Form::Rate, parse: |_, text| parse_rate(text), print: Rate::to_string };

pub(crate) const BOOLEAN: Syntax<bool> = Syntax {
    form: Form::Boolean,
    parse: |form, text| text.parse().map_err(|_| format!("{text:?} is not {}", form.expected())),
    print: bool::to_string,
};

pub(crate) const LOST_POLICY: Syntax<LostPolicy> = keywords(&["requeue", "requeue-now", "fail"]);
pub(crate) const PID_NAMESPACE: Syntax<PidNamespace> = keywords(&["auto", "never"]);
pub(crate) const CONDITION: Syntax<Condition> = keywords(&["success", "failure", "always"]);

pub(crate) const fn range<T: TryFrom<i128> + Display>(min: i64, max: i64) -> Syntax<T> {
    Syntax { form: Form::Range(min, max), parse: parse_number, print: T::to_string }
}

pub(crate) const fn at_least(min: u32) -> Syntax<u64> {
    Syntax { form: Form::AtLeast(min), parse: parse_number, print: u64::to_string }
}

/// Returns the syntax of an enum whose variants are serialized as `names`.
const fn keywords<T: serde::Serialize + serde::de::DeserializeOwned>(
    names: &'static [&'static str],
) -> Syntax<T> {
    Syntax {
        form: Form::Word(names),
        parse: |form, text| {
            serde_json::from_value(text.into()).map_err(|_| format!("{text:?} is not {}", form.expected()))
        },
        print: |value| serde_json::to_string(value).unwrap_or_default().replace('"', ""),
    }
}

fn parse_number<T: TryFrom<i128>>(form: Form, text: &str) -> Result<T, String> {
    let number: i128 = text.parse().map_err(|_| format!("{text:?} is not an integer"))?;
    let too_small = matches!(form, Form::AtLeast(min) if number < i128::from(min));
    let value = T::try_from(number).ok().filter(|_| !too_small);
    value.ok_or_else(|| format!("{number} is out of range: expected {}", form.expected()))
}

/// Parses `COUNT/PERIOD`, where the period is a duration or only its unit. The bounds are checked with the other queue keys.
fn parse_rate(text: &str) -> Result<Rate, String> {
    let rate = text.split_once('/').and_then(|(count, period)| {
        let period = period.trim();
        let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        Some(Rate::new(count.trim().parse().ok()?, parse_duration(&format!("{one}{period}")).ok()?))
    });
    rate.ok_or_else(|| {
        format!("invalid rate {text:?}: expected COUNT/PERIOD, such as \"100/m\" or \"10/30s\"")
    })
}

/// Reason why [`parse_size`] rejects a text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSize {
    /// The text is not a size.
    #[error(transparent)]
    Malformed(#[from] text::InvalidSize),
    /// The text denotes zero bytes.
    #[error("invalid size {0:?}: must be greater than 0")]
    Zero(String),
}

/// Parses a size above zero.
///
/// # Errors
/// The text is not such a size.
pub fn parse_size(text: &str) -> Result<u64, InvalidSize> {
    match text::parse_bytes(text)? {
        0 => Err(InvalidSize::Zero(text.to_owned())),
        bytes => Ok(bytes),
    }
}

/// Reason why [`parse_duration`] rejects a text.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum InvalidDuration {
    /// The text is only a number.
    #[error("missing unit in duration {0}: add one, such as {0}s")]
    NoUnit(String),
    /// The text has another syntax error, or the duration is too long.
    #[error("{0}: use a duration such as 90s, 5m or 2h")]
    Malformed(humantime::DurationError),
}

/// Parses a duration with units, such as `1m 30s`.
///
/// # Errors
/// The text is not a duration.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    let text = text.trim();
    text::parse_duration(text).map_err(|error| match text.parse::<f64>() {
        Ok(_) => InvalidDuration::NoUnit(text.to_owned()),
        Err(_) => InvalidDuration::Malformed(error),
    })
}

/// Returns a warning about a duration such as `10M`, which means ten months and is usually a mistake for minutes. The command line
/// prints the warning; formats that cannot print one reject the value.
pub fn months_warning(text: &str) -> Option<String> {
    let text = text.trim();
    let (count, rest) = text.split_once('M')?;
    let has_months = count.trim_end().ends_with(|c: char| c.is_ascii_digit());
    has_months.then(|| {
        format!("{text} means months: use \"{count}m{rest}\" for minutes, or \"{count}months{rest}\"")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(parse_duration(" 1m 30s"), Ok(Duration::from_secs(90)));
        assert_eq!(
            parse_duration("30").unwrap_err().to_string(),
            "missing unit in duration 30: add one, such as 30s"
        );
        assert!(
            parse_duration("90S").unwrap_err().to_string().ends_with("use a duration such as 90s, 5m or 2h")
        );
        assert!(months_warning("10M").unwrap().contains("\"10m\" for minutes"));
        assert_eq!(["10m", "1month", "2h"].map(months_warning), [None, None, None]);
    }

    #[test]
    fn rates_are_printed_as_they_are_parsed() {
        for text in ["5/s", "100/m", "1/h", "2/d", "10/30s", "3/90m", "1/1500ms"] {
            assert_eq!(RATE.parse(text).map(|rate| RATE.print(rate)).as_deref(), Ok(text));
        }
        for bad in ["", "5", "5/", "/s", "-1/s", "1.5/s", "5/30", "5/fortnight"] {
            assert!(RATE.parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn sizes_modes_and_percentages_are_bounded() {
        assert!(parse_size("0").is_err() && parse_size("1") == Ok(1));
        assert_eq!(["50%", "150"].map(|text| PERCENT.parse(text)), [Ok(50), Ok(150)]);
        for bad in ["", "%", "0%", "-5%", "1.5"] {
            assert!(PERCENT.parse(bad).is_err(), "{bad:?}");
        }
        assert_eq!(MODE.parse("027"), Ok(0o27));
        assert!(MODE.parse("1777").is_err() && MODE.parse("8").is_err());
        assert_eq!(at_least(3).parse("2").unwrap_err(), "2 is out of range: expected a number of at least 3");
    }
}
