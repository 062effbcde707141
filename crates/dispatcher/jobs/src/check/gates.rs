//! Validation of `sleep` and `signal`.

use proto::job::{Job, JobStep};
use proto::task::Rules;

use super::Report;
use crate::placeholder::is_step_name;

/// Reports the keys of a gate that are invalid or cannot have an effect.
pub(super) fn check(job: &Job, step: &JobStep, report: &mut Report) {
    let is_gate = |name: &String| job.steps.iter().any(|it| it.name == *name && it.gate.is_some());
    let undoes_gate = step.undoes.as_ref().is_some_and(is_gate);
    report.add_all([(undoes_gate, "undoes", "a step that only waits has nothing to undo")]);
    let Some(gate) = &step.gate else { return };
    let first = || job.steps.iter().find(|it| it.gate.as_ref().is_some_and(|it| it.signal == gate.signal));
    report.add_all([
        (
            gate.signal.as_deref().is_some_and(|name| !is_step_name(name)),
            "signal",
            "invalid signal name: expected 1 to 63 letters, digits, hyphens and underscores",
        ),
        (
            gate.signal.is_some() && first().is_some_and(|first| first.name != step.name),
            "signal",
            "another step waits for this signal: use a different name",
        ),
        (
            gate.wait_ms.is_some_and(|ms| !(1..=Rules::DELAY_MS_MAX).contains(&ms)),
            if gate.signal.is_some() { "signal_timeout" } else { "sleep" },
            "the duration is out of range: expected 1ms to 10 years",
        ),
        (step.for_each.is_some(), "for_each", "a step that only waits cannot fan out"),
        (step.undoes.is_some(), "undoes", "a cleanup cannot wait for a time or a signal"),
    ]);
}
