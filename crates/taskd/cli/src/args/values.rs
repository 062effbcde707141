//! Parsers for sizes, durations and paths.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};

pub(crate) use task_spec::parse_size;
pub(crate) use text::parse_bytes;

use super::super::output;

/// Parses a duration. Warns about `10M`, which means ten months and is mostly a mistake for minutes.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = task_spec::parse_duration(text).map_err(|error| error.to_string())?;
    if let Some(warning) = task_spec::months_warning(text) {
        output::eprint_line(&format!("taskd: {warning}"));
    }
    Ok(duration)
}

/// Parses a path and expands a leading `~`, which shells leave alone after `--flag=`.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| text::from_home(&path, std::env::home_dir().as_deref()))
}
