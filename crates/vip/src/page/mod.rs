//! Status pages for operators: pure functions from a [`View`] to sentences. `snapshots/` has an example of each sentence.

pub(crate) mod diagnosis;
mod failsafe;
mod faults;
#[cfg(test)]
mod tests;

pub use self::failsafe::unprotected;

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::NodeId;
use proto::vip::{Backend, NodeReport, ServiceName, ServiceState, ServiceView, VipPage, VipView, VipWhy};

use self::diagnosis::{Diagnosis, StatusInput};
use self::faults::faults;
use crate::impact::Fleet;
use crate::view::View;

/// Returns the status of all virtual IPs as this node sees them. `leader` is the current leader, if the node knows it.
pub fn page(view: &View, leader: Option<&NodeId>) -> VipPage {
    let reports = reports(view);
    let services: Vec<_> = services(view).map(|service| describe(view, &reports, leader, service)).collect();
    VipPage {
        revision: view.text.revision,
        notes: notes(view, &reports, leader, &services),
        services,
        nodes: reports.into_values().collect(),
        drained: view.drained.clone(),
        events: view.events.iter().cloned().collect(),
        answered_by: Some(view.node.clone()),
    }
}

/// Explains a service's placement and what would change it. Returns `None` if there is no such service.
pub fn why(view: &View, leader: Option<&NodeId>, service: &ServiceName) -> Option<VipWhy> {
    services(view).find(|known| *known == service)?;
    let reports = reports(view);
    let input = StatusInput::of(view, &reports, leader, service);
    let diagnosis = diagnose(&input);
    let mut reasons = vec![diagnosis.message.clone()];
    let faults = faults(&input);
    reasons.extend(faults.iter().map(|fault| fault.words.clone()));
    reasons.extend(input.background(&diagnosis));
    let hint = diagnosis.hint.or_else(|| faults.into_iter().find_map(|fault| fault.remedy));
    Some(VipWhy { service: service.clone(), state: diagnosis.state, reasons, remedy: hint })
}

/// A problem of a service, as `cluster status` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceProblem {
    /// A description of the problem.
    pub words: String,
    /// A hint that describes how an operator can fix the problem.
    pub remedy: Option<String>,
    /// The command in the hint, if it can be run on any node.
    pub command: Option<String>,
}

/// Returns the problems of virtual IPs, each with its hint, and notes. [`findings`] also returns the commands in the hints.
pub fn troubles(view: &View, leader: Option<&NodeId>) -> (Vec<(String, Option<String>)>, Vec<String>) {
    let (found, notes) = findings(view, leader);
    (found.into_iter().map(|problem| (problem.words, problem.remedy)).collect(), notes)
}

/// Returns the virtual IP part of `cluster status`: problems, each with its hint, and notes.
pub fn findings(view: &View, leader: Option<&NodeId>) -> (Vec<ServiceProblem>, Vec<String>) {
    let reports = reports(view);
    let down = services(view).filter_map(|service| {
        let input = StatusInput::of(view, &reports, leader, service);
        let diagnosis = diagnose(&input);
        let has_conflict = input.held_by().is_some_and(|(_, local)| local.conflict.is_some());
        let word = match diagnosis.state {
            ServiceState::Down => "DOWN",
            ServiceState::Blocked => "BLOCKED",
            ServiceState::DryRun => "DRY RUN",
            ServiceState::Held if has_conflict => "CONFLICT",
            _ => return None,
        };
        let message = format!("service {service}: {word}: {}", diagnosis.message);
        let problem = ServiceProblem { words: message, remedy: diagnosis.hint, command: diagnosis.command };
        diagnosis.is_problem.then_some(problem)
    });
    let hint = format!(
        "upgrade taskd on {}, or apply a compatible configuration: taskd config check FILE, then \
         taskd config apply FILE",
        view.node
    );
    let not_followed = not_followed(view).map(|message| ServiceProblem {
        words: message,
        remedy: Some(hint),
        command: None,
    });
    let faults = view.config.services.keys().flat_map(|service| {
        let faults = faults(&StatusInput::of(view, &reports, leader, service)).into_iter();
        faults.map(move |fault| ServiceProblem {
            words: format!("service {service}: {}", fault.words),
            ..fault
        })
    });
    let problems = not_followed.into_iter().chain(down).chain(faults).collect();
    if view.config.services.is_empty() {
        return (problems, Vec::new());
    }
    let drained = view.drained.iter().map(|(node, drained)| {
        let why = text::in_parentheses(&drained.why);
        format!(
            "{node} is drained{why} and is not eligible for virtual IPs; to undo, run: taskd vip undrain \
             {node}"
        )
    });
    (problems, dry_run(&reports).into_iter().chain(missing_standbys(view, &reports)).chain(drained).collect())
}

/// Returns a note for each held service that no other node could take over.
fn missing_standbys(view: &View, reports: &BTreeMap<NodeId, NodeReport>) -> Vec<String> {
    let fleet = Fleet { config: &view.config, reports, drained: &view.drained };
    let note = |service| Some(format!("service {service}: {}", fleet.missing_standby(service)?));
    view.config.services.keys().filter(|_| view.connected).filter_map(note).collect()
}

