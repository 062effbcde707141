//! Work that does not start. A stalled schedule is a problem of the cluster. A single task that no node can run is only a note,
//! because any submitter can create one.

use proto::finding::StalledWork;

use crate::finding::Finding;
use crate::input::StatusInput;

/// Reports the schedules whose runs do not start, the results that their consumers will not receive, and the problems of workers.
pub(crate) fn findings(work: &StalledWork) -> Vec<Finding> {
    let described = work.first_schedules.iter().map(|(name, cause)| Finding {
        message: format!("schedule {name} is stalled: {}", cause.problem),
        hint: cause.remedy.clone().map(Into::into),
    });
    let mut findings: Vec<_> = described.collect();
    let others = work.schedules.saturating_sub(findings.len() as u64);
    if others > 0 {
        let schedules = if others == 1 { "schedule is" } else { "schedules are" };
        let message = format!("{others} more {schedules} stalled");
        findings.push(Finding::new(message, "run taskd schedule list to see the cause for each schedule"));
    }
    findings.extend(
        work.lost_results
            .iter()
            .chain(&work.worker_problems)
            .map(|it| Finding { message: it.problem.clone(), hint: it.remedy.clone().map(Into::into) }),
    );
    findings
}

/// Describes the schedules that their applications no longer declare.
pub(crate) fn undeclared_schedules(input: &StatusInput) -> impl Iterator<Item = Finding> {
    let schedules = input.stalled_work.iter().flat_map(|work| &work.undeclared_schedules);
    schedules.map(|it| Finding { message: it.problem.clone(), hint: it.remedy.clone().map(Into::into) })
}

/// Describes the queued tasks that no available node can run.
pub(crate) fn note(input: &StatusInput) -> Option<String> {
    let work = input.stalled_work.as_ref().filter(|work| work.tasks > 0)?;
    let tasks = if work.tasks == 1 { "task" } else { "tasks" };
    let example = work.first_task.as_ref().map_or_else(String::new, |cause| {
        let hint = cause.remedy.as_ref().map_or_else(String::new, |hint| format!("; {hint}"));
        format!(" ({}){hint}", cause.problem)
    });
    Some(format!("no available node can run {} queued {tasks}{example}", work.tasks))
}
