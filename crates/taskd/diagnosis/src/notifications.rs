//! Notification targets that cannot deliver, have discarded events or match nothing.
//!
//! Only a persistent failure with pending events degrades the cluster, because it is retried and therefore clears when its cause
//! is fixed. A pattern without a match is a note, because a worker or an operator may add the schedule later.

use std::time::Duration;

use proto::notify::TargetStatus;
use proto::status::ClusterStatus;

use crate::finding::Finding;
use crate::input::{StatusInput, TargetProblem};
use crate::phrases::span;
use crate::suggestion::Suggestion;

/// The duration from which a failure degrades the cluster. It is longer than a restart of a receiver.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// The time for which discarded events are noted.
const DISCARDED_NOTE_AGE: Duration = Duration::from_hours(7 * 24);

/// Returns the problems of the leader's targets. `unmatched` describes the patterns that match nothing, or too much.
pub fn target_problems(targets: &[TargetStatus], unmatched: Vec<String>, wall_ms: u64) -> Vec<TargetProblem> {
    let failing = targets.iter().filter_map(|target| {
        let (name, error) = (&target.name, public_reason(target)?);
        let duration = target.failing_since_ms.map(|ms| Duration::from_millis(wall_ms.saturating_sub(ms)));
        let waiting = text::counted(target.pending, "event");
        let state = duration.map(|it| format!(" has been failing for {}, with {waiting} waiting", span(it)));
        let problem = format!("notification target {name}{}: {error}", state.unwrap_or_default());
        let hint = Suggestion::typed("taskd notify list", |list| {
            format!("run {list} for the full error, correct the cause, and run taskd notify test {name}")
        });
        let degrades = target.pending > 0 && duration >= Some(FAILING_MAX);
        Some(TargetProblem { finding: Finding::new(problem, hint).published(), degrades })
    });
    let unmatched = unmatched.into_iter().map(|problem| {
        let hint = "correct the target's patterns in the cluster configuration";
        TargetProblem { finding: Finding::new(problem, hint).published(), degrades: false }
    });
    failing.chain(targets.iter().filter_map(|target| discarded(target, wall_ms))).chain(unmatched).collect()
}

fn discarded(target: &TargetStatus, wall_ms: u64) -> Option<TargetProblem> {
    let age = Duration::from_millis(wall_ms.saturating_sub(target.discarded_ms?));
    let problem = format!(
        "notification target {} has discarded {} that it could not deliver, most recently {} ago",
        target.name,
        text::counted(target.discarded, "event"),
        span(age)
    );
    let finding =
        Finding::new(problem, "check for failures that were not reported; the leader's log names the events");
    (age <= DISCARDED_NOTE_AGE).then(|| TargetProblem { finding: finding.published(), degrades: false })
}

/// Returns the reason why a target fails, if it does. Every reader sees the status, but the full error can quote the target's settings.
fn public_reason(target: &TargetStatus) -> Option<&str> {
    target.error.as_ref().map(|_| target.error_summary.as_deref().unwrap_or("the latest delivery failed"))
}

/// Returns the problems in the leader's status.
pub(crate) fn reported_in(leader: &ClusterStatus) -> Vec<TargetProblem> {
    let problems = leader.notification_problems.iter();
    problems.map(|it| TargetProblem { finding: it.clone(), degrades: leader.findings.contains(it) }).collect()
}

/// Returns either the problems that degrade the cluster, or the others.
pub(crate) fn select(input: &StatusInput, degrades: bool) -> impl Iterator<Item = Finding> {
    input.notification_problems.iter().filter(move |it| it.degrades == degrades).map(|it| Finding {
        message: it.finding.problem.clone(),
        hint: it
            .finding
            .remedy
            .clone()
            .map(|message| Suggestion { message, command: it.finding.command.clone() }),
    })
}
