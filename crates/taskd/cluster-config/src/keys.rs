//! Reads typed values from the keys of a section, with the same syntax as the command-line flags.

use proto::millis;
use sections::{Field, Problems, Section};
use task_spec::{months_warning, parse_duration};

/// A section that is being read, and the list to which its problems are added.
pub(crate) struct Keys<'k, 'a, 'i, 't> {
    pub(crate) section: &'k mut Section<'a, 'i>,
    pub(crate) problems: &'k mut Problems<'t>,
}

impl<'a, 'i> Keys<'_, 'a, 'i, '_> {
    pub(crate) fn take(&mut self, name: &'static str) -> Option<Field<'a, 'i>> {
        self.section.take(name)
    }

    pub(crate) fn has(&mut self, name: &'static str) -> bool {
        self.section.take(name).is_some()
    }

    /// Reports a problem with the whole section.
    pub(crate) fn reject(&mut self, what: impl Into<String>) {
        let (span, key) = (self.section.span.clone(), self.section.key.clone());
        self.problems.add(&span, key, what);
    }

    pub(crate) fn parsed<T, E: ToString>(
        &mut self,
        name: &'static str,
        wanted: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        self.take(name)?.parsed(self.problems, wanted, parse)
    }

    /// Reads a key whose value is one of the keywords in `keywords`.
    pub(crate) fn word<T: Copy>(&mut self, name: &'static str, keywords: &[(&str, T)]) -> Option<T> {
        word(&self.take(name)?, keywords, self.problems)
    }

    /// Reads a duration, in milliseconds.
    pub(crate) fn ms(&mut self, name: &'static str) -> Option<u64> {
        self.parsed(name, "a quoted duration, such as \"90s\"", milliseconds)
    }

    /// Reads an integer from `from` to `to`, inclusive.
    pub(crate) fn number<T: TryFrom<i64> + Into<i64>>(
        &mut self,
        name: &'static str,
        from: T,
        to: T,
    ) -> Option<T> {
        let number = self.take(name)?.number(self.problems, from.into()..=to.into())?;
        T::try_from(number).ok()
    }

    /// Reads a 64-bit integer of at least `from`.
    pub(crate) fn large(&mut self, name: &'static str, from: u32) -> Option<u64> {
        let number = self.take(name)?.number(self.problems, i64::from(from)..=i64::MAX)?;
        u64::try_from(number).ok()
    }

    /// Reads a size in bytes, written as a number or with a unit.
    pub(crate) fn size(&mut self, name: &'static str) -> Option<u64> {
        let field = self.take(name)?;
        if field.value.get_ref().is_integer() {
            let number = field.number(self.problems, 0..=i64::MAX)?;
            return u64::try_from(number).ok();
        }
        field.parsed(self.problems, "a size, such as \"64MiB\"", text::parse_bytes)
    }
}

/// Reads a field whose value is one of the keywords in `keywords`.
pub(crate) fn word<T: Copy>(
    field: &Field<'_, '_>,
    keywords: &[(&str, T)],
    problems: &mut Problems<'_>,
) -> Option<T> {
    let all: Vec<_> = keywords.iter().map(|(word, _)| format!("{word:?}")).collect();
    let wanted = format!("one of {}", all.join(", "));
    field.parsed(problems, &wanted, |text| {
        let found = keywords.iter().find(|(word, _)| *word == text).map(|(_, value)| *value);
        found.ok_or_else(|| format!("invalid value {text:?}: expected {wanted}"))
    })
}

/// Parses a duration as the flags do, into milliseconds.
pub(crate) fn milliseconds(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    months_warning(text).map_or(Ok(millis(duration)), Err)
}
