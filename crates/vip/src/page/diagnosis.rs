//! Diagnosis of one service: its state in one sentence, and a hint.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::NodeId;
use proto::vip::{Backend, LocalPhase, LocalService, NodeReport, ServiceName, ServiceState};
use text::{and, seconds};

use crate::config::Service;
use crate::placement::priority::Ranking;
use crate::placement::{Input, NO_ELIGIBLE_NODE, Obstacle, Reason, obstacle};
use crate::store::Term;
use crate::view::{Documents, View};

/// Each node in the list of a service's successors waits this much longer than the one before it, as in `holder::core::turn`.
/// Used to report when a successor takes the service.
const SUCCESSION_STEP: Duration = Duration::from_millis(300);

/// The inputs for explaining the state of one service to operators.
pub(super) struct StatusInput<'a> {
    pub(super) view: &'a View,
    pub(super) reports: &'a BTreeMap<NodeId, NodeReport>,
    leader: Option<&'a NodeId>,
    pub(super) name: &'a ServiceName,
    /// Configuration of the service, or `None` if it is no longer configured.
    pub(super) config: Option<&'a Service>,
    pub(super) documents: Documents,
}

/// State of a service, explained to operators.
pub(super) struct Diagnosis {
    pub(super) state: ServiceState,
    /// The explanation: one sentence, without a final period.
    pub(super) message: String,
    /// True if the service needs an operator's attention.
    pub(super) is_problem: bool,
    pub(super) hint: Option<String>,
    /// The command in the hint, if the hint has one.
    pub(super) command: Option<String>,
}

impl Diagnosis {
    fn fine(state: ServiceState, message: String) -> Self {
        Self { state, message, is_problem: false, hint: None, command: None }
    }

    pub(super) fn problem(state: ServiceState, message: String, hint: impl Into<String>) -> Self {
        Self { state, message, is_problem: true, hint: Some(hint.into()), command: None }
    }
}

impl<'a> StatusInput<'a> {
    pub(super) fn of(
        view: &'a View,
        reports: &'a BTreeMap<NodeId, NodeReport>,
        leader: Option<&'a NodeId>,
        name: &'a ServiceName,
    ) -> Self {
        let documents = view.services.get(name).cloned().unwrap_or_default();
        Self { view, reports, leader, name, config: view.config.services.get(name), documents }
    }

    /// Returns the nodes that should hold the service, best first.
    pub(super) fn order(&self) -> &[NodeId] {
        self.documents.assignment.as_ref().map(|found| found.order.as_slice()).unwrap_or_default()
    }