/// Explains the state of a service in one sentence.
fn diagnose(input: &StatusInput<'_>) -> Diagnosis {
    failsafe::diagnose(input).unwrap_or_else(|| diagnosis::diagnose(input))
}

/// Returns the configured services, and those that are still held although no longer configured.
fn services(view: &View) -> impl Iterator<Item = &ServiceName> {
    let gone = view
        .services
        .iter()
        .filter(|(name, documents)| documents.holder.is_some() && !view.config.services.contains_key(*name));
    view.config.services.keys().chain(gone.map(|(name, _)| name))
}

/// Returns the reports of all nodes about themselves. For this node it is the current report, not the one that was written last.
fn reports(view: &View) -> BTreeMap<NodeId, NodeReport> {
    let mut reports = view.reports.clone();
    reports.insert(view.node.clone(), view.own.clone());
    reports
}

fn describe(
    view: &View,
    reports: &BTreeMap<NodeId, NodeReport>,
    leader: Option<&NodeId>,
    service: &ServiceName,
) -> ServiceView {
    let input = StatusInput::of(view, reports, leader, service);
    let diagnosis = diagnose(&input);
    let fault = faults(&input).into_iter().next().filter(|_| !diagnosis.is_problem);
    let (trouble, hint) = match fault {
        Some(fault) => (Some(fault.words), fault.remedy),
        None => (diagnosis.is_problem.then_some(diagnosis.message), diagnosis.hint),
    };
    let is_superseded = failsafe::is_superseded(&input);
    let vips = input.config.map(|config| config.vips.as_slice()).unwrap_or_default();
    ServiceView {
        service: service.clone(),
        state: diagnosis.state,
        vips: vips
            .iter()
            .map(|vip| VipView { address: vip.address.to_string(), interface: vip.interface.clone() })
            .collect(),
        holder: failsafe::holder(&input)
            .or(input.documents.holder.as_ref().map(|holder| &holder.node))
            .filter(|_| !is_superseded)
            .cloned(),
        since_ms: input.held_by().filter(|_| !is_superseded).map(|(_, local)| local.since_ms),
        order: input.order().to_vec(),
        why: input.reason().map(|reason| reason.to_string()).unwrap_or_default(),
        trouble,
        remedy: hint,
        nodes: reports
            .iter()
            .filter_map(|(node, report)| Some((node.clone(), report.services.get(service)?.clone())))
            .collect_map(),
    }
}

fn notes(
    view: &View,
    reports: &BTreeMap<NodeId, NodeReport>,
    leader: Option<&NodeId>,
    services: &[ServiceView],
) -> Vec<String> {
    let mut notes = Vec::new();
    if !view.connected {
        notes.push(format!(
            "{} has no session with the coordination service: information about other nodes may be stale",
            view.node
        ));
    }
    if leader.is_none() && !services.is_empty() {
        notes.push(
            "no leader: failover to assigned successors still works, but no new assignments are made \
             until a leader is elected"
                .to_owned(),
        );
    }
    for name in view.config.services.keys() {
        let input = StatusInput::of(view, reports, leader, name);
        let sentences = input.priorities(true).into_iter().chain(input.pending_failback());
        notes.extend(sentences.map(|sentence| format!("service {name}: {sentence}")));
    }
    notes.extend(missing_standbys(view, reports));
    notes.extend(not_followed(view));
    notes.extend(dry_run(reports));
    let unreadable = reports.values().filter_map(|report| Some((&report.node, report.unreadable.as_ref()?)));
    notes.extend(
        unreadable.map(|(node, why)| format!("{node} is running but is not eligible for any service: {why}")),
    );
    notes
}

/// Returns a note if this node cannot parse the applied configuration.
fn not_followed(view: &View) -> Option<String> {
    let (node, revision) = (&view.node, view.text.revision);
    view.config_trouble
        .as_ref()
        .map(|problem| format!("{node} is ignoring configuration revision {revision}: {problem}"))
}

/// Returns a note that names the nodes in dry-run mode, with the reasons, if there are any.
fn dry_run(reports: &BTreeMap<NodeId, NodeReport>) -> Option<String> {
    let is_dry = |report: &NodeReport| report.backend == Backend::DryRun && report.unreadable.is_none();
    let dry: Vec<_> = reports.iter().filter(|(_, report)| is_dry(report)).collect();
    if dry.is_empty() {
        return None;
    }
    let names: Vec<_> = dry.iter().map(|(node, _)| node.to_string()).collect();
    let mut reasons: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (node, report) in dry {
        let why = report.why_dry.as_deref().unwrap_or("vip.backend is \"dry-run\"");
        reasons.entry(why).or_default().push(node.to_string());
    }
    let alike = reasons.len() == 1;
    let reasons: Vec<_> = reasons
        .iter()
        .map(|(why, nodes)| if alike { (*why).to_owned() } else { format!("on {}, {why}", text::and(nodes)) })
        .collect();
    Some(format!(
        "DRY RUN on {}: addresses are not added to interfaces; {}",
        text::and(&names),
        reasons.join("; ")
    ))
}
