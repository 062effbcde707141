//! The dependencies and options that follow from `undoes`, and their validation.
//!
//! The *scope* of a setup consists of the steps that depend on it, but not on its cleanup. The cleanup waits for all of them.

use std::collections::BTreeSet;

use proto::job::{Job, JobStep, StepDependency};
use proto::task::{Condition, LostPolicy};

use super::{Report, dependencies, rollbacks};
use crate::run::descendants;
use crate::{StepId, outline};

/// The maximum number of cleanups in a job. It bounds the work of ordering them.
const CLEANUPS_MAX: usize = 64;

/// The default for the run timeout and the queue timeout of a cleanup, in milliseconds. It covers the reboot of a node.
const TIMEOUT_MS: u64 = 600_000;

/// Returns each setup with its cleanup, without those whose `undoes` is invalid.
pub(super) fn pairs(job: &Job) -> Vec<(StepId, StepId)> {
    let setup = |name: &str| job.steps.iter().position(|it| it.name == name && it.undoes.is_none());
    let cleanups = job.steps.iter().enumerate().filter_map(|(id, step)| Some((id, step.undoes.as_ref()?)));
    let pairs = cleanups.take(CLEANUPS_MAX).filter_map(|(id, name)| Some((setup(name)?, id)));
    let mut undone = BTreeSet::new();
    pairs.filter(|(setup, _)| undone.insert(*setup)).collect()
}

pub(super) fn scope(job: &Job, (setup, cleanup): (StepId, StepId)) -> BTreeSet<StepId> {
    let mut scope = &descendants(job, [setup]) - &descendants(job, [cleanup]);
    scope.remove(&cleanup);
    scope
}

/// Makes a cleanup wait for another step, whatever its outcome.
pub(super) fn add_dependency(job: &mut Job, cleanup: StepId, other: StepId) {
    let step = job.steps[other].name.clone();
    let after = &mut job.steps[cleanup].after;
    if after.iter().all(|it| it.step != step) {
        after.push(StepDependency { step, on: Condition::Always, or_skipped: false });
    }
}

/// Gives each cleanup its dependencies, its default timeouts, and the fan-out of its setup.
pub(super) fn complete(job: &mut Job) {
    let pairs = pairs(job);
    for &(setup, cleanup) in &pairs {
        let (for_each, fan_out) = (job.steps[setup].for_each.clone(), job.steps[setup].task.rules().fan_out);
        let step = &mut job.steps[cleanup];
        step.for_each = step.for_each.take().or(for_each);
        step.task.run_timeout_ms.get_or_insert(TIMEOUT_MS);
        let rules = step.task.rules.get_or_insert_default();
        rules.queue_timeout_ms.get_or_insert(TIMEOUT_MS);
        if let Some(inherited) = fan_out {
            let own = rules.fan_out.get_or_insert_default();
            own.all_nodes |= inherited.all_nodes;
            own.parallel = own.parallel.or(inherited.parallel);
        }
        add_dependency(job, cleanup, setup);
    }
    // The order of the cleanups comes first, because a step that follows an outer cleanup is outside the inner scopes too.
    for &(setup, cleanup) in &pairs {
        let scope = scope(job, (setup, cleanup));
        for &(_, inner) in
            pairs.iter().filter(|(setup, inner)| scope.contains(setup) && scope.contains(inner))
        {
            add_dependency(job, cleanup, inner);
        }
    }
    let last_steps = pairs.iter().map(|&pair| {
        let scope = scope(job, pair);
        let awaited: BTreeSet<_> =
            scope.iter().flat_map(|id| &job.steps[*id].after).map(|it| &it.step).collect();
        (pair.1, Vec::from_iter(scope.iter().copied().filter(|id| !awaited.contains(&job.steps[*id].name))))
    });
    for (cleanup, steps) in last_steps.collect::<Vec<_>>() {
        steps.into_iter().for_each(|step| add_dependency(job, cleanup, step));
    }
}