    /// Returns the leader's reason for choosing these nodes. Returns `None` if the reason is outdated: it states that no node is
    /// eligible, but the first node now holds the service.
    pub(super) fn reason(&self) -> Option<Reason<'_>> {
        let assignment = self.documents.assignment.as_ref()?;
        let holder = self.documents.holder.as_ref().map(|holder| &holder.node);
        let is_held = holder.is_some() && holder == assignment.order.first();
        Some(Reason::parse(&assignment.why)).filter(|reason| !is_held || matches!(reason, Reason::Other(_)))
    }

    pub(super) fn local(&self, node: &NodeId) -> Option<&'a LocalService> {
        self.reports.get(node)?.services.get(self.name)
    }

    /// Returns the node that holds the service, with its report on the service.
    pub(super) fn held_by(&self) -> Option<(&NodeId, &'a LocalService)> {
        let node = &self.documents.holder.as_ref()?.node;
        Some((node, self.local(node)?))
    }

    fn obstacle(&self, node: &NodeId) -> Option<Obstacle> {
        let View { config, drained, .. } = self.view;
        let input = Input { config, nodes: self.reports, drained, standings: &BTreeMap::new() };
        obstacle(&input, self.name, node)
    }

    /// Returns why `node` cannot hold the service, as a clause that names the node, or `None` if it can.
    fn unhealthy(&self, node: &NodeId) -> Option<String> {
        let (obstacle, drained) = (self.obstacle(node)?, &self.view.drained);
        let message = || format!("{node} {}", obstacle.clause_for(self.config, node));
        Some(match obstacle {
            Obstacle::Absent => format!("{node} is down or does not manage virtual IPs"),
            Obstacle::Unreadable => {
                let why = self.reports.get(node).and_then(|report| report.unreadable.as_deref());
                format!("{node} has an unreadable report: {}", why.unwrap_or_default())
            }
            Obstacle::Drained => {
                let why =
                    drained.get(node).map(|drained| text::in_parentheses(&drained.why)).unwrap_or_default();
                format!("{}{why}", message())
            }
            Obstacle::Unlabelled if self.config.is_some_and(|config| !config.admits(node)) => message(),
            Obstacle::Unlabelled => {
                let has = |key| self.reports.get(node).and_then(|report| report.labels.get(key));
                let labels = self.config.iter().flat_map(|config| &config.labels);
                let missing: Vec<_> = labels
                    .filter(|(key, value)| has(*key) != Some(*value))
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect();
                format!("{node} is missing label {}", and(&missing))
            }
            Obstacle::Unfit => match self.local(node).map(|local| &local.unfit) {
                Some(Some(why)) => on(&[node], why),
                Some(None) => message(),
                None => format!("{node} has not evaluated the service yet"),
            },
            Obstacle::Stopping | Obstacle::KeptOff | Obstacle::DryRun => message(),
        })
    }

    /// Returns the reason for each node that has a report and cannot hold the service. Nodes with the same reason share a
    /// sentence.
    fn obstacles(&self) -> Vec<String> {
        let mut alike: Vec<(&str, Vec<&NodeId>)> = Vec::new();
        let mut others = Vec::new();
        for node in self.reports.keys() {
            let Some(message) = self.unhealthy(node) else { continue };
            let own = self.local(node).and_then(|local| local.unfit.as_deref());
            let Some(own) = own.filter(|_| self.obstacle(node) == Some(Obstacle::Unfit)) else {
                others.push(message);
                continue;
            };
            match alike.iter_mut().find(|(known, _)| *known == own) {
                Some((_, nodes)) => nodes.push(node),
                None => alike.push((own, vec![node])),
            }
        }
        alike.iter().map(|(own, nodes)| on(nodes, own)).chain(others).collect()
    }

    /// Returns the nodes that could take the service now, best first.
    fn takers(&self) -> Vec<&NodeId> {
        self.order().iter().filter(|node| self.unhealthy(node).is_none()).collect()
    }

    fn ranking(&self) -> Option<Ranking<'a>> {
        let service = self.config.filter(|service| service.enabled)?;
        Some(Ranking { name: self.name, service, nodes: self.reports })
    }

    /// Explains the priorities of all nodes or, with `only_degraded`, of those on which a weighted check fails.
    pub(super) fn priorities(&self, only_degraded: bool) -> Vec<String> {
        let Some(ranking) = self.ranking().filter(|ranking| ranking.service.is_ranked()) else {
            return Vec::new();
        };
        let nodes = self.reports.keys().filter(|node| ranking.service.admits(node));
        nodes
            .filter(|node| !only_degraded || ranking.is_degraded(node))
            .map(|node| ranking.explain(node))
            .collect()
    }

    /// Describes a failback that waits for `failback_delay`, if there is one.
    pub(super) fn pending_failback(&self) -> Option<String> {
        let (ranking, (holder, _)) = (self.ranking()?, self.held_by()?);
        let Service { failback, failback_delay, .. } = *ranking.service;
        let best = self.takers().into_iter().min_by_key(|node| ranking.rank(node))?;
        (failback && !failback_delay.is_zero() && ranking.rank(best) < ranking.rank(holder)).then(|| {
            format!(
                "failback to {best} is pending until it has been healthy and ranked above {holder} for {} \
                 (failback_delay); to move the service now, run: taskd vip move {} --to {best}",
                humantime::format_duration(failback_delay),
                self.name
            )
        })
    }

    /// Returns further details that explain the service's placement to an operator.
    pub(super) fn background(&self, diagnosis: &Diagnosis) -> Vec<String> {
        let mut more = Vec::new();
        if diagnosis.state == ServiceState::Disabled {
            return more;
        }
        if let Some(assignment) = &self.documents.assignment {
            let order: Vec<_> = assignment.order.iter().map(ToString::to_string).collect();
            let order = if order.is_empty() { "none".to_owned() } else { order.join(", then ") };
            let reason = self.reason().map(|why| format!(": {why}")).unwrap_or_default();
            more.push(format!("placement order is {order}{reason}"));
        }
        more.extend(self.pending_failback());
        more.extend(self.priorities(false));
        if let (Some((holder, _)), Some(first)) = (self.held_by(), self.order().first())
            && holder != first
        {
            more.push(format!(
                "{holder} took over the service and keeps it until a newer assignment ranks another \
                 node first"
            ));
        }
        if let (Some(Term::Held { node, grace, .. }), Some(config)) = (&self.documents.term, self.config)
            && self.documents.holder.is_some()
            && *grace > config.takeover_grace
        {
            more.push(format!(
                "{node} acquired the service with a takeover grace of {}, but the configured value is \
                 now {}; the old value still applies if {node} fails without releasing the service; \
                 to apply the new value, run: taskd vip move {}",
                seconds(*grace),
                seconds(config.takeover_grace),
                self.name
            ));
        }
        for (node, report) in self.reports {
            if let Some(why) = self.unhealthy(node)
                && !diagnosis.message.contains(&why)
            {
                more.push(why);
            }
            if let Some(note) = report.services.get(self.name).and_then(|local| local.note.as_ref())
                && !diagnosis.message.contains(note.as_str())
            {
                more.push(format!("{node} reports: {note}"));
            }
        }
        let mut seen = self.view.events.iter().filter(|event| event.service.as_ref() == Some(self.name));
        if let Some(last) = seen.next_back() {
            more.push(format!("last event on {}: {}", self.view.node, last.what));
        }
        more
    }
}

