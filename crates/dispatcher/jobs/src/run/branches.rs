//! The comparisons that select steps, and the failures that steps allow.

use std::cmp::Ordering;

use proto::job::{Comparison, Operand, Test};
use serde_json::Number;

use super::{Outcome, Phase, Results, Run, StepError, StepId};
use crate::{Placeholder, json};

/// Maximum length of a value in an error message, in bytes.
const SHOWN_BYTES_MAX: usize = 64;

impl Run {
    /// Returns true if the outcome is a failure that the step allows. A cancellation is not a failure.
    pub fn allows(&self, step: StepId, outcome: Outcome) -> bool {
        if outcome.is_prevented && self.is_bound(step) {
            // The run has lost its node or its workspace.
            return false;
        }
        self.job.steps[step]
            .allow_failure
            .as_ref()
            .is_some_and(|it| it.include(outcome.state, outcome.exit_code))
    }

    /// Returns true if the step has failed, but only in ways that it allows.
    pub fn is_failure_allowed(&self, step: StepId) -> bool {
        self.steps[step].phase == Phase::Tolerated
    }

    /// Evaluates the comparisons of a ready step in their order. At the first false one, skips the step and returns false.
    ///
    /// # Errors
    /// A value is missing or has the wrong type. The step cannot start.
    pub fn select(&mut self, id: StepId, results: Results<'_>) -> Result<bool, StepError> {
        // The tasks of a restored step show that it was selected.
        let count = if self.steps[id].tasks.is_empty() { self.job.steps[id].when.len() } else { 0 };
        for index in 0..count {
            if !self.is_true(&self.job.steps[id].when[index], results)? {
                self.finish(id, Phase::Unneeded);
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_true(
        &self,
        Comparison { operand, test }: &Comparison,
        results: Results<'_>,
    ) -> Result<bool, StepError> {
        let (name, value) = match operand {
            Operand::ExitCode(step) => match self.step_id(step).and_then(|id| self.steps[id].exit_code) {
                Some(code) => (step, code.to_string()),
                // The step was skipped, was lost or has timed out.
                None => return Ok(matches!(test, Test::NotEquals(_))),
            },
            Operand::Value(text) => {
                let missing = || StepError::NoOperand(text.clone());
                let placeholder = Placeholder::parse(text).ok_or_else(missing)?;
                let value = self.resolve(text, placeholder, results)?;
                (text, Some(value).filter(|it| it != "null").map(|it| json::text(&it)).ok_or_else(missing)?)
            }
        };
        let order = |bound| {
            compare(&value, bound).ok_or_else(|| {
                let value = text::excerpt(&value, SHOWN_BYTES_MAX);
                StepError::NotNumber { operand: name.clone(), value }
            })
        };
        Ok(match test {
            Test::Equals(texts) => texts.contains(&value),
            Test::NotEquals(texts) => !texts.contains(&value),
            Test::GreaterThan(bound) => order(bound)?.is_gt(),
            Test::LessThan(bound) => order(bound)?.is_lt(),
        })
    }
}

/// Compares a text with a number. Returns `None` if the text is not a finite number.
fn compare(text: &str, bound: &Number) -> Option<Ordering> {
    match (text.trim().parse::<i128>(), bound.as_i128()) {
        (Ok(value), Some(bound)) => Some(value.cmp(&bound)),
        _ => text.trim().parse::<f64>().ok().filter(|it| it.is_finite())?.partial_cmp(&bound.as_f64()?),
    }
}