/// Reports the cleanups that undo no valid step, or that could be prevented from running.
pub(super) fn check(job: &Job, report: &mut Report) {
    let mut undone = BTreeSet::new();
    let cleanups =
        job.steps.iter().enumerate().filter_map(|(id, step)| Some((id, step, step.undoes.as_ref()?)));
    for (count, (id, step, name)) in cleanups.enumerate() {
        report.step = Some(id);
        match job.steps.iter().find(|it| it.name == *name) {
            _ if count == CLEANUPS_MAX => {
                return report
                    .add("undoes", format!("too many cleanups (maximum {CLEANUPS_MAX}): use for_each"));
            }
            None => report.add("undoes", dependencies::unknown(job, name)),
            Some(_) if step.name == *name => report.add("undoes", "a step cannot undo itself"),
            Some(setup) if setup.undoes.is_some() => {
                report.add("undoes", format!("step {name} is a cleanup, which cannot be undone"));
            }
            Some(_) if !undone.insert(name) => {
                report.add("undoes", format!("step {name} already has a cleanup: combine their commands"));
            }
            Some(setup) => check_options(setup, step, report),
        }
    }
    for pair @ (setup, cleanup) in pairs(job) {
        let steps = scope(job, pair).into_iter().chain([setup]);
        for id in steps.filter(|id| job.steps[*id].task.on_lost == LostPolicy::RequeueNow) {
            report.step = Some(id);
            let name = &job.steps[cleanup].name;
            report.add(
                "on_lost",
                format!(
                    "with requeue-now, a lost attempt could still run during cleanup {name}: use requeue"
                ),
            );
        }
    }
}

fn check_options(setup: &JobStep, step: &JobStep, report: &mut Report) {
    let (name, rules) = (&setup.name, step.task.rules());
    let always = format!("a cleanup runs whenever step {name} has started");
    let fan_out =
        format!("a cleanup runs for the items or nodes on which step {name} has started: remove this key");
    let node = format!("a cleanup runs on the node of step {name}: remove this key, or add it to that step");
    let is_pinned = !rules.worker && !setup.task.rules().worker;
    let required =
        |step: &JobStep| step.task.rules().placing.as_ref().map(|it| it.require.clone()).unwrap_or_default();
    let has_own_label = step.task.labels.iter().any(|(key, value)| setup.task.labels.get(key) != Some(value));
    let has_own_term = required(step).iter().any(|term| !required(setup).contains(term));
    report.add_all([
        (
            step.after.iter().any(|it| it.on != Condition::Always),
            "after",
            &format!(
                "{always}, and waits for the steps that depend on it: remove after, or use only \"always\""
            ),
        ),
        (!step.when.is_empty(), "when", &format!("{always}: set when in that step")),
        (step.allow_failure.is_some(), "allow_failure", "the failure of a cleanup always fails the run"),
        (step.for_each != setup.for_each, "for_each", &fan_out),
        (outline(step).all_nodes != outline(setup).all_nodes, "all_nodes", &fan_out),
        (
            rules.fan_out.is_some_and(|it| it.stop_on_failure),
            "stop_on_failure",
            "a cleanup continues after a failure: remove this key",
        ),
        (is_pinned && has_own_label, "label", &node),
        (is_pinned && has_own_term, "require", &node),
    ]);
}

/// Returns the steps whose `after` probably does not work as intended, each with a warning.
pub fn warnings(job: &Job) -> Vec<(&str, &'static str)> {
    let always = "\"always\" does not run this step after a cancellation or a timeout of the run; if it undoes \
                  another step, use undoes = \"STEP\" instead";
    let after_cleanup = "this step depends only on a cleanup, which also runs after a failure; add the steps that must \
                         have succeeded";
    let cleanups: BTreeSet<_> =
        job.steps.iter().filter(|it| it.undoes.is_some()).map(|it| &it.name).collect();
    let warning = |step: &JobStep| {
        let follows_cleanup =
            |it: &StepDependency| it.on == Condition::Success && cleanups.contains(&it.step);
        // The author of a job with cleanups needs no advice about them.
        if cleanups.is_empty() && step.after.iter().any(|it| it.on == Condition::Always) {
            Some(always)
        } else if !step.after.is_empty() && step.after.iter().all(follows_cleanup) {
            Some(after_cleanup)
        } else {
            rollbacks::warning(step)
        }
    };
    job.steps.iter().filter_map(|step| Some((step.name.as_str(), warning(step)?))).collect()
}