/// Explains the state of a service in one sentence, and determines whether it needs an operator's attention.
pub(super) fn diagnose(input: &StatusInput<'_>) -> Diagnosis {
    let holder = input.documents.holder.as_ref().map(|holder| &holder.node);
    match (input.config, holder) {
        (None, holder) => {
            let releasing = holder.map(|holder| format!("; {holder} is releasing it")).unwrap_or_default();
            let message = format!("removed from the configuration{releasing}");
            Diagnosis::fine(ServiceState::Disabled, message)
        }
        (Some(config), _) if !config.enabled => Diagnosis {
            hint: Some("set enabled = true and apply the configuration: taskd config apply FILE".to_owned()),
            ..Diagnosis::fine(ServiceState::Disabled, "the configuration says enabled = false".to_owned())
        },
        (Some(_), Some(holder)) if !input.view.connected && *holder != input.view.node => {
            let me = &input.view.node;
            unknown(
                input,
                &format!(
                    "the last holder known to {me} is {holder}; if {holder} has also lost its \
                     session, it keeps the addresses only in failsafe mode"
                ),
            )
        }
        (Some(_), Some(holder)) => taken(input, holder),
        (Some(_), None) if !input.view.connected => {
            unknown(input, &format!("the service had no holder when {} was last connected", input.view.node))
        }
        (Some(config), None) => vacant(input, config),
    }
}

/// Explains the state of a service while this node has no session with the coordination service, and only knows the last state.
pub(super) fn unknown(input: &StatusInput<'_>, last: &str) -> Diagnosis {
    Diagnosis::problem(
        ServiceState::Unknown,
        format!(
            "state unknown because {} has no session with the coordination service: {last}",
            input.view.node
        ),
        "use --addr to query a connected node; to diagnose this node, run: taskd cluster status",
    )
}

