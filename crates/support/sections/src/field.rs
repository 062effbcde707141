//! Values with their keys.

use std::ops::Range;

use toml::Spanned;
use toml::de::DeValue;

use crate::{Problems, Section};

/// A TOML value with its key.
#[derive(Clone, Debug)]
pub struct Field<'a, 'i> {
    /// The full key, such as `service.iscsi.vips[0].address`.
    pub key: String,
    /// The value, with its span in the text.
    pub value: &'a Spanned<DeValue<'i>>,
}

impl<'a, 'i> Field<'a, 'i> {
    /// Returns the value's span in the text.
    pub fn span(&self) -> Range<usize> {
        self.value.span()
    }

    /// Adds a problem with this value.
    pub fn reject(&self, problems: &mut Problems<'_>, what: impl Into<String>) {
        problems.add(&self.span(), self.key.clone(), what);
    }

    /// Adds a problem for a value of the wrong type. `wanted` describes the expected value.
    pub fn mistyped(&self, problems: &mut Problems<'_>, wanted: &str) {
        let kind = match self.value.get_ref() {
            DeValue::String(_) => "a string",
            DeValue::Integer(_) | DeValue::Float(_) => "a number",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "an array",
            DeValue::Table(_) => "a table",
        };
        self.reject(problems, format!("found {kind}, expected {wanted}"));
    }

    /// Returns the value if it is a non-empty string. Otherwise adds a problem with `wanted` as the expected value.
    pub fn text(&self, problems: &mut Problems<'_>, wanted: &str) -> Option<&'a str> {
        let text = self.any_text(problems, wanted)?;
        if text.trim().is_empty() {
            self.reject(problems, format!("must not be empty: expected {wanted}"));
            return None;
        }
        Some(text)
    }

    /// Returns the value if it is a string, which may be empty.
    pub fn any_text(&self, problems: &mut Problems<'_>, wanted: &str) -> Option<&'a str> {
        match self.value.get_ref() {
            DeValue::String(text) => Some(text),
            _ => {
                self.mistyped(problems, wanted);
                None
            }
        }
    }

    /// Parses a string value. If `parse` fails, adds a problem with its error as the description.
    pub fn parsed<T, E: ToString>(
        &self,
        problems: &mut Problems<'_>,
        wanted: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text = self.text(problems, wanted)?;
        parse(text).map_err(|error| self.reject(problems, error.to_string())).ok()
    }

    /// Returns the value if it is an integer within the range.
    pub fn number(&self, problems: &mut Problems<'_>, range: std::ops::RangeInclusive<i64>) -> Option<i64> {
        let wanted = match (*range.start(), *range.end()) {
            (from, i64::MAX) => format!("a number of at least {from}"),
            (from, to) => format!("a number from {from} to {to}"),
        };
        let DeValue::Integer(number) = self.value.get_ref() else {
            self.mistyped(problems, &wanted);
            return None;
        };
        match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) if range.contains(&number) => Some(number),
            _ => {
                self.reject(problems, format!("{} is out of range: expected {wanted}", number.as_str()));
                None
            }
        }
    }

    /// Returns the elements of an array. Adds a problem if the value is not an array, or has more than `max` elements.
    pub fn list(&self, problems: &mut Problems<'_>, max: usize, wanted: &str) -> Vec<Field<'a, 'i>> {
        let DeValue::Array(list) = self.value.get_ref() else {
            self.mistyped(problems, wanted);
            return Vec::new();
        };
        if list.len() > max {
            self.reject(problems, format!("too many entries ({}); the limit is {max}", list.len()));
        }
        let numbered = list.iter().take(max).enumerate();
        numbered.map(|(n, value)| Field { key: format!("{}[{n}]", self.key), value }).collect()
    }

    /// Returns the value if it is a table. Otherwise adds a problem with `wanted` as the expected value.
    pub fn table(&self, problems: &mut Problems<'_>, wanted: &str) -> Option<Section<'a, 'i>> {
        match self.value.get_ref() {
            DeValue::Table(table) => Some(Section::of(self.key.clone(), self.span(), table)),
            _ => {
                self.mistyped(problems, wanted);
                None
            }
        }
    }
}
