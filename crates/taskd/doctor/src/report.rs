//! The result of an examination: findings, passed checks and skipped checks.

use ordered::OrderByKey as _;
use serde::Serialize;

/// The urgency of a finding. Errors sort before warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Something does not work now, or will not after the next start.
    Error,
    /// Everything works now, but the problem is likely to cause a failure.
    Warning,
}

/// A misconfiguration, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// A stable identifier of the misconfiguration, for scripts.
    pub id: &'static str,
    /// Urgency of the finding.
    pub severity: Severity,
    /// The problem, with the actual and the expected value.
    pub problem: String,
    /// The impact of the problem.
    pub consequence: String,
    /// The recommended fix, with a command if there is one.
    pub remedy: String,
}

impl Finding {
    /// Creates an error. `consequence` and `hint` are clauses without a final period.
    pub(crate) fn error(
        id: &'static str,
        problem: impl Into<String>,
        consequence: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        let (problem, consequence, hint) = (problem.into(), consequence.into(), hint.into());
        Self { id, severity: Severity::Error, problem, consequence, remedy: hint }
    }

    /// Creates a warning, with the same arguments as `error`.
    pub(crate) fn warning(
        id: &'static str,
        problem: impl Into<String>,
        consequence: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(id, problem, consequence, hint) }
    }
}

/// A check that passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fine {
    /// The human-readable name of the check.
    pub check: &'static str,
    /// A description of the observed state.
    pub found: String,
}

/// A check that could not be performed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// The human-readable name of the check.
    pub check: &'static str,
    /// The reason, and how to enable the check.
    pub reason: String,
}

/// A recommendation. Unlike a finding, it affects neither the summary nor the exit code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// The human-readable name of the check.
    pub check: &'static str,
    /// The observation and the recommended action.
    pub message: String,
}

/// The result of one check or of all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The misconfigurations. In a complete report, the most severe come first.
    pub findings: Vec<Finding>,
    /// The checks that passed.
    pub fine: Vec<Fine>,
    /// The checks that could not be performed.
    pub unchecked: Vec<Unchecked>,
    /// The recommendations.
    pub notes: Vec<Note>,
}

impl Report {
    /// Returns the report of a check: its `findings` or, if there are none, a pass with the description `found`.
    pub(crate) fn of(check: &'static str, findings: Vec<Finding>, found: impl Into<String>) -> Self {
        let is_fine = findings.is_empty();
        let fine = is_fine.then(|| Fine { check, found: found.into() }).into_iter().collect();
        Self { findings, fine, ..Self::default() }
    }

    /// Returns the report of a check that could not be performed.
    pub(crate) fn unchecked(check: &'static str, reason: impl Into<String>) -> Self {
        Self { unchecked: vec![Unchecked { check, reason: reason.into() }], ..Self::default() }
    }

    /// Returns a report with one recommendation.
    pub(crate) fn note(check: &'static str, message: impl Into<String>) -> Self {
        Self { notes: vec![Note { check, message: message.into() }], ..Self::default() }
    }

    /// Merges `parts` into one report, with the most severe findings first.
    pub(crate) fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.findings.extend(part.findings);
            all.fine.extend(part.fine);
            all.unchecked.extend(part.unchecked);
            all.notes.extend(part.notes);
        }
        // The sort is stable, so findings of equal severity stay in the order of their checks.
        all.findings.order_by_key(|finding| finding.severity);
        all
    }

    /// Summarizes the result in one sentence. `of` names the scope, such as "this machine".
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
