//! The rules about tasks, each on its own.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::super::facts::{End, FAILS_WITH, Run};
use super::super::job::{Condition, Job, Lost};
use super::{ATTEMPTS_KEPT, Attempt, Case, Report, Rule, View};

pub(super) fn apply(case: &mut Case<'_>, report: &mut Report) {
    for text in std::mem::take(&mut case.facts.malformed) {
        case.found(Rule::Malformed, text);
    }
    for text in std::mem::take(&mut case.facts.twice) {
        case.found(Rule::StartedTwice, text);
    }
    lost(case);
    overlaps(case, report);
    keys(case);
    after_the_end(case);
    two_tasks(case);
    for (id, view) in case.views.clone() {
        truth(case, id, view, report);
        charged(case, id, view);
    }
    unknown(case);
    for job in case.evidence.jobs {
        dependencies(case, job);
    }
}

impl<'a> Case<'a> {
    /// The task of a job: as acknowledged, or as found among what taskd knows.
    fn task_of(&self, job: &str) -> Option<&'a View> {
        let ids = self.facts.acknowledged.get(job)?;
        ids.iter().find_map(|id| self.views.get(&**id).copied())
    }

    fn runs_of(&self, id: &str) -> Vec<&'a Run> {
        self.runs.get(id).cloned().unwrap_or_default()
    }

    /// Finds the job of an attempt, by the name that its process writes.
    fn job_of(&self, run: &Run) -> Option<&'a Job> {
        self.jobs.get(&*run.job).copied()
    }
}

fn lost(case: &mut Case<'_>) {
    let mut wrong = Vec::new();
    for (job, ids) in &case.facts.acknowledged {
        for id in ids {
            match case.views.get(&**id) {
                None => wrong.push(format!("{job} was acknowledged as {id}, and nobody knows it")),
                Some(view) if !view.is_final() => {
                    wrong.push(format!("{job} ({id}) was acknowledged, and is {} in the end", view.state));
                }
                Some(_) => {}
            }
        }
    }
    for text in wrong {
        case.found(Rule::Lost, text);
    }
}

/// Attempts of one task that ran at the same time.
fn overlaps(case: &mut Case<'_>, report: &mut Report) {
    let mut wrong = Vec::new();
    for runs in case.runs.values() {
        for pair in runs.windows(2) {
            let [first, second] = pair else { continue };
            if second.started > first.heard {
                continue;
            }
            if case.job_of(first).is_some_and(|job| job.lost == Lost::RequeueNow && job.limits.is_empty()) {
                report.unfenced += 1;
            } else {
                wrong.push(format!("{} ran beside {}", second.what(), first.what()));
            }
        }
    }
    for text in wrong {
        case.found(Rule::Overlap, text);
    }
}

/// More than a key allows.
fn keys(case: &mut Case<'_>) {
    let mut by_key: BTreeMap<&str, (u32, Vec<&Run>)> = BTreeMap::new();
    for runs in case.runs.values() {
        for run in runs {
            for (key, max) in case.job_of(run).map(|job| &job.limits[..]).unwrap_or_default() {
                by_key.entry(key).or_insert((*max, Vec::new())).1.push(run);
            }
        }
    }
    let mut wrong = Vec::new();
    for (key, (max, mut runs)) in by_key {
        runs.sort_by_key(|run| run.started);
        let mut holders: Vec<&Run> = Vec::new();
        for run in runs {
            holders.retain(|holder| holder.heard > run.started);
            if holders.len() >= max as usize {
                let others: Vec<_> = holders.iter().map(|holder| holder.what()).collect();
                wrong.push(format!(
                    "{} ran under {key}, which allows {max}, beside {}",
                    run.what(),
                    others.join("; ")
                ));
            }
            holders.push(run);
        }
    }
    for text in wrong {
        case.found(Rule::KeyOverfull, text);
    }
}

/// Finds attempts that ran although their task's end had been acknowledged.
fn after_the_end(case: &mut Case<'_>) {
    let mut wrong = Vec::new();
    for (id, End { place, state, attempts }) in &case.facts.over {
        for run in case.runs.get(&**id).map(Vec::as_slice).unwrap_or_default() {
            let unfenced =
                case.job_of(run).is_some_and(|job| job.lost == Lost::RequeueNow && job.limits.is_empty());
            // An attempt that was declared lost may continue, and may even start if its node was paused after receiving the
            // request. If it then succeeds, the success replaces both its recorded end and the task's final state.
            let given_up = unfenced
                && case.views.get(&**id).is_some_and(|view| {
                    let its = view.attempts.iter().find(|attempt| attempt.number == run.attempt);
                    let is_replaced =
                        run.attempt <= *attempts && view.state == "succeeded" && *state != view.state;
                    let was_lost = |end: &Value| {
                        end.get("lost").is_some() || (is_replaced && end["exited"]["code"] == 0)
                    };
                    view.is_purged() || its.is_some_and(|attempt| was_lost(&attempt.end))
                });
            if run.heard > *place && !given_up {
                wrong.push(format!("it was known in line {place} that the task is {state}; {}", run.what()));
            }
        }
    }
    for text in wrong {
        case.found(Rule::AfterTheEnd, text);
    }
}