/// Explains the state of a service that `holder` has taken.
fn taken(input: &StatusInput<'_>, holder: &NodeId) -> Diagnosis {
    let Some(local) = input.local(holder) else {
        if let Some(why) = input.reports.get(holder).and_then(|report| report.unreadable.as_ref()) {
            return Diagnosis::problem(
                ServiceState::Unknown,
                format!("acquired by {holder}, but its state is unknown: {why}"),
                format!(
                    "use --addr to query {holder} directly; if it runs a newer release, upgrade {} too",
                    input.view.node
                ),
            );
        }
        let message = format!("acquired by {holder}, which has not reported its state yet");
        return Diagnosis::fine(ServiceState::Taking, message);
    };
    let dry = input.reports.get(holder).is_some_and(|report| report.backend == Backend::DryRun);
    match local.phase {
        LocalPhase::Held => match &local.conflict {
            Some(conflict) => Diagnosis::problem(
                ServiceState::Held,
                format!(
                    "held by {holder}, but {} is using {} on {}: clients may reach that machine instead",
                    conflict.mac, conflict.address, conflict.interface
                ),
                evict(&conflict.mac, "until then, taskd announces the addresses that it has added"),
            ),
            None if dry => dry_run(input, holder),
            None => Diagnosis::fine(ServiceState::Held, format!("held by {holder}")),
        },
        LocalPhase::Waiting if input.view.connected || *holder != input.view.node => {
            let grace = match &input.documents.term {
                Some(Term::Held { grace, .. }) => format!(" {}", seconds(*grace)),
                _ => String::new(),
            };
            let message = format!(
                "acquired by {holder}, which is waiting{grace} for the addresses to expire on the \
                 previous holder, because that node did not release the service"
            );
            Diagnosis::fine(ServiceState::Taking, message)
        }
        LocalPhase::Probing => {
            let message = format!("acquired by {holder}, which is probing for address conflicts");
            Diagnosis::fine(ServiceState::Taking, message)
        }
        LocalPhase::Blocked => {
            let (who, hint) = match &local.conflict {
                Some(conflict) => (
                    format!("{} is using {} on {}", conflict.mac, conflict.address, conflict.interface),
                    evict(
                        &conflict.mac,
                        &format!("{holder} retries every second until the address is free; {CLOUD}"),
                    ),
                ),
                None => {
                    ("another machine is using one of them".to_owned(), "check the holder's log".to_owned())
                }
            };
            let message = format!("{holder} cannot add the addresses because {who}");
            Diagnosis::problem(ServiceState::Blocked, message, hint)
        }
        LocalPhase::Releasing => Diagnosis::fine(
            ServiceState::Taking,
            format!("{holder} is removing the addresses and releasing the service"),
        ),
        LocalPhase::Idle | LocalPhase::Waiting if !input.view.connected && *holder == input.view.node => {
            Diagnosis::problem(
                ServiceState::Down,
                format!(
                    "{holder} removed the addresses because its lease expired while the coordination \
                 service was unreachable"
                ),
                "the addresses will be restored automatically on this node or its successor when the \
             coordination service responds; check taskd cluster status",
            )
        }
        LocalPhase::Idle | LocalPhase::Waiting => {
            let note = local.note.as_ref().or(local.unfit.as_ref());
            let note = note.map_or_else(|| "acquisition or release is pending".to_owned(), Clone::clone);
            Diagnosis::fine(ServiceState::Taking, format!("{holder} is the recorded holder: {note}"))
        }
    }
}

/// Explains the state of a service whose holder only simulates the addresses (a dry run). That is a problem unless an operator
/// configured some node as a dry run on purpose.
fn dry_run(input: &StatusInput<'_>, holder: &NodeId) -> Diagnosis {
    let wished = |report: &NodeReport| {
        report.backend == Backend::DryRun && report.why_dry.is_none() && report.unreadable.is_none()
    };
    let is_problem = !input.reports.values().any(wished);
    let (why, hint) = match input.reports.get(holder).and_then(|report| report.why_dry.as_ref()) {
        Some(why) => (why.clone(), format!("fix the problem on {holder} and restart taskd there")),
        None => (
            "vip.backend is \"dry-run\" on that node".to_owned(),
            format!(
                "set vip.backend = \"netlink\" in the configuration file of {holder} and restart taskd there"
            ),
        ),
    };
    let message =
        format!("held by {holder} in dry-run mode, so the addresses are not on any interface: {why}");
    Diagnosis { state: ServiceState::DryRun, message, is_problem, hint: Some(hint), command: None }
}

