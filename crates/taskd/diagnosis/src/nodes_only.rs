//! Restricts a status to the nodes, for the wait after a restart.
//!
//! The result is derived from a complete status, so it is also available from nodes of earlier releases. A finding is ignored only if
//! the status's own data reproduces it. Every other finding counts, so a difference between releases cannot hide a problem.

use proto::status::{ClusterStatus, Health};

use crate::message::is_server_expiry;
use crate::summary::leadership;
use crate::{ensemble, log_space, problems, stalled_work, values};

/// Turns the problems of applications, large values, schedules, notification targets and ZooKeeper servers
/// into notes, and updates the health and the summary.
pub fn nodes_only(mut status: ClusterStatus) -> ClusterStatus {
    let Some(leader) = &status.leader else { return status };
    let base = leadership(&leader.node, leader.epoch, status.members.len());
    let of_work = problems_of_work(&status);
    let ignored: Vec<_> =
        status.findings.extract_if(.., |it| of_work.contains(&it.problem) || is_server_expiry(it)).collect();
    if ignored.is_empty() {
        return status;
    }
    status.notes.extend(ignored.into_iter().map(|it| it.problem));
    let hinted = status.findings.iter().find(|it| it.remedy.is_some());
    status.remedy = hinted.and_then(|it| it.remedy.clone());
    status.command = hinted.and_then(|it| it.command.clone());
    let problems: Vec<_> = status.findings.iter().map(|it| it.problem.as_str()).collect();
    if problems.is_empty() {
        status.health = Health::Healthy;
        status.summary = format!("HEALTHY: {base}");
    } else {
        status.summary = format!("DEGRADED: {base}; {}", problems.join("; "));
    }
    status
}

/// Returns the problems that no restart of a node causes or solves.
fn problems_of_work(status: &ClusterStatus) -> Vec<String> {
    let stalled = status.stalled_work.iter().flat_map(stalled_work::findings);
    let suspended = status.schedules_ahead.iter().map(problems::schedules);
    let backlog = status.log.iter().filter(|log| log.limit.is_none()).filter_map(log_space::of_budget);
    let targets = status.notification_problems.iter().map(|it| it.problem.clone());
    let servers = status.coordination.ensemble.as_deref().into_iter().flat_map(ensemble::findings);
    let values = status.archive.iter().flat_map(|archive| &archive.values).flat_map(values::findings);
    stalled
        .chain(values)
        .chain(suspended)
        .chain(backlog)
        .chain(servers)
        .map(|finding| finding.message)
        .chain(targets)
        .collect()
}
