//! Collects the findings and notes of a conversion.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use text::{escape, is_hidden};

/// The maximum length of a finding's message, which can quote its input.
const MESSAGE_BYTES_MAX: usize = 500;

/// The effect of a finding on the behavior of the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The statement has no equivalent, so the behavior changes.
    NotImported,
    /// The statement was imported with a difference, or requires a setting on the nodes.
    Warning,
    /// The statement configures a mechanism that taskd does not need.
    NotNeeded,
}

/// A statement that has no exact equivalent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The path of the file.
    pub file: String,
    /// The line, counted from 1.
    pub line: usize,
    /// The effect on the behavior.
    pub severity: Severity,
    /// A description of the difference and of how to resolve it.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::NotImported => "not imported",
            Severity::Warning => "warning",
            Severity::NotNeeded => "not needed",
        };
        let line = format!("{}:{}: {severity}: {}", self.file, self.line, self.message);
        f.write_str(&escape(&line, is_hidden))
    }
}

/// A line of a file.
#[derive(Clone, Debug, displaydoc::Display)]
#[displaydoc("{file}:{line}")]
pub(crate) struct Place {
    pub(crate) file: Rc<str>,
    pub(crate) line: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    findings: Vec<Finding>,
    notes: Vec<String>,
    /// The names in `@NAME` conditions, each with its first use. The place is `None` once a node has matched the name.
    conditions: BTreeMap<String, Option<Place>>,
}

impl Report {
    pub(crate) fn add(&mut self, at: &Place, severity: Severity, message: impl AsRef<str>) {
        let message = text::excerpt(message.as_ref(), MESSAGE_BYTES_MAX);
        self.findings.push(Finding { file: at.file.to_string(), line: at.line, severity, message });
    }

    pub(crate) fn reject(&mut self, at: &Place, message: impl AsRef<str>) {
        self.add(at, Severity::NotImported, message);
    }

    pub(crate) fn warn(&mut self, at: &Place, message: impl AsRef<str>) {
        self.add(at, Severity::Warning, message);
    }

    pub(crate) fn note(&mut self, note: impl AsRef<str>) {
        let note = escape(note.as_ref(), is_hidden);
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Records whether the condition `@id` matched the current node.
    pub(crate) fn condition(&mut self, at: &Place, id: String, is_match: bool) {
        let first_use = self.conditions.entry(id).or_insert_with(|| Some(at.clone()));
        first_use.take_if(|_| is_match);
    }

    /// Returns the findings and the notes. A file that several nodes use has each finding once.
    pub(crate) fn finish(mut self) -> (Vec<Finding>, Vec<String>) {
        for (id, at) in std::mem::take(&mut self.conditions) {
            let Some(at) = at else { continue };
            self.reject(&at, format!("the lines for @{id} match no node; add the argument {id}=FILE"));
        }
        self.findings.sort();
        self.findings.dedup();
        (self.findings, self.notes)
    }
}
