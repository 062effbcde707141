//! The dependencies of rollbacks, and the validation of `on` and `once`.

use proto::job::{Job, JobStep};
use proto::task::Condition;

use super::{Report, cleanups};
use crate::run::descendants;

/// Parts of the names of steps that probably restore an earlier state.
const ROLLBACK_WORDS: [&str; 6] = ["rollback", "roll-back", "roll_back", "revert", "restore", "undo"];

/// Makes each rollback wait for the steps that its outer cleanups wait for, so that it reacts to their failures before those run.
pub(super) fn complete(job: &mut Job) {
    for (_, rollback) in
        cleanups::pairs(job).into_iter().filter(|(_, id)| job.steps[*id].is_rollback).collect::<Vec<_>>()
    {
        let later = descendants(job, [rollback]);
        let outer = later.iter().map(|id| &job.steps[*id]).filter(|step| step.undoes.is_some());
        let awaited = outer.flat_map(|step| &step.after);
        let awaited = awaited.filter_map(|it| job.steps.iter().position(|step| step.name == it.step));
        for step in
            awaited.filter(|id| !later.contains(id) && !job.steps[*id].is_rollback).collect::<Vec<_>>()
        {
            cleanups::add_dependency(job, rollback, step);
        }
    }
}

/// Reports the uses of `on` and `once` that cannot have the intended effect.
pub(super) fn check(job: &Job, step: &JobStep, report: &mut Report) {
    let is_rollback = |name: &str| job.steps.iter().any(|it| it.is_rollback && it.name == name);
    let is_setup = job.steps.iter().any(|it| it.undoes.as_ref() == Some(&step.name));
    let has_computed_items = step.for_each.as_ref().is_some_and(|list| list.starts_with("\"{steps."));
    report.add_all([
        (step.is_rollback && step.undoes.is_none(), "on", "on requires undoes"),
        (
            step.undoes.is_none() && step.after.iter().any(|it| is_rollback(&it.step)),
            "after",
            "only a cleanup can follow a rollback, because that may run after all other steps",
        ),
        (
            step.once && (is_setup || step.undoes.is_some()),
            "once",
            "a resumed run has to repeat a setup that was undone, and its cleanup: remove once",
        ),
        (
            step.once && has_computed_items,
            "once",
            "the items can change when the run is resumed: remove once, or use a fixed list",
        ),
    ]);
}

/// Returns a warning if a step that follows a failure seems to be intended as a rollback.
pub(super) fn warning(step: &JobStep) -> Option<&'static str> {
    let name = step.name.to_ascii_lowercase();
    let is_suspect = step.after.iter().any(|it| it.on == Condition::Failure)
        && ROLLBACK_WORDS.iter().any(|word| name.contains(word));
    is_suspect.then_some(
        "\"failure\" does not run this step after a cancellation or a timeout, and a resumed run does not repeat what it \
         has undone; use undoes = \"STEP\" and on = \"failure\" instead",
    )
}