fn two_tasks(case: &mut Case<'_>) {
    let mut tasks: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for run in case.runs.values().flatten() {
        tasks.entry(&run.job).or_default().insert(&run.task);
    }
    for view in case.views.values() {
        if let Some(name) = &view.spec.name {
            tasks.entry(name).or_default().insert(&view.id);
        }
    }
    for (job, ids) in &case.facts.acknowledged {
        tasks.entry(job).or_default().extend(ids.iter().map(|id| &**id));
    }
    let doubled = tasks.iter().filter(|(job, ids)| case.jobs.contains_key(*job) && ids.len() > 1);
    let doubled: Vec<_> =
        doubled.map(|(job, ids)| format!("{job} was submitted once and is {ids:?}")).collect();
    for text in doubled {
        case.found(Rule::TwoTasks, text);
    }
}

/// Compares the ends that taskd reports with those that the processes wrote.
fn truth(case: &mut Case<'_>, id: &str, view: &View, report: &mut Report) {
    let runs: BTreeMap<u32, &Run> = case.runs_of(id).into_iter().map(|run| (run.attempt, run)).collect();
    let name = view.spec.name.as_deref().unwrap_or_default();
    for attempt in &view.attempts {
        let said = runs.get(&attempt.number).and_then(|run| run.code);
        match attempt.code() {
            Some(code) if said.map(i64::from) != Some(code) => {
                let text = format!(
                    "attempt {} of {name} ({id}) is said to have exited with {code}; its process said {said:?}",
                    attempt.number
                );
                case.found(Rule::Untrue, text);
            }
            None if said.is_some() => report.unheard += 1,
            _ => {}
        }
    }
    report.cut_short += runs.values().filter(|run| run.code.is_none()).count();
    let ended_well = runs.values().any(|run| run.code == Some(0));
    match &*view.state {
        "succeeded" if !ended_well => {
            case.found(
                Rule::Untrue,
                format!("{name} ({id}) is said to have succeeded; no attempt of it did"),
            );
        }
        // Without the attempts, only the processes can tell. One that never ran is lost, which does not fail a task.
        "failed" if view.is_purged() && runs.values().all(|run| run.code == Some(0)) => {
            case.found(Rule::Untrue, format!("{name} ({id}) is said to have failed; no attempt of it did"));
        }
        "failed" | "dead" if view.is_purged() => {}
        "failed" | "dead" if !view.attempts.iter().any(|attempt| !attempt.end.is_null()) => {
            case.found(
                Rule::Untrue,
                format!("{name} ({id}) is {} without an attempt that ended", view.state),
            );
        }
        "failed" if !runs.values().any(|run| run.code == Some(FAILS_WITH)) && !ended_otherwise(view) => {
            case.found(Rule::Untrue, format!("{name} ({id}) is said to have failed; no attempt of it did"));
        }
        "timed_out" if case.jobs.get(name).is_some_and(|job| job.run_timeout_ms.is_none()) => {
            case.found(Rule::Unasked, format!("{name} ({id}) timed out, and may take as long as it likes"));
        }
        "lost" if case.jobs.get(name).is_some_and(|job| job.lost != Lost::Fail) => {
            case.found(Rule::Unasked, format!("{name} ({id}) is lost, and was to be run again"));
        }
        _ => {}
    }
}

