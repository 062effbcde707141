//! Totals the results of all test runners.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, ensure};

/// The result of a test, or of a suite that reported no tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed { description: String },
    Skipped { reason: String },
}

/// The outcomes of one command, by group.
#[derive(Debug, Default)]
pub(super) struct Summary {
    groups: BTreeMap<&'static str, Counts>,
    total: Counts,
    failures: Vec<String>,
    skips: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
struct Counts {
    passed: usize,
    failed: usize,
    skipped: usize,
}

impl Summary {
    pub(super) fn add(&mut self, group: &'static str, outcomes: Vec<Outcome>) {
        for outcome in outcomes {
            self.groups.entry(group).or_default().add(&outcome);
            self.total.add(&outcome);
            match outcome {
                Outcome::Passed => {}
                Outcome::Failed { description } => self.failures.push(description),
                Outcome::Skipped { reason } => *self.skips.entry(reason).or_default() += 1,
            }
        }
    }

    /// Fails if a test failed, or if one was skipped although all are required.
    pub(super) fn check(&self, require_all: bool) -> Result<()> {
        ensure!(self.total.failed == 0, "the tests failed: {}", self.total);
        ensure!(
            !require_all || self.total.skipped == 0,
            "{} forbids skipping: {}",
            harness::REQUIRE_ALL,
            self.total
        );
        Ok(())
    }
}

/// Adds a failure if a runner failed without reporting a failed test, for example after a crash.
pub(super) fn reconcile(mut outcomes: Vec<Outcome>, runner: Result<()>) -> Vec<Outcome> {
    if let Err(error) = runner
        && !outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed { .. }))
    {
        outcomes.push(Outcome::Failed { description: format!("{error:#}") });
    }
    outcomes
}

impl Counts {
    fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Passed => self.passed += 1,
            Outcome::Failed { .. } => self.failed += 1,
            Outcome::Skipped { .. } => self.skipped += 1,
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (reason, count) in &self.skips {
            writeln!(f, "skipped {count:>3}: {reason}")?;
        }
        for description in &self.failures {
            writeln!(f, "FAILED: {description}")?;
        }
        for (group, counts) in &self.groups {
            writeln!(f, "{group:<16}{counts}")?;
        }
        write!(f, "{:<16}{}", "Total", self.total)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn skips_are_grouped_by_reason_and_fail_only_if_all_tests_are_required() {
        let skipped = Outcome::Skipped { reason: "needs root".into() };
        let mut summary = Summary::default();
        summary.add("Rust", vec![Outcome::Passed, skipped.clone()]);
        summary.add("Python SDK", vec![skipped]);
        assert_eq!(
            summary.to_string(),
            "skipped   2: needs root\n\
             Python SDK      0 passed, 0 failed, 1 skipped\n\
             Rust            1 passed, 0 failed, 1 skipped\n\
             Total           1 passed, 0 failed, 2 skipped"
        );
        assert!(summary.check(false).is_ok());
        assert!(summary.check(true).is_err());
    }

    #[test]
    fn a_failed_runner_counts_once() {
        for reported in [Outcome::Passed, Outcome::Failed { description: "test".into() }] {
            let mut summary = Summary::default();
            summary.add("Rust", reconcile(vec![reported], Err(anyhow!("killed"))));
            assert_eq!(summary.total.failed, 1);
            assert!(summary.check(false).is_err());
        }
    }
}
