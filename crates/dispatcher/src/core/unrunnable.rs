//! Finds the steps and schedules of a configuration that no node of the cluster can run.
//!
//! The programs themselves are not checked. The leader cannot see the nodes' files, and an earlier step or a
//! deployment may create a program before the run.

use placement::{Fleet, Need, extract_requirements};
use proto::config::Workload;
use proto::task::TaskSpec;
use task_engine::{Explanation, bounded, why_unsuitable};

/// Returns a warning for each step and schedule that no member suits, beginning with its key. Returns none
/// while a member has yet to report what it offers.
pub(super) fn warnings(fleet: &Fleet, workload: &Workload) -> Vec<String> {
    let mut members = fleet.iter().filter(|(_, runner)| runner.member.is_some()).peekable();
    if members.peek().is_none() || members.any(|(_, runner)| runner.acknowledged.is_none()) {
        return Vec::new();
    }
    let steps = workload.jobs.iter().flat_map(|(name, job)| {
        let steps = job.steps.iter().filter(|step| step.gate.is_none());
        steps.map(move |step| (format!("job.{name}.step.{}", step.name), step_need(&step.task)))
    });
    let schedules = workload.schedules.iter().filter(|(_, it)| it.spec.task.rules().job.is_none());
    let schedules = schedules.map(|(name, it)| (format!("schedule.{name}"), need(&it.spec.task)));
    // Workers come and go with their application, so their absence is not a mistake in the file.
    let on_nodes = steps.chain(schedules).filter(|(_, need)| need.worker.is_none());
    let warnings = on_nodes.filter_map(|(key, need)| {
        let Explanation { reason, hint } = why_unsuitable(fleet, &need)?;
        let hint = hint.map(|hint| format!("; hint: {}", bounded(hint.to_string()))).unwrap_or_default();
        Some(format!("{key}: cannot run on the current nodes: {}{hint}", bounded(reason)))
    });
    warnings.collect()
}

fn need(task: &TaskSpec) -> Need {
    let mut task = task.clone();
    extract_requirements(&mut task);
    Need::of(&task)
}

/// Returns the need of a step without the conditions that depend on a run's parameters.
fn step_need(task: &TaskSpec) -> Need {
    let mut need = need(task);
    need.labels.retain(|(key, value)| !key.contains('{') && !value.contains('{'));
    need.terms.retain(|term| !term.to_string().contains('{'));
    need
}