/// Finds tasks that were charged for a fault of their node. Every job's program is there, so that a program which cannot be
/// executed is the node's fault as well.
fn charged(case: &mut Case<'_>, id: &str, view: &View) {
    let name = view.spec.name.as_deref().unwrap_or_default();
    let (retries, lost) = case.jobs.get(name).map_or_else(Default::default, |job| (job.retries, job.lost));
    let pays = |attempt: &&Attempt| {
        // Where attempts may overlap, one may end so when another has succeeded, and nobody counts any more.
        let charged = attempt.is_nodes_fault() && !attempt.is_spared() && lost != Lost::RequeueNow;
        charged || attempt.end.get("failed").is_some()
    };
    if let Some(attempt) = view.attempts.iter().find(pays) {
        let text = format!("{name} ({id}) was charged for attempt {}: {}", attempt.number, attempt.end);
        case.found(Rule::Charged, text);
    }
    let counted = view.attempts.iter().filter(|attempt| attempt.counts()).count();
    // Of more attempts the first may be forgotten.
    let all_known = view.attempts.len() < ATTEMPTS_KEPT;
    let too_early = match &*view.state {
        "dead" => all_known && counted <= retries as usize,
        "failed" | "timed_out" => all_known && counted == 0,
        // What has not begun can be run elsewhere whatever the policy is.
        "lost" => view.attempts.last().is_some_and(|last| last.is_nodes_fault() && last.started_ms.is_none()),
        _ => false,
    };
    if too_early && !view.attempts.is_empty() {
        let ends: Vec<_> = view.attempts.iter().map(|attempt| attempt.end.to_string()).collect();
        let text = format!(
            "{name} ({id}) is {} with {retries} retries, after {counted} attempts that count: {}",
            view.state,
            ends.join(", ")
        );
        case.found(Rule::Charged, text);
    }
}

/// An attempt that a signal ended, or that could not be run, fails without a word.
fn ended_otherwise(view: &View) -> bool {
    view.attempts
        .iter()
        .any(|attempt| attempt.end.get("signaled").is_some() || attempt.end.get("failed").is_some())
}

/// Finds attempts that ran and were never assigned.
fn unknown(case: &mut Case<'_>) {
    let mut wrong = Vec::new();
    for (id, runs) in &case.runs {
        let Some(view) = case.views.get(id).filter(|view| !view.is_purged()) else {
            // Its attempts are purged; or nobody heard of its acceptance, and it was not among those that were looked at.
            continue;
        };
        for run in runs.iter().filter(|run| run.attempt > view.attempt_count) {
            wrong.push(format!("{}: there were {} attempts", run.what(), view.attempt_count));
        }
    }
    for text in wrong {
        case.found(Rule::Unknown, text);
    }
}

/// Checks that a job ran if, and only if, its dependencies allowed it.
fn dependencies(case: &mut Case<'_>, job: &Job) {
    let Some(view) = case.task_of(&job.name).filter(|view| view.is_final()) else { return };
    let first = case.runs_of(&view.id).first().map(|run| run.started);
    let (mut unmet, mut was_unmet) = (None, false);
    for (parent, on) in &job.after {
        let Some(other) = case.task_of(parent).filter(|other| other.is_final()) else { continue };
        let meets = |state: &str| match on {
            Condition::Success => state == "succeeded",
            Condition::Failure => state != "succeeded",
            Condition::Always => true,
        };
        // An attempt that had been given up may have succeeded all the same: the one way in which an end changes.
        let before = case.facts.over.get(&other.id).map(|end| &*end.state);
        let before = before.filter(|state| other.state == "succeeded" && *state != "succeeded");
        was_unmet |= before.is_some_and(|state| !meets(state));
        if !meets(&other.state) && !before.is_some_and(meets) {
            unmet = Some(format!("{parent} ({}) is {}, which is not {on:?}", other.id, other.state));
        }
        let runs = case.runs_of(&other.id);
        let fenced = case.jobs.get(&**parent).is_none_or(|job| job.lost != Lost::RequeueNow);
        let counts = runs.iter().filter(|run| fenced || run.attempt == other.attempt_count);
        if let (Some(first), Some(last)) = (first, counts.max_by_key(|run| run.heard))
            && first < last.heard
        {
            let text = format!(
                "{} ({}) started in line {first}, before the end of {}",
                job.name,
                view.id,
                last.what()
            );
            case.found(Rule::TooEarly, text);
        }
    }
    let asked = case.facts.cancelled.contains(&view.id) || job.cancel_after_ms.is_some();
    match unmet {
        Some(why) if view.state != "cancelled" || (first.is_some() && !asked) => {
            let ran = if first.is_some() { "ran" } else { "did not run" };
            let text = format!("{} ({}) {ran} and is {}, although {why}", job.name, view.id, view.state);
            case.found(Rule::Condition, text);
        }
        None if view.state == "cancelled" && !asked && !was_unmet => {
            let rule = if job.after.is_empty() { Rule::Unasked } else { Rule::Condition };
            case.found(
                rule,
                format!("{} ({}) is cancelled, and there is no reason for it", job.name, view.id),
            );
        }
        _ => {}
    }
}
