//! The result of an examination: what is wrong, what is fine, and what could not be checked. Pure.

use serde::Serialize;

/// How urgent a finding is. The gravest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Something does not work now, or will not after the next start.
    Error,
    /// Everything works, and this will end it.
    Warning,
}

/// A misconfiguration, and how to mend it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the misconfiguration, for scripts. It never changes.
    pub id: &'static str,
    /// Urgency of the finding.
    pub severity: Severity,
    /// What is wrong, with the value that was found and the one that is wanted.
    pub problem: String,
    /// What it leads to.
    pub consequence: String,
    /// What to do, with the command if there is one.
    pub remedy: String,
}

impl Finding {
    /// Creates an error. `consequence` and `remedy` are clauses without a full stop.
    pub(crate) fn error(
        id: &'static str,
        problem: impl Into<String>,
        consequence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (problem, consequence, remedy) = (problem.into(), consequence.into(), remedy.into());
        Self { id, severity: Severity::Error, problem, consequence, remedy }
    }

    /// Creates a warning, in the same way.
    pub(crate) fn warning(
        id: &'static str,
        problem: impl Into<String>,
        consequence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(id, problem, consequence, remedy) }
    }
}

/// Something that was checked and is fine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fine {
    /// Name of the check, as people read it.
    pub check: &'static str,
    /// What was found.
    pub found: String,
}

/// Something that could not be checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// Name of the check, as people read it.
    pub check: &'static str,
    /// Why it could not be checked, and what would change that.
    pub reason: String,
}

/// A recommendation. Unlike a finding, it affects neither the summary nor the exit code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// Name of the check, as people read it.
    pub check: &'static str,
    /// The observation and the recommended action.
    pub message: String,
}

/// The result of one check or of all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The misconfigurations. In the report of a whole examination, the gravest come first.
    pub findings: Vec<Finding>,
    /// What was checked and is fine.
    pub fine: Vec<Fine>,
    /// What could not be checked.
    pub unchecked: Vec<Unchecked>,
    /// The recommendations.
    pub notes: Vec<Note>,
}

impl Report {
    /// Returns the report of a check that has `findings`, or else is fine because of what it `found`.
    pub(crate) fn of(check: &'static str, findings: Vec<Finding>, found: impl Into<String>) -> Self {
        let is_fine = findings.is_empty();
        let fine = is_fine.then(|| Fine { check, found: found.into() }).into_iter().collect();
        Self { findings, fine, ..Self::default() }
    }

    /// Returns the report of a check that was not possible.
    pub(crate) fn unchecked(check: &'static str, reason: impl Into<String>) -> Self {
        Self { unchecked: vec![Unchecked { check, reason: reason.into() }], ..Self::default() }
    }

    /// Returns a report with one recommendation.
    pub(crate) fn note(check: &'static str, message: impl Into<String>) -> Self {
        Self { notes: vec![Note { check, message: message.into() }], ..Self::default() }
    }

    /// Returns one report with everything in `parts`, the gravest findings first.
    pub(crate) fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.findings.extend(part.findings);
            all.fine.extend(part.fine);
            all.unchecked.extend(part.unchecked);
            all.notes.extend(part.notes);
        }
        // The order of the checks decides among findings of one severity.
        all.findings.sort_by_key(|finding| finding.severity);
        all
    }

    /// Returns the result in one sentence. `of` is what was examined, such as "this machine".
    pub fn summary(&self, of: &str) -> String {
        let errors = self.findings.iter().filter(|finding| finding.severity == Severity::Error).count();
        let counted = |count: usize, what: &str| (count > 0).then(|| text::plural(count, what));
        let counts =
            [counted(errors, "error"), counted(self.findings.len().saturating_sub(errors), "warning")];
        match text::and(&counts.into_iter().flatten().collect::<Vec<_>>()) {
            counts if !counts.is_empty() => format!("PROBLEMS: {counts} for {of}"),
            _ if self.fine.is_empty() => format!("UNKNOWN: no checks could be run for {of}"),
            _ => format!("SOUND: no problems found for {of}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gravest_comes_first_and_all_are_counted() {
        let minor = Report::of("clock", vec![Finding::warning("a", "a is so", "b", "c")], "");
        let fine = Report::of("disk", Vec::new(), "has space");
        assert_eq!(Report::all([fine.clone()]).summary("it"), "SOUND: no problems found for it");
        assert_eq!(Report::all([minor.clone(), fine]).summary("it"), "PROBLEMS: 1 warning for it");
        let grave = Report::of("unit", vec![Finding::error("b", "b is so", "c", "d")], "");
        let all = Report::all([minor.clone(), grave, minor, Report::unchecked("zone", "no")]);
        assert_eq!(all.summary("it"), "PROBLEMS: 1 error and 2 warnings for it");
        assert_eq!(all.findings.iter().map(|finding| finding.id).collect::<Vec<_>>(), ["b", "a", "a"]);
        assert_eq!((all.fine.len(), all.unchecked.len()), (0, 1));
        assert_eq!(Report::unchecked("zone", "no").summary("it"), "UNKNOWN: no checks could be run for it");
    }
}