/// Explains the state of a service that no node holds.
fn vacant(input: &StatusInput<'_>, config: &Service) -> Diagnosis {
    if let Some(problem) = input.view.timing_trouble.get(input.name) {
        return Diagnosis::problem(
            ServiceState::Down,
            format!("no holder; {} cannot hold the service: {problem}", input.view.node),
            "increase takeover_grace for the service or coordination.session_timeout on the nodes",
        );
    }
    let fit: Vec<_> = input.reports.keys().filter(|node| input.unhealthy(node).is_none()).collect();
    let takers = input.takers();
    if let Some(first) = takers.first() {
        return Diagnosis::fine(ServiceState::Taking, succession(input, first, &takers[1..]));
    }
    if let (Some(first), Some(Reason::NoEligibleNode(why))) = (fit.first(), input.reason()) {
        return Diagnosis::problem(
            ServiceState::Down,
            format!("no holder, and the leader has not assigned one{why}"),
            format!("taskd vip move {} --to {first}", input.name),
        );
    }
    if !fit.is_empty() {
        let fit: Vec<_> = fit.iter().map(ToString::to_string).collect();
        let eligible = format!("eligible nodes: {}", and(&fit));
        return match input.leader {
            None => Diagnosis::problem(
                ServiceState::Down,
                format!("no holder, and no leader to reassign the service; {eligible}"),
                "find out why there is no leader: taskd cluster status",
            ),
            Some(leader) => Diagnosis::fine(
                ServiceState::Taking,
                format!("no holder; waiting for leader {leader} to assign the service; {eligible}"),
            ),
        };
    }
    let mut obstacles = input.obstacles();
    obstacles.extend(
        input
            .order()
            .iter()
            .filter(|node| !input.reports.contains_key(node))
            .filter_map(|node| input.unhealthy(node)),
    );
    let message = format!("{NO_ELIGIBLE_NODE}: {}", obstacles.join("; "));
    if let Some(node) = input.view.drained.keys().find(|node| input.reports.contains_key(node)) {
        let undrain = format!("taskd vip undrain {node}");
        return Diagnosis {
            command: Some(undrain.clone()),
            ..Diagnosis::problem(ServiceState::Down, message, undrain)
        };
    }
    Diagnosis::problem(ServiceState::Down, message, hint_for(input, config))
}

/// Describes which nodes are about to take a service without a holder, and when.
fn succession(input: &StatusInput<'_>, first: &NodeId, others: &[&NodeId]) -> String {
    let before = match &input.documents.term {
        Some(Term::Held { node, grace, .. }) => format!(
            "; the previous holder, {node}, did not release it, so the new holder waits {} before \
             adding the addresses",
            seconds(*grace)
        ),
        Some(last @ Term::Unknown) => format!(
            "; the previous holder's record was modified or deleted externally, so the new holder \
             waits {} before adding the addresses",
            seconds(last.wait())
        ),
        _ => String::new(),
    };
    let others: Vec<_> = others
        .iter()
        .zip(1_u32..)
        .map(|(node, place)| format!("{node} after {}", seconds(SUCCESSION_STEP * place)))
        .collect();
    let others =
        if others.is_empty() { String::new() } else { format!(" (fallback: {})", others.join(", ")) };
    format!("no holder; {first} will acquire the service immediately{others}{before}")
}

/// Returns the easiest step by which an operator lets a node hold the service, if no node is drained.
fn hint_for(input: &StatusInput<'_>, config: &Service) -> String {
    if !input.reports.keys().any(|node| config.admits(node)) {
        return "list the names of running nodes in the service's priority: taskd config apply FILE"
            .to_owned();
    }
    if !config.labels.is_empty() && input.reports.values().all(|report| !has_labels(report, config)) {
        let labels: Vec<_> = config.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        return format!(
            "add {} to node.labels in a node's configuration file and send SIGHUP to that node, or \
             change the service's labels: taskd config apply FILE",
            and(&labels)
        );
    }
    "fix the problems that the nodes report; an eligible node then acquires the service automatically"
        .to_owned()
}

fn has_labels(report: &NodeReport, config: &Service) -> bool {
    config.labels.iter().all(|(key, value)| report.labels.get(key) == Some(value))
}

/// Returns a hint about another machine, with the hardware address `mac`, that uses a virtual IP.
fn evict(mac: &str, meanwhile: &str) -> String {
    format!(
        "find the machine with MAC address {mac} (use `ip neigh` on its network, or the switch's MAC \
         table) and remove the address from it; {meanwhile}"
    )
}

/// The hint for a takeover that is blocked by the network itself.
const CLOUD: &str =
    "if a cloud network responds to ARP itself, set vip.probe_count = 0 on every node and restart it";

/// Formats a reason that these nodes have reported.
fn on(nodes: &[&NodeId], why: &str) -> String {
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    format!("on {}, {why}", and(&names))
}
