//! Diagnosis of a service in failsafe mode, where the documents in ZooKeeper are outdated or name no holder.

use proto::NodeId;
use proto::vip::{Backend, LocalPhase, ServiceState};

use super::diagnosis::{Diagnosis, StatusInput, unknown};
use crate::holder::{Note, SUPERSEDED, can_be_promised};
use crate::store::Term;
use crate::view::View;

/// Returns the reason why this node could not keep a service during an outage, although all nodes would respond.
pub fn unprotected(view: &View) -> Option<String> {
    if view.config_trouble.is_some() {
        return Some("this node cannot parse the cluster configuration".to_owned());
    }
    let mut services = view.config.services.iter();
    let (name, _) =
        services.find(|(_, service)| service.enabled && !can_be_promised(service.takeover_grace))?;
    Some(format!("the takeover_grace of service {name} is too short for it"))
}

/// Returns this node if it has the addresses under a promise.
pub(super) fn holder<'a>(input: &StatusInput<'a>) -> Option<&'a NodeId> {
    let me = &input.view.node;
    let own = input.local(me)?;
    (own.phase == LocalPhase::Held && Note::parse(own.note.as_deref()?) == Some(Note::Holding)).then_some(me)
}

/// Returns true if the last documents name this node as the holder, but it has since learned of a later holder.
pub(super) fn is_superseded(input: &StatusInput<'_>) -> bool {
    let view = input.view;
    let events = view.events.iter().rev().filter(|event| event.service.as_ref() == Some(input.name));
    let mut notes = events.filter_map(|event| Note::parse(&event.what));
    !view.connected
        && input.documents.holder.as_ref().is_some_and(|holder| holder.node == view.node)
        && input.local(&view.node).is_some_and(|own| own.phase == LocalPhase::Idle)
        && notes.find(|note| matches!(note, Note::Lost(_))).is_some_and(Note::is_superseded)
}

/// Explains the state of a service if failsafe mode determines it.
pub(super) fn diagnose(input: &StatusInput<'_>) -> Option<Diagnosis> {
    let note = |node: &NodeId| Note::parse(input.local(node)?.note.as_deref()?);
    let me = &input.view.node;
    if holder(input).is_some() {
        let is_dry = input.view.own.backend == Backend::DryRun;
        return Some(Diagnosis::problem(
            if is_dry { ServiceState::DryRun } else { ServiceState::Held },
            format!("{me} is {}", Note::Holding),
            "restore access to the coordination service, and keep all nodes running until then; check taskd \
             cluster status",
        ));
    }
    if is_superseded(input) {
        return Some(unknown(input, &format!("{me} held the service, but {SUPERSEDED}")));
    }
    if let Some(denied @ Note::Denied(_)) = note(me) {
        return Some(Diagnosis::problem(
            ServiceState::Down,
            format!("{me} is not renewing its lease and {denied}"),
            "the addresses will be restored automatically when the cause is fixed or the coordination service \
             responds; check taskd cluster status",
        ));
    }
    let Some(Term::Held { node, .. }) = &input.documents.term else { return None };
    let is_promised = input.view.connected
        && input.documents.holder.is_none()
        && input.reports.keys().any(|node| note(node) == Some(Note::Promised));
    is_promised.then(|| Diagnosis {
        state: ServiceState::Taking,
        message: format!(
            "{node} has lost its session and may be holding the service in failsafe mode; a successor \
             acquires it unless {node} reconnects before the promises expire"
        ),
        is_problem: false,
        hint: None,
        command: None,
    })
}
