//! Parser for the tasks of a batch file.

use std::collections::BTreeSet;
use std::io::Read;

use client::draw_id;
use proto::api::Submission;
use task_spec::graph::{Entry, Source};
use task_spec::raw::{self, Entries};
use task_spec::{json, released};

use super::super::output;
use super::pieces::{Piece, Pieces};

/// Upper bound on the tasks in one batch file.
const TASKS_MAX: usize = 100_000;

/// Upper bound on one task's JSON, in bytes. It has room for the largest value and for its escapes.
const TASK_BYTES_MAX: usize = 2 * proto::value::VALUE_BYTES_MAX as usize;

/// Upper bound on one task's JSON without its payload, in bytes. It has room for the escapes of a command.
const OPTIONS_BYTES_MAX: usize = 4 * proto::PAYLOAD_BYTES_MAX;

/// Parses a whole batch file. An error names the line where it was found.
pub(super) fn parse(from: impl Read + 'static) -> Result<Vec<Entry>, String> {
    let mut pieces = Pieces::of(from, TASK_BYTES_MAX)?;
    let (mut items, mut dependencies) = (Vec::new(), 0);
    while let Some(piece) = pieces.next()? {
        if items.len() == TASKS_MAX {
            return Err(format!(
                "the file contains more than {TASKS_MAX} tasks; split it into several files"
            ));
        }
        let entry = entry(&piece)?;
        // Each name is at least one dependency.
        let counted = Source::File.count_dependencies(&mut dependencies, entry.after.len());
        counted.map_err(|message| format!("line {}: {message}", piece.line))?;
        items.push(entry);
    }
    if items.is_empty() { Err("the file contains no tasks".to_owned()) } else { Ok(items) }
}

fn entry(piece: &Piece) -> Result<Entry, String> {
    let entries = raw::parse(&piece.json).map_err(|error| explain(piece, &error))?;
    let mut seen = BTreeSet::new();
    if let Some((name, _)) = entries.iter().find(|(name, _)| !seen.insert(name)) {
        return Err(format!("line {}: duplicate field `{name}`", piece.line));
    }
    let payload = entries.iter().find(|(name, _)| name == "payload").map_or("", |(_, json)| json.get());
    if piece.json.len() - payload.len() > OPTIONS_BYTES_MAX {
        return Err(format!("line {}: the task exceeds the limit of {OPTIONS_BYTES_MAX} bytes", piece.line));
    }
    let warn = |warning: &str| output::eprint_line(&format!("taskd: {warning}"));
    let (mut document, name) = released::read_batch(entries.iter().cloned().collect(), warn)
        .map_err(|error| locate(piece, &entries, &error))?;
    let after = document.take_after();
    let spec = document.validate_for_upload().map_err(|problem| format!("line {}: {problem}", piece.line))?;
    Ok(Entry { position: piece.line, name, after, submission: Submission { id: draw_id(), spec } })
}

/// Describes an error in a field, with the line of its value.
fn locate(piece: &Piece, entries: &Entries<'_>, error: &json::Error) -> String {
    let json = &piece.json;
    let value = entries.iter().find(|(name, _)| *name == error.field);
    // The value is a slice of the task's text.
    let offset =
        value.map_or(0, |(_, value)| value.get().as_ptr().addr().saturating_sub(json.as_ptr().addr()));
    let ends_line = |at: &usize| json[*at] == b'\n' || json[*at] == b'\r' && json.get(at + 1) != Some(&b'\n');
    let line = piece.line + (0..offset.min(json.len())).filter(ends_line).count();
    let path = if error.path.is_empty() { String::new() } else { format!("`{}`: ", error.path) };
    format!("line {line}: {path}{}{}", error.message, began(piece, line))
}

/// Describes a syntax error in a task's JSON, with its position in the file.
fn explain(piece: &Piece, error: &serde_json::Error) -> String {
    let line = piece.line + error.line().saturating_sub(1);
    if let Err(error @ text::NotText::CodePage { .. }) = text::decode(piece.json.clone()) {
        let text::NotText::CodePage { line, byte } = error else { return error.to_string() };
        return text::NotText::CodePage { line: piece.line + line - 1, byte }.to_string();
    }
    let rest =
        piece.json.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = String::from_utf8_lossy(rest.get(error.column().saturating_sub(1)..).unwrap_or_default());
    let hint = match rest.chars().next() {
        Some(quote @ ('\'' | '“' | '”' | '„' | '‘' | '’' | '«' | '»')) => {
            format!(" ({quote} is not a valid JSON quote; use \")")
        }
        _ => String::new(),
    };
    let hint = match raw::message(error).as_str() {
        "invalid escape" => " (write a backslash as \\\\)".to_owned(),
        _ => hint,
    };
    let column = error.column() + if error.line() <= 1 { piece.column - 1 } else { 0 };
    format!("line {line}, column {column}: {}{hint}{}", raw::message(error), began(piece, line))
}

/// Returns a note with the task's first line, for an error in `line`. The note is empty if the task starts on that line.
fn began(piece: &Piece, line: usize) -> String {
    if line == piece.line { String::new() } else { format!(" (in the task starting on line {})", piece.line) }
}
