//! Tables whose keys are read one by one.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::{Field, Problems};

/// Upper bound on one part of a key in messages, in bytes. Every key of a table repeats the table's name.
const NAME_BYTES_MAX: usize = 256;

/// A TOML table. It tracks which keys were read, so that [`end`](Self::end) can reject the others.
#[derive(Debug)]
pub struct Section<'a, 'i> {
    /// The full key of the table, such as `service.iscsi`; empty for the root.
    pub key: String,
    /// The table's span in the text.
    pub span: Range<usize>,
    table: &'a DeTable<'i>,
    known: Vec<&'static str>,
}

impl<'a, 'i> Section<'a, 'i> {
    pub(crate) fn root(table: &'a Spanned<DeTable<'i>>) -> Self {
        Self::of(String::new(), table.span(), table.get_ref())
    }

    pub(crate) const fn of(key: String, span: Range<usize>, table: &'a DeTable<'i>) -> Self {
        Self { key, span, table, known: Vec::new() }
    }

    fn path(&self, name: &str) -> String {
        let name = text::excerpt(name, NAME_BYTES_MAX);
        if self.key.is_empty() { name } else { format!("{}.{name}", self.key) }
    }

    /// Returns the value of a key, if the key exists. Keys that are never read are rejected by [`end`](Self::end).
    pub fn take(&mut self, name: &'static str) -> Option<Field<'a, 'i>> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let value = self.table.get(name)?;
        Some(Field { key: self.path(name), value })
    }

    /// Returns all keys with their positions and values, for a table whose keys are names that the operator chooses.
    pub fn entries(&self) -> Vec<(&'a str, Range<usize>, Field<'a, 'i>)> {
        let entries = self.table.iter();
        entries
            .map(|(key, value)| {
                (key.get_ref().as_ref(), key.span(), Field { key: self.path(key.get_ref()), value })
            })
            .collect()
    }

    /// Returns the boolean value of a key, or `default` if the key is missing or invalid.
    pub fn flag(&mut self, problems: &mut Problems<'_>, name: &'static str, default: bool) -> bool {
        let Some(field) = self.take(name) else { return default };
        match field.value.get_ref() {
            DeValue::Boolean(flag) => *flag,
            _ => {
                field.mistyped(problems, "true or false");
                default
            }
        }
    }

    /// Returns the integer value of a key, or `default` if the key is missing or invalid.
    pub fn count(
        &mut self,
        problems: &mut Problems<'_>,
        name: &'static str,
        default: u32,
        range: RangeInclusive<u32>,
    ) -> u32 {
        let range = i64::from(*range.start())..=i64::from(*range.end());
        let number = self.take(name).and_then(|field| field.number(problems, range));
        number.and_then(|number| u32::try_from(number).ok()).unwrap_or(default)
    }

    /// Returns the duration of a key, or `default` if the key is missing or invalid.
    pub fn duration(
        &mut self,
        problems: &mut Problems<'_>,
        name: &'static str,
        default: Duration,
        range: RangeInclusive<Duration>,
    ) -> Duration {
        let Some(field) = self.take(name) else { return default };
        let (from, to) =
            (humantime::format_duration(*range.start()), humantime::format_duration(*range.end()));
        let wanted = format!(
            "a quoted duration from {from} to {to}, such as \"{}\"",
            humantime::format_duration(default)
        );
        let Some(text) = field.text(problems, &wanted) else { return default };
        match text::parse_duration(text) {
            Ok(duration) if range.contains(&duration) => duration,
            Ok(_) => {
                field.reject(problems, format!("{text} is out of range: expected {wanted}"));
                default
            }
            Err(_) => {
                field.reject(problems, format!("invalid duration {text:?}: expected {wanted}"));
                default
            }
        }
    }

    /// Adds a problem for each key that was never read and is therefore unknown.
    pub fn end(&self, problems: &mut Problems<'_>) {
        for (name, span, field) in self.entries() {
            if self.known.contains(&name) || problems.count_only(&span) {
                continue;
            }
            let what = match text::nearest(name, self.known.iter().copied()) {
                Some(near) => format!("unknown key: did you mean {near}?"),
                None => format!("unknown key: expected one of {}", self.known.join(", ")),
            };
            problems.add(&span, field.key, what);
        }
    }
}
