//! A node's configuration file: its values, and the line of each.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use figment::value::{Dict, Map};
use figment::{Error, Metadata, Profile, Provider, Source};
use text::{Lines, Unreadable};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::{ConfigError, Problem};

/// Upper bound on the size of a configuration file, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// Upper bound on the keys and list items in the file. Explaining an invalid value takes a pass over all values. A file that sets
/// every key has about 100.
const VALUES_MAX: usize = 1_000;

/// Upper bound on one part of a key, in bytes. The full name of every key repeats the names of its tables.
const KEY_BYTES_MAX: usize = 256;

/// The maximum number of syntax errors that are reported. A file in another format may have one on each line.
const DESCRIBED_MAX: usize = 100;

/// Upper bound on a file whose syntax errors are all collected, in bytes; a larger one reports only its first. The errors can take
/// 300 times the size of the file, and a running node reads the file again when it reloads.
const RECOVERED_BYTES_MAX: usize = 64 << 10;

/// A parsed configuration file.
#[derive(Clone, Debug)]
pub(crate) struct File {
    path: PathBuf,
    values: Dict,
    lines: BTreeMap<String, usize>,
}

impl File {
    /// Reads the file at `path`.
    pub(crate) fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = text::read_utf8(path, BYTES_MAX).map_err(|error| {
            let detail = match error {
                Unreadable::Io(error) if error.kind() == ErrorKind::NotFound => {
                    format!("file {} not found", path.display())
                }
                error => format!("cannot read {}: {error}", path.display()),
            };
            ConfigError(vec![Problem::at("--config", detail)])
        })?;
        let index = Lines::of(&text);
        let problem = |at: usize, message: String| Problem {
            key: "the file".to_owned(),
            origin: format!("in {}, line {}", path.display(), index.number(at)),
            message,
        };
        let alone = |at, message| ConfigError(vec![problem(at, message)]);
        text::check_toml_depth(&text).map_err(|error| alone(error.offset, error.to_string()))?;
        let (table, broken) = if text.len() <= RECOVERED_BYTES_MAX {
            DeTable::parse_recoverable(&text)
        } else {
            DeTable::parse(&text).map_or_else(
                |error| (Spanned::new(0..0, DeTable::new()), vec![error]),
                |table| (table, Vec::new()),
            )
        };
        let mut errors: Vec<_> =
            broken.iter().map(|error| (error.span().map_or(0, |span| span.start), error.message())).collect();
        // Further errors on the same line mostly follow from its first.
        errors.dedup_by_key(|(at, _)| index.number(*at));
        let described = errors.iter().take(DESCRIBED_MAX).map(|&(at, message)| {
            let hint = text::toml_hint(index.at(at)).map(|hint| format!(" ({hint})")).unwrap_or_default();
            problem(at, format!("invalid TOML: {message}{hint}"))
        });
        let mut problems: Vec<_> = described.collect();
        if let Some((at, _)) = errors.get(DESCRIBED_MAX) {
            let more = errors.len() - DESCRIBED_MAX;
            problems.push(problem(*at, format!("{more} more errors not shown: fix the errors above first")));
        }
        if !problems.is_empty() {
            return Err(ConfigError(problems));
        }
        check_size(table.get_ref(), &mut 0).map_err(|(at, message)| alone(at, message))?;
        let mut lines = BTreeMap::new();
        number(&index, "", table.get_ref(), &mut lines);
        let values = toml::from_str(&text)
            .map_err(|error| alone(error.span().map_or(0, |span| span.start), error.message().to_owned()))?;
        Ok(Self { path: path.to_owned(), values, lines })
    }

    /// Returns the line that sets `key`, such as `node.listen`, counted from 1.
    pub(crate) fn line(&self, key: &str) -> Option<usize> {
        self.lines.get(key).copied()
    }
}

impl Provider for File {
    fn metadata(&self) -> Metadata {
        Metadata::from("TOML file", Source::File(self.path.clone()))
    }

    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        Ok(Profile::Default.collect(self.values.clone()))
    }
}

/// Adds the values in `table` to `count`. The error is the offset at which a limit is exceeded, and a message.
fn check_size(table: &DeTable<'_>, count: &mut usize) -> Result<(), (usize, String)> {
    table.iter().try_for_each(|(key, value)| {
        if key.get_ref().len() > KEY_BYTES_MAX {
            return Err((key.span().start, format!("a key exceeds the limit of {KEY_BYTES_MAX} bytes")));
        }
        check_value(value, count)
    })
}

fn check_value(value: &Spanned<DeValue<'_>>, count: &mut usize) -> Result<(), (usize, String)> {
    *count += 1;
    match value.get_ref() {
        _ if *count > VALUES_MAX => {
            Err((value.span().start, format!("too many values; the limit is {VALUES_MAX}")))
        }
        DeValue::Table(table) => check_size(table, count),
        DeValue::Array(items) => items.iter().try_for_each(|item| check_value(item, count)),
        _ => Ok(()),
    }
}

/// Adds the line number of every key in `table` to `lines`. `path` is the table's own key.
fn number(index: &Lines<'_>, path: &str, table: &DeTable<'_>, lines: &mut BTreeMap<String, usize>) {
    for (key, value) in table {
        let name = key.get_ref();
        let full = if path.is_empty() { name.to_string() } else { format!("{path}.{name}") };
        lines.insert(full.clone(), index.number(key.span().start));
        if let DeValue::Table(inner) = value.get_ref() {
            number(index, &full, inner, lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_files_are_rejected_with_a_short_message() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.toml");
        let key = ["a"; 20].join(".");
        for (text, expected) in [
            ("=\n".repeat(20_000), "line 101): 19900 more errors"),
            ("=\n".repeat(40_000), "invalid configuration: the file"),
            (format!("a = {}", "x".repeat(100_000)), "strings must be quoted"),
            (format!("a = [{}]", "1,".repeat(1_000)), "line 1): too many values; the limit is 1000"),
            (format!("\n[{}]", "a".repeat(257)), "line 2): a key exceeds the limit of 256 bytes"),
            (format!("a = {}1{}", format!("{{ {key} = ").repeat(78), "}".repeat(78)), "nested more than 32"),
            ("#".repeat(BYTES_MAX + 1), "limit of 1048576 bytes"),
        ] {
            std::fs::write(&path, text).unwrap();
            let said = File::read(&path).unwrap_err().to_string();
            assert!(
                said.contains(expected) && said.len() < 20_000,
                "{said:.30000} should contain {expected:?}"
            );
        }
    }
}
