//! The syntax of a crontab's lines.

use crate::time;

/// A parsed line of a crontab.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line<'a> {
    Blank,
    /// The text after `#`.
    Comment(&'a str),
    /// An assignment, or the reason why it is malformed.
    Variable(Result<Variable<'a>, String>),
    /// A job, or the reason why its time is malformed.
    Job(Result<Job<'a>, String>),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Variable<'a> {
    pub(crate) name: &'a str,
    /// `None` if nothing follows `=`, which only other implementations of cron accept.
    pub(crate) value: Option<&'a str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Job<'a> {
    /// The cron expression of the schedule.
    pub(crate) cron: String,
    /// The text after the time fields: the user in a system crontab, and the command.
    pub(crate) rest: &'a str,
}

/// Splits a text into lines that end in LF or CRLF, or in CR if the text contains no LF.
pub(crate) fn split(text: &str) -> impl Iterator<Item = &str> {
    let end = if text.contains('\n') { '\n' } else { '\r' };
    text.split_terminator(end).map(|line| line.trim_end_matches('\r'))
}

pub(crate) fn parse(line: &str) -> Line<'_> {
    // Concatenated files can have a byte order mark on any line.
    let line = line.trim_start_matches([' ', '\t', '\u{feff}']);
    if line.trim().is_empty() {
        return Line::Blank;
    }
    if let Some(comment) = line.strip_prefix('#') {
        return Line::Comment(comment);
    }
    if let Some((name, value)) = assignment(line) {
        return Line::Variable(value_of(value).map(|value| Variable { name, value }));
    }
    if line.starts_with(|c: char| c.is_ascii_alphabetic()) && line.contains('=') {
        let message = "invalid assignment: expected NAME=VALUE, without export or other shell syntax";
        return Line::Variable(Err(message.to_owned()));
    }
    Line::Job(time::take(line).map(|(cron, rest)| Job { cron, rest }))
}

/// Returns `true` if the text can be the name of a user.
pub(crate) fn is_user_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.@$-".contains(c);
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') && text.chars().all(is_allowed)
}

/// Splits an assignment into the name, without its quotes, and the text after `=`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = match opening_quote(line) {
        Some((quote, rest)) => rest.split_once(quote)?,
        None => line.split_at(line.find([' ', '\t', '='])?),
    };
    Some((name, rest.trim_ascii_start().strip_prefix('=')?.trim_ascii()))
}

fn value_of(text: &str) -> Result<Option<&str>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let Some((quote, rest)) = opening_quote(text) else { return Ok(Some(text)) };
    match rest.split_once(quote) {
        // Debian's cron removes trailing blanks even inside quotes, and then a second pair of quotes.
        Some((value, "")) => {
            let value = value.trim_ascii_end();
            Ok(Some(opening_quote(value).and_then(|(quote, rest)| rest.strip_suffix(quote)).unwrap_or(value)))
        }
        Some(_) => {
            Err("invalid assignment: nothing may follow the closing quote, not even a comment".to_owned())
        }
        None => Err("invalid assignment: the closing quote is missing".to_owned()),
    }
}

/// Returns the quotation mark that starts the text, and the text after it.
fn opening_quote(text: &str) -> Option<(char, &str)> {
    ['"', '\''].into_iter().find_map(|quote| Some((quote, text.strip_prefix(quote)?)))
}
