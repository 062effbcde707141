//! Reads the sections of a TOML file key by key, and reports all errors together, each with its line, its key and a hint.
//!
//! ```text
//! text ──read──► Section ──take──► Field ──text, list, table…──► value
//!                   └──end──► unknown keys        all of them ──► Problems ──► ConfigErrors
//! ```
//!
//! Serde would stop at the first error, and cannot reject unknown keys of a table with flattened keys.

mod field;
mod problem;
mod section;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub use field::Field;
pub use problem::{ConfigErrors, Problem, Problems};
pub use section::Section;
use toml::de::DeTable;

/// The TOML parser's message about a key or a section that is defined twice.
const DUPLICATE: &str = "duplicate key";

/// Parses `text` and passes its root to `read`, which takes the known keys from it. The remaining keys are errors.
///
/// # Errors
/// The text has problems. The error lists all of them in the order of the text.
pub fn read<T>(
    text: &str,
    bytes_max: usize,
    read: impl FnOnce(&mut Section<'_, '_>, &mut Problems<'_>) -> T,
) -> Result<T, ConfigErrors> {
    let mut problems = Problems::of(text);
    if text.len() > bytes_max {
        let what = format!("the file is {} bytes long; the limit is {bytes_max}", text.len());
        problems.add(&(0..0), "", what);
        return Err(problems.into_errors());
    }
    if let Err(error) = text::check_toml_depth(text) {
        problems.add(&(error.offset..error.offset), "", error.to_string());
        return Err(problems.into_errors());
    }
    let (table, broken) = DeTable::parse_recoverable(text);
    let mut lines = BTreeSet::new();
    // True once a section is defined twice, which can make all of its keys duplicates.
    let mut repeated = false;
    for error in &broken {
        let span = error.span().unwrap_or(0..0);
        if problems.count_only(&span) {
            continue;
        }
        let line = problems.line(&span);
        // Further errors on the same line usually follow from the first.
        if !lines.insert(line) {
            continue;
        }
        let at = problems.line_text(&span);
        if error.message() == DUPLICATE {
            let is_section = at.trim_start().starts_with('[');
            if is_section || !repeated {
                let name = if is_section { at } else { at.split('=').next().unwrap_or_default() };
                let what = format!("{} is defined twice: remove or rename one definition", name.trim());
                problems.add(&span, "", what);
            }
            repeated |= is_section;
            continue;
        }
        let hint = text::toml_hint(at).map(|hint| format!(" ({hint})")).unwrap_or_default();
        problems.add(&span, "", format!("invalid TOML: {}{hint}", error.message()));
    }
    if !broken.is_empty() {
        return Err(problems.into_errors());
    }
    let mut root = Section::root(&table);
    let found = read(&mut root, &mut problems);
    root.end(&mut problems);
    if problems.is_empty() { Ok(found) } else { Err(problems.into_errors()) }
}
