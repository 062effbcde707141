//! Errors in a text, collected while it is read.

use std::fmt;
use std::ops::Range;

use text::{Lines, excerpt};

/// Upper bound on the problems that are described. An invalid file may have one on each line.
const DESCRIBED_MAX: usize = 100;

/// Upper bound on the description of a problem, in bytes. Descriptions quote values of any length.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// Problem in the text of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Line of the problem in the text, counted from 1.
    pub line: usize,
    /// Key, such as `service.iscsi.vips[0].address`; empty if the problem concerns the whole text.
    pub key: String,
    /// Description of the problem, with a hint.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: ", self.line)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.what)
    }
}

/// The problems in a configuration file, in the order of the text; at least one. If there are too many, the last entry states how
/// many were omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<Problem>);

impl fmt::Display for ConfigErrors {
    /// Writes one problem per line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, problem) in self.0.iter().enumerate() {
            if n > 0 {
                f.write_str("\n")?;
            }
            fmt::Display::fmt(problem, f)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

/// Collects the problems in a text while it is read.
#[derive(Debug)]
pub struct Problems<'t> {
    lines: Lines<'t>,
    found: Vec<Problem>,
    /// Line of the first problem that is not described, and the number of such problems.
    more: Option<(usize, usize)>,
}

impl<'t> Problems<'t> {
    pub(crate) fn of(text: &'t str) -> Self {
        Self { lines: Lines::of(text), found: Vec::new(), more: None }
    }

    pub(crate) fn line(&self, span: &Range<usize>) -> usize {
        self.lines.number(span.start)
    }

    /// Returns the line in which `span` begins.
    pub(crate) fn line_text(&self, span: &Range<usize>) -> &'t str {
        self.lines.at(span.start)
    }

    /// Adds a problem with the key at `span`.
    pub fn add(&mut self, span: &Range<usize>, key: impl Into<String>, what: impl Into<String>) {
        if self.count_only(span) {
            return;
        }
        let line = self.line(span);
        self.found.push(Problem { line, key: key.into(), what: excerpt(&what.into(), MESSAGE_BYTES_MAX) });
    }

    /// Counts a problem at `span` and returns true if enough others are described already. Otherwise does nothing.
    pub(crate) fn count_only(&mut self, span: &Range<usize>) -> bool {
        if self.found.len() < DESCRIBED_MAX {
            return false;
        }
        let (line, count) = self.more.unwrap_or_else(|| (self.line(span), 0));
        self.more = Some((line, count + 1));
        true
    }

    /// Returns the number of problems so far.
    pub fn count(&self) -> usize {
        self.found.len() + self.more.map_or(0, |(_, count)| count)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    pub(crate) fn into_errors(mut self) -> ConfigErrors {
        self.found.sort_by_key(|problem| problem.line);
        if let Some((line, count)) = self.more {
            let what = format!("{count} more errors not shown: fix the errors above first");
            self.found.push(Problem { line, key: String::new(), what });
        }
        ConfigErrors(self.found)
    }
}
