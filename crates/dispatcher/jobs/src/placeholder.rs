//! The syntax of placeholders.

use std::ops::Range;

/// A reference to a value of a run, such as `{volume}`, `{item.path}` or `{steps.copy}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placeholder<'a> {
    /// The value that the placeholder refers to.
    pub source: Source<'a>,
    /// Field names and array indices within the value, separated by dots. Empty for the whole value.
    pub path: &'a str,
}

/// The origin of a placeholder's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source<'a> {
    /// The parameter with this name.
    Param(&'a str),
    /// The current item of `for_each`.
    Item,
    /// The result of the step with this name.
    Step(&'a str),
}

/// Returns true if `name` can be the name of a step, or a field in a placeholder.
pub fn is_step_name(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
}

/// Returns true if `name` can be the name of a parameter.
pub fn is_param_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && !["item", "steps"].contains(&name)
}

impl<'a> Placeholder<'a> {
    /// Parses a text that consists of exactly one placeholder. Returns `None` for any other text.
    pub fn parse(text: &'a str) -> Option<Self> {
        let inner = text.strip_prefix('{')?.strip_suffix('}')?;
        if !inner.split('.').all(is_step_name) {
            return None;
        }
        let split = |text: &'a str| text.split_once('.').unwrap_or((text, ""));
        match split(inner) {
            ("item", path) => Some(Self { source: Source::Item, path }),
            ("steps", rest) if !rest.is_empty() => {
                let (step, path) = split(rest);
                Some(Self { source: Source::Step(step), path })
            }
            (name, "") if is_param_name(name) => Some(Self { source: Source::Param(name), path: "" }),
            _ => None,
        }
    }
}

/// Returns the placeholders within a text, each with its position. `${name}` and `{{name}}` belong to the text.
pub(crate) fn embedded(text: &str) -> impl Iterator<Item = (Range<usize>, Placeholder<'_>)> {
    let mut open = None;
    text.match_indices(['{', '}']).filter_map(move |(at, brace)| {
        if brace == "{" {
            open = Some(at);
            return None;
        }
        let span = open.take()?..at + 1;
        let (before, after) = (&text[..span.start], &text[span.end..]);
        let is_literal = before.ends_with('$') || before.ends_with('{') && after.starts_with('}');
        Placeholder::parse(&text[span.clone()]).filter(|_| !is_literal).map(|found| (span, found))
    })
}

/// Returns the literal that an escaped placeholder such as `{{name}}` represents. Returns `None` for any other text.
pub(crate) fn unescape(text: &str) -> Option<&str> {
    text.strip_prefix('{')?.strip_suffix('}').filter(|inner| Placeholder::parse(inner).is_some())
}
