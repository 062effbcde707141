use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

/// Formats an error with all of its causes: "the log could not be opened: the session expired". Omits a cause if the text already
/// ends with it.
pub fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

/// Joins a list: "a", "a and b", "a, b and c".
pub fn and(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Formats a number with commas: "13,590".
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.char_indices() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats seconds with one decimal: "3.2 s".
pub fn seconds(span: Duration) -> String {
    format!("{:.1} s", span.as_secs_f64())
}

/// Formats a duration for people, with at most two units: "3.2 s", "4 min 12 s", "52 min", "5 h 52 min", "3 d 4 h".
pub fn span(span: Duration) -> String {
    let rounded = |unit_ms: u128| (span.as_millis() + unit_ms / 2) / unit_ms;
    let pair = |value: u128, ratio: u128, large: &str, small: &str| match (value / ratio, value % ratio) {
        (0, rest) => format!("{rest} {small}"),
        (whole, 0) => format!("{whole} {large}"),
        (whole, rest) => format!("{whole} {large} {rest} {small}"),
    };
    if rounded(100) < 600 {
        seconds(span)
    } else if rounded(1_000) < 600 {
        pair(rounded(1_000), 60, "min", "s")
    } else if rounded(60_000) < 48 * 60 {
        pair(rounded(60_000), 60, "h", "min")
    } else {
        pair(rounded(3_600_000), 24, "d", "h")
    }
}

/// Formats a number with commas, followed by a regular noun: "1 task", "2,000 tasks".
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Like [`counted`], without commas.
pub fn plural(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns " (text)", or nothing if the text is empty.
pub fn in_parentheses(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}

/// Formats bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats a Unix time in milliseconds as in RFC 3339, without fractions of a second.
pub fn date_in_seconds(ms: u64) -> String {
    // The formatter fails for years after 9999.
    const MS_MAX: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(MS_MAX))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Failure(&'static str, #[source] Option<Box<Failure>>);

    #[test]
    fn causes_follow_their_error_once() {
        let inner = || Some(Box::new(Failure("the disk is full", None)));
        assert_eq!(with_causes(&Failure("failed to write", inner())), "failed to write: the disk is full");
        assert_eq!(with_causes(&Failure("failed: the disk is full", inner())), "failed: the disk is full");
    }

    #[test]
    fn spans_are_rounded_to_two_units() {
        let rows = [
            (300, "0.3 s"),
            (59_940, "59.9 s"),
            (59_960, "1 min"),
            (252_000, "4 min 12 s"),
            (605_000, "10 min"),
            (3_599_900, "1 h"),
            (21_120_000, "5 h 52 min"),
            (86_400_000, "24 h"),
            (273_600_000, "3 d 4 h"),
        ];
        for (ms, expected) in rows {
            assert_eq!(span(Duration::from_millis(ms)), expected);
        }
        assert!(span(Duration::MAX).ends_with(" h"));
    }

    #[test]
    fn lists_and_spans_read_as_sentences() {
        let list = |items: &[&str]| and(&items.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(
            [list(&[]), list(&["a"]), list(&["a", "b"]), list(&["a", "b", "c"])],
            ["", "a", "a and b", "a, b and c"]
        );
        assert_eq!(
            [0, 999, 1_000, 13_590, 1_000_000].map(count),
            ["0", "999", "1,000", "13,590", "1,000,000"]
        );
        assert_eq!(seconds(Duration::from_millis(3_240)), "3.2 s");
    }
}
