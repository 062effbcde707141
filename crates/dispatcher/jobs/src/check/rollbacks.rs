//! The dependencies of rollbacks, and the validation of `on` and `once`.

use std::collections::{BTreeMap, BTreeSet};

use proto::job::{Job, JobStep};
use proto::task::Condition;

use super::{Report, cleanups};
use crate::StepId;
use crate::run::descendants;

/// Parts of the names of steps that probably restore an earlier state.
const ROLLBACK_WORDS: [&str; 6] = ["rollback", "roll-back", "roll_back", "revert", "restore", "undo"];

/// Parts of the names of steps that probably save a state.
const DUMP_WORDS: [&str; 4] = ["dump", "backup", "snapshot", "save"];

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

/// Returns the steps that may save a state for a rollback: those on which its setup depends, except cleanups and gates.
pub(crate) fn before_rollbacks(job: &Job) -> BTreeSet<StepId> {
    let ids: BTreeMap<_, _> = job.steps.iter().enumerate().map(|(id, step)| (&step.name, id)).collect();
    let setups = job.steps.iter().filter(|step| step.is_rollback).filter_map(|step| step.undoes.as_ref());
    let mut stack: Vec<_> = setups.filter_map(|name| ids.get(name).copied()).collect();
    let mut found = BTreeSet::new();
    while let Some(id) = stack.pop() {
        let earlier = job.steps[id].after.iter().filter_map(|it| ids.get(&it.step).copied());
        stack.extend(earlier.filter(|id| found.insert(*id)));
    }
    found.retain(|id| job.steps[*id].undoes.is_none() && job.steps[*id].gate.is_none());
    found
}

/// Returns the steps that probably run more or less often than intended, each with a key and a warning.
pub fn repetition_warnings(job: &Job) -> Vec<(&str, &'static str, &'static str)> {
    let stale = "a resumed run does not repeat this step, so a rollback that restores what it has saved discards all \
                 changes since the first attempt; a dump has to follow a setup that stops the service, have no \
                 once, and write a new file each time";
    let on_each_node = "with node_by_node, this step still runs on every node, and once only keeps a resumed run from \
                        repeating it there; to run it a single time, move it to a job without node_by_node";
    let before_rollbacks = before_rollbacks(job);
    let setups: Vec<_> = cleanups::pairs(job).into_iter().map(|(setup, _)| setup).collect();
    let mut repeated = descendants(job, setups.iter().copied());
    repeated.extend(setups);
    let mut warnings = Vec::new();
    for (id, step) in job.steps.iter().enumerate() {
        let is_dump = DUMP_WORDS.iter().any(|word| step.name.to_ascii_lowercase().contains(word));
        if before_rollbacks.contains(&id) && (step.once || is_dump && !repeated.contains(&id)) {
            warnings.push((step.name.as_str(), if step.once { "once" } else { "after" }, stale));
        }
        if step.once && job.node_by_node {
            warnings.push((step.name.as_str(), "once", on_each_node));
        }
    }
    warnings
}
