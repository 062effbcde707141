//! The output of the progress suite: a line for each case, and a summary.

use std::fmt::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::Trial;
use super::play::Outcome;
use super::record::Task;

/// The column headings. A wait that the healing ends counts until then; `lost` is the time that the machine itself lost.
pub(super) const HEADER: &str = "case                                 first start  longest wait  leader changes  recovery   lost  verdict";

/// Results of the progress suite.
#[derive(Debug, Default)]
pub struct ProgressResults {
    cases: usize,
    inconclusive: Vec<Trial>,
    failed: Vec<String>,
    violations: Vec<String>,
    summary: String,
}

impl ProgressResults {
    /// Returns all violations.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Returns the summary.
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// Returns the inconclusive trials so far, which have to be repeated.
    pub(super) fn inconclusive(&self) -> Vec<Trial> {
        self.inconclusive.clone()
    }

    /// Counts a case and returns its lines. An inconclusive case counts when it is repeated.
    pub(super) fn add(&mut self, trial: &Trial, outcome: &Result<Outcome>) -> String {
        if let Some(outcome) = outcome.as_ref().ok().filter(|outcome| trial.is_inconclusive(outcome)) {
            self.inconclusive.push(*trial);
            return outcome
                .inconclusive
                .iter()
                .fold(line(trial, outcome), |line, late| format!("{line}\n    {late}"));
        }
        self.cases += 1;
        let (mut line, details) = match outcome {
            Ok(outcome) => {
                (line(trial, outcome), outcome.violations.iter().map(ToString::to_string).collect())
            }
            Err(error) => {
                (format!("{:<36} ERROR", trial.case), vec![format!("the case did not run: {error:#}")])
            }
        };
        for detail in &details {
            let _ = write!(line, "\n    {detail}");
        }
        match (outcome, trial.bug) {
            (Ok(outcome), _) if trial.passed(outcome) => return line,
            (Ok(_), Some((_, rule))) => {
                self.violations.push(format!("{trial}: the rule {rule:?} missed the bug"))
            }
            _ => self.violations.extend(details.iter().map(|detail| format!("{trial}: {detail}"))),
        }
        self.failed.push(trial.case.to_string());
        line
    }

    /// Writes the summary.
    pub(super) fn finish(mut self, took: Duration, logs: &Path) -> Self {
        self.violations.sort();
        self.summary =
            format!("{} of {} cases passed in {took:.0?}", self.cases - self.failed.len(), self.cases);
        if !self.inconclusive.is_empty() {
            let _ =
                write!(self.summary, "; {} were inconclusive and repeated alone", self.inconclusive.len());
        }
        if !self.failed.is_empty() {
            let (logs, failed) = (logs.display(), self.failed.join(","));
            let _ =
                write!(self.summary, "\nlogs and timelines: {logs}\nto repeat the others: --only {failed}");
        }
        self
    }
}

fn line(trial: &Trial, outcome: &Outcome) -> String {
    let record = &outcome.record;
    let first = record.stream().map(Task::started).fold(f64::INFINITY, f64::min);
    let first = if first < record.healed { format!("{first:.1}") } else { "none".to_owned() };
    let longest =
        record.stream().map(|task| task.started().min(record.healed) - task.submitted).fold(0.0, f64::max);
    let verdict = match (trial.bug, trial.passed(outcome)) {
        _ if trial.is_inconclusive(outcome) => "INCONCLUSIVE".to_owned(),
        (None, true) => "ok".to_owned(),
        (None, false) => "FAILED".to_owned(),
        (Some((bug, _)), true) => format!("detected {}", bug.name()),
        (Some((bug, _)), false) => format!("MISSED {}", bug.name()),
    };
    let (recovery, lost) = (outcome.recovery.as_secs_f64(), outcome.lost.as_secs_f64());
    let (case, changes) = (trial.case, record.changes.len());
    let mut line = format!(
        "{case:<36} {first:>11} {longest:>13.1} {changes:>15} {recovery:>9.1} {lost:>6.1}  {verdict}"
    );
    for note in [record.successions(), outcome.notes.join(", ")].iter().filter(|note| !note.is_empty()) {
        let _ = write!(line, " ({note})");
    }
    line
}

impl Trial {
    /// Returns whether no rule was broken or, with an injected bug, the intended one was.
    pub(super) fn passed(&self, outcome: &Outcome) -> bool {
        match self.bug {
            Some((_, rule)) => outcome.violations.iter().any(|violation| violation.rule == rule),
            None => outcome.violations.is_empty() && outcome.inconclusive.is_empty(),
        }
    }

    /// Returns whether the verdict depends on a time bound that was missed while the machine was paused.
    fn is_inconclusive(&self, outcome: &Outcome) -> bool {
        match self.bug {
            Some((_, rule)) => outcome.inconclusive.iter().any(|late| late.rule == rule),
            None => outcome.violations.is_empty() && !outcome.inconclusive.is_empty(),
        }
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.case)?;
        self.bug.map_or(Ok(()), |(bug, _)| write!(f, " with {}", bug.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::case::Case;
    use super::super::record::Record;
    use super::super::rules::{Rule, Violation};
    use super::*;

    #[test]
    fn an_inconclusive_case_counts_with_the_verdict_of_its_repetition() {
        let trial = Trial { case: Case::named("leader-zookeeper/out/mtu").unwrap(), bug: None };
        let late = || vec![Violation { rule: Rule::Progress, text: String::new() }];
        let outcome = |violations, inconclusive| {
            let (record, zero) = (Record::default(), Duration::ZERO);
            Ok(Outcome { record, violations, inconclusive, recovery: zero, lost: zero, notes: Vec::new() })
        };
        for (violations, summary) in [(Vec::new(), "1 of 1 cases"), (late(), "0 of 1 cases")] {
            let mut results = ProgressResults::default();
            assert!(results.add(&trial, &outcome(Vec::new(), late())).contains("INCONCLUSIVE"));
            assert_eq!(results.inconclusive(), [trial]);
            results.add(&trial, &outcome(violations.clone(), Vec::new()));
            let results = results.finish(Duration::ZERO, Path::new("logs"));
            assert_eq!(results.violations().len(), violations.len());
            assert!(results.summary().starts_with(summary), "{}", results.summary());
        }
    }
}
