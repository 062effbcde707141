//! Notes: facts that are useful to an operator but are not problems.

use std::time::Duration;

use proto::level::{FIRST, Levels, MemberLevel, names};
use proto::operate::Annotation;

use crate::encryption;
use crate::finding::Finding;
use crate::input::StatusInput;
use crate::leaderless::EXPIRY_SLACK;
use crate::phrases::{failed_terms, name, span};
use crate::suggestion::Suggestion;

/// Largest difference between the requested and the granted session timeout that is not reported, because servers round to
/// milliseconds.
const TIMEOUT_SLACK: Duration = Duration::from_millis(1);

/// Returns the notes for the status, starting with the operator's `settings`.
pub(crate) fn notes(input: &StatusInput, settings: Vec<Finding>) -> Vec<String> {
    let note = |Finding { message, hint }| match hint {
        Some(Suggestion { message: hint, .. }) => format!("{message}; {hint}"),
        None => message,
    };
    let mut notes: Vec<_> = settings.into_iter().chain(crate::archive::notes(input)).map(note).collect();
    notes.extend(crate::stalls::starvation(input).map(note));
    notes.extend(crate::stalled_work::note(input));
    notes.extend(crate::stalled_work::undeclared_schedules(input).map(note));
    notes.extend(crate::notifications::select(input, false).map(note));
    notes.extend(input.service.ensemble.as_deref().into_iter().flat_map(crate::ensemble::notes));
    notes.extend(crate::expiry::notes(input).map(note));
    notes.extend(upgrade(input));
    notes.extend(encryption::next_step(input));
    notes.extend(input.vips.notes.iter().cloned());
    let (granted, requested) = (input.timing.session, input.timing.session_requested);
    let apart = granted.abs_diff(requested);
    if apart > TIMEOUT_SLACK {
        // By default, an ensemble grants a session timeout of at least two ticks.
        let least = if granted > requested { granted / 2 } else { Duration::ZERO };
        let tick = input.timing.tick.max(least);
        notes.push(format!(
            "{} granted a session timeout of {} instead of {}, so failover takes up to {}; change its \
             minSessionTimeout or maxSessionTimeout, or set coordination.session_timeout to the \
             granted value",
            name(&input.service),
            span(granted),
            span(requested),
            span(granted + tick + EXPIRY_SLACK)
        ));
    }
    let stopped: Vec<_> =
        input.absent.iter().filter(|it| it.stopped && !input.maintenance.contains(&it.node)).collect();
    if !stopped.is_empty() {
        let was = if stopped.len() == 1 { "was" } else { "were" };
        notes.push(format!("{} {was} stopped gracefully", names(stopped.iter().map(|absent| &absent.node))));
    }
    for flaps in &input.flapping {
        notes.push(format!(
            "{} has rejoined {} times in {} after losing its session or restarting; check its log",
            flaps.node,
            flaps.again,
            span(flaps.span)
        ));
    }
    for place in &input.line {
        if let (Some(held), Some((count, reason))) = (place.held_down, &place.failed)
            && input.serving_leader().is_some()
        {
            notes.push(format!(
                "{} cannot become leader for {}: {}",
                place.node,
                span(held),
                failed_terms(*count, reason)
            ));
        }
    }
    notes
}

/// Describes the progress of an upgrade and its next step. Returns `None` if no upgrade is in progress.
fn upgrade(input: &StatusInput) -> Option<String> {
    let members = input.members.iter().map(|member| MemberLevel {
        node: member.node.clone(),
        release: member.version.clone(),
        level: member.level.unwrap_or(FIRST),
    });
    Levels { cluster: input.level, members: members.collect() }.upgrade()
}

/// Describes settings that an operator has made, such as a pause, and how to undo them.
pub(crate) fn operator_settings(input: &StatusInput) -> Vec<Finding> {
    let annotation = |annotation: &Annotation| {
        let by = annotation.by.as_deref().map(|by| format!(" by {by}")).unwrap_or_default();
        let reason = annotation.reason.as_deref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        by + &reason
    };
    let paused = input.paused.iter().map(|pause| {
        Finding::new(
            format!(
                "the cluster is paused{}: running tasks continue, but no new tasks start",
                annotation(pause)
            ),
            Suggestion::typed("taskd cluster resume", |resume| format!("to resume, run {resume}")),
        )
    });
    let maintenance = input.maintenance.iter().map(|node| {
        let said = input.drained.get(node).map(|drain| annotation(&drain.said)).unwrap_or_default();
        let is_listed = input.failsafe.as_ref().is_some_and(|it| it.enabled && it.roster.contains(node));
        let state = match input.member(node) {
            Some(member) if member.slots.as_ref().is_some_and(|it| it.free < it.total) => ", but still runs tasks".to_owned(),
            Some(_) => String::new(),
            None if is_listed => format!(" and is not running; failsafe mode is unavailable until it returns, or until you power it off and run taskd node release {node}"),
            None => " and is not running".to_owned(),
        };
        Finding::new(
            format!("{node} was put into maintenance{said}{state}"),
            Suggestion::typed(format!("taskd maintenance exit {node}"), |exit| {
                format!("to see whether it can be switched off, run taskd maintenance status {node}; to return it to service, run {exit}")
            }),
        )
    });
    let drained =
        input.drained.iter().filter(|(node, _)| !input.maintenance.contains(*node)).map(|(node, drain)| {
            Finding::new(
                format!("{node} is drained{} and receives no new tasks", annotation(&drain.said)),
                Suggestion::typed(format!("taskd node undrain {node}"), |undrain| {
                    format!(
                        "to undo the drain, run {undrain}; to see the tasks still running on the node, run \
                     taskd node list"
                    )
                }),
            )
        });
    let kinds = input.paused_kinds.iter().map(|(kind, pause)| {
        Finding::new(
            format!("kind {kind} is paused{}: its tasks are accepted but do not start", annotation(pause)),
            Suggestion::typed(format!("taskd kind resume {kind}"), |resume| {
                format!("to resume, run {resume}")
            }),
        )
    });
    paused.chain(kinds).chain(maintenance).chain(drained).collect()
}
