//! Selects the line of a failed command's output that most likely explains the failure.

use proto::cause::{OUTPUT_LINE_BYTES_MAX, is_error};
use proto::runner::TAIL_BYTES_MAX;
use proto::task::AttemptEnd;

/// The beginnings of lines that programs print after their error, in lowercase.
const TRAILERS: [&str; 10] = [
    "note:",
    "hint:",
    "detail:",
    "usage:",
    "try '",
    "see '",
    "node.js v",
    "make: ***",
    "exit status",
    "tar: exiting",
];

/// The labels that mark a line as an error, in lowercase.
const LABELS: [&str; 4] = ["error:", "exception:", "fatal:", "panic:"];

/// The number of final lines among which an error is preferred. A script may clean up after its error.
const CANDIDATES_MAX: usize = 5;

/// Returns true if the output can add to this outcome. Other failures have a message of their own.
pub(super) const fn explains(end: &AttemptEnd) -> bool {
    !end.is_success()
        && (end.exit_code().is_some() || matches!(end, AttemptEnd::TimedOut | AttemptEnd::NoProgress { .. }))
}

/// Returns a printable line of the masked end of an output, unless it has no words.
pub(super) fn select(tail: &str) -> Option<Box<str>> {
    let is_cut = tail.len() + char::MAX.len_utf8() > TAIL_BYTES_MAX;
    let tail = format!("{}{tail}", if is_cut { "…" } else { "" });
    let lines = tail.rsplit(['\n', '\r']).map(printable);
    let lines: Vec<_> = lines.filter(|line| line.contains(char::is_alphanumeric)).collect();
    let candidates = || lines.iter().filter(|line| !is_trailer(line)).take(CANDIDATES_MAX);
    let error =
        candidates().find(|line| has_label(line)).or_else(|| candidates().find(|line| is_error(line)));
    let line = error.or_else(|| candidates().next()).or(lines.first())?;
    Some(text::shorten(line.trim(), OUTPUT_LINE_BYTES_MAX).into())
}

/// Returns true for advice, summaries and the indented frames of a stack trace.
fn is_trailer(line: &str) -> bool {
    let lowercase = line.to_ascii_lowercase();
    line.starts_with(char::is_whitespace) && !has_label(line)
        || TRAILERS.into_iter().any(|start| lowercase.starts_with(start))
}

fn has_label(line: &str) -> bool {
    let lowercase = line.to_ascii_lowercase();
    LABELS.into_iter().any(|label| lowercase.contains(label))
}

/// Removes color codes, and replaces other hidden characters with spaces.
fn printable(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| part.split_once(|c: char| c.is_ascii_alphabetic()).unwrap_or_default().1);
    first.into_iter().chain(rest).collect::<String>().replace(text::is_hidden, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_with_the_error_is_selected() {
        let rows = [
            ("copying\ndisk full\n\n", Some("disk full")),
            ("10%\r20%\r\x1b[1;31mdisk\0full\x1b[0m\r\n", Some("disk full")),
            ("Traceback:\n  File \"a.py\"\nKeyError: 'a'\n", Some("KeyError: 'a'")),
            ("Error: refused\n    at main (a.js:1)\n}\n\nNode.js v22.1.0\n", Some("Error: refused")),
            ("ls: invalid option\nTry 'ls --help' for more information.\n", Some("ls: invalid option")),
            ("FATAL: no such role\nremoving the lock\n", Some("FATAL: no such role")),
            ("error: retrying\n1\n2\n3\n4\ndisk full\n", Some("disk full")),
            ("cp: cannot stat 'a'\nFinished\n", Some("cp: cannot stat 'a'")),
            ("tar: a: Cannot stat\ntar: Exiting due to previous errors\n", Some("tar: a: Cannot stat")),
            ("ValueError: bad\na\nb\nbackup failed\n", Some("ValueError: bad")),
            ("usage: backup VOLUME\n", Some("usage: backup VOLUME")),
            (" \n---\n", None),
        ];
        for (tail, expected) in rows {
            assert_eq!(select(tail).as_deref(), expected);
        }
        let long = select(&"abc ".repeat(TAIL_BYTES_MAX / 4)).unwrap();
        assert!(long.len() <= OUTPUT_LINE_BYTES_MAX && long.starts_with('…') && long.ends_with("abc…"));
    }
}
