//! Describes the local node's condition if it is not running normally, with a hint.

use proto::finding::Advice;
use proto::message::{rejoin_error, upgrade_error};
use proto::status::{Condition, ConditionKind, CoordinationKind, ServerState, ServerStatus};
use text::{and, in_parentheses};

use crate::input::{Link, Own, Service, StatusInput, TermState, Work};
use crate::phrases::{name, servers, span};

/// Returns advice for a coordination service that cannot be reached.
pub(crate) fn coordination_hint(service: &Service) -> String {
    let states = || service.servers.iter().map(|server| server.state);
    if service.embedded {
        return "check this node's log; the coordination service is embedded in this node".to_owned();
    }
    if !service.servers.is_empty() && states().all(|state| state == ServerState::Serves) {
        return "wait for the node to recover; if the problem persists, check this node's log".to_owned();
    }
    if !service.servers.is_empty() && states().all(|state| state == ServerState::NoRoute) {
        return "check this machine's network with `ip route` and `ip addr`".to_owned();
    }
    if states().any(|state| state == ServerState::UnknownName) {
        return "check coordination.hosts and this machine's name resolution".to_owned();
    }
    if service.servers.iter().any(|server| server.tls_error.is_some()) {
        return "check that coordination.hosts lists ZooKeeper's secure ports, and that this node and the \
                servers have valid certificates from CAs that both trust"
            .to_owned();
    }
    if let [ServerStatus { address, state: ServerState::Closes, .. }] = &service.servers[..] {
        return format!(
            "if {address} is a private keeper, run this node as root or as the keeper's user; \
             otherwise check that server's log"
        );
    }
    if matches!(service.kind, Some(CoordinationKind::Keeper)) {
        return format!(
            "check that the keeper is running at {}; to start it, run `taskd keeper` on its data \
             directory",
            service.hosts
        );
    }
    let bad = service.servers.iter().filter(|server| server.state != ServerState::Serves);
    let mut targets: Vec<_> = bad.map(|server| server.address.clone()).collect();
    if targets.is_empty() {
        let hosts = service.hosts.split('/').next().unwrap_or_default();
        targets = hosts.split(',').map(|host| host.trim().to_owned()).collect();
    }
    let command = targets.first().filter(|_| !service.tls).and_then(|target| target.rsplit_once(':'));
    let command = command
        .map(|(host, port)| format!(" (for example: echo srvr | nc {host} {port})"))
        .unwrap_or_default();
    let check = if states().any(|state| state == ServerState::NoQuorum) {
        "restore the ZooKeeper quorum; check"
    } else {
        "check that ZooKeeper responds at"
    };
    format!("{check} {}{command}", and(&targets))
}

/// Describes this node's current transition or problem. Returns `None` if it is running normally.
pub(crate) fn own_condition(input: &StatusInput) -> Option<Condition> {
    let own = &input.own;
    let condition =
        |kind, message: String, hint: Option<String>| Some(Condition { kind, words: message, remedy: hint });
    if let Some(wedged) = &own.wedged {
        return condition(
            ConditionKind::Wedged,
            format!(
                "its {} has been blocked in phase {} for {}; the node is resigning as leader and \
                 will exit in {}",
                wedged.component,
                wedged.phase,
                span(wedged.since),
                span(wedged.left)
            ),
            Some(
                "wait for the service manager, such as systemd, to restart the node; save its log and \
                 report the bug"
                    .to_owned(),
            ),
        );
    }
    if let Some(ending) = &own.ending {
        let doing: Vec<_> = own.busy.iter().map(|(work, _)| work.to_string()).collect();
        let because = ending.failure.as_ref().map(|why| format!(" because {why}")).unwrap_or_default();
        let hint = match &ending.failure {
            Some(_) => "check the node's log, then restart the node",
            None => "the shutdown was requested; restart the node if this was not intended",
        };
        return condition(
            ConditionKind::Stopping,
            format!(
                "it has been stopping for {}{}{because}; it will exit within {}",
                span(ending.since),
                in_parentheses(&doing.join(", ")),
                span(ending.left)
            ),
            Some(hint.to_owned()),
        );
    }
    if let Some(condition) = term_condition(input) {
        return Some(condition);
    }
    if let Some(condition) = starting(own, input) {
        return Some(condition);
    }
    let service = name(&input.service);
    // Omit a "no session" error: rejoining implies it, and the servers' states show the cause.
    let error = own.last_error.as_deref().and_then(rejoin_error);
    let last_error = error.map(|last_error| format!(": {last_error}")).unwrap_or_default();
    match &input.link {
        Link::Over { why, since, tries } => {
            if let Some((problem, hint)) = own.barrier.as_ref().map(Advice::parts) {
                let since = span(*since);
                return condition(
                    ConditionKind::Rejoining,
                    format!(
                        "it has been trying to rejoin the cluster for {since} (attempt {tries}) because {why}: \
                         {problem}"
                    ),
                    Some(hint.to_owned()),
                );
            }
            return condition(
                ConditionKind::Rejoining,
                format!(
                    "it has been trying to rejoin the cluster for {} (attempt {tries}) because {why}{}{last_error}",
                    span(*since),
                    in_parentheses(&servers(&input.service))
                ),
                Some(coordination_hint(&input.service)),
            );
        }
        Link::Lost(since) => {
            return condition(
                ConditionKind::Disconnected,
                format!(
                    "it has been disconnected from {service} for {}{}",
                    span(*since),
                    in_parentheses(&servers(&input.service))
                ),
                Some(coordination_hint(&input.service)),
            );
        }
        Link::Never | Link::Connected => {}
    }
    if input.rollback.is_some() {
        return condition(
            ConditionKind::Barred,
            "it cannot become leader until the rollback is resolved".to_owned(),
            None,
        );
    }
    if let Some(error) = &input.unrecorded {
        return condition(
            ConditionKind::Barred,
            format!(
                "it cannot record the epoch ({error}), so it cannot become leader or run tasks in a new term"
            ),
            Some(
                "check that the data directory is writable by taskd and that its disk is responsive and \
                 has free space; the node retries every second"
                    .to_owned(),
            ),
        );
    }
    if let Some(obstacle) = &input.obstacle {
        return condition(
            ConditionKind::Barred,
            format!("it cannot participate in elections: {obstacle}"),
            None,
        );
    }
    if let Some(own) = crate::exclusion::own(input) {
        return condition(ConditionKind::Barred, format!("it {}", own.problem), Some(own.hint.clone()));
    }
    if !own.eligible {
        return condition(
            ConditionKind::NotACandidate,
            "it is not eligible for leadership".to_owned(),
            Some("set node.eligible = true in the node configuration file and restart the node".to_owned()),
        );
    }
    let last_error = own.last_error.as_ref().filter(|_| input.is_connected())?;
    let (message, hint) = match upgrade_error(last_error) {
        Some(message) => (message, Some("upgrade taskd".to_owned())),
        None => (last_error.as_str(), None),
    };
    condition(ConditionKind::NotACandidate, message.to_owned(), hint)
}

/// Describes why this node does not serve as the leader although it was elected.
fn term_condition(input: &StatusInput) -> Option<Condition> {
    let term = input.own.term.as_ref()?;
    let epoch = term.epoch;
    let (kind, message, hint) =
        match &term.state {
            TermState::Serving => return None,
            TermState::Recovering { left } => {
                let recovering = input.own.busy.iter().find(|(work, _)| *work == Work::Recover);
                let doing = recovering.map_or_else(
                    || "is about to recover the task database".to_owned(),
                    |(_, since)| format!("has been recovering the task database for {}", span(*since)),
                );
                (
                ConditionKind::Recovering,
                format!(
                    "it was elected (epoch {epoch}) and {doing}; it will resign if it makes no \
                     progress for {}",
                    span(*left)
                ),
                Some("wait for recovery to finish; if it fails repeatedly, check the logs of the node and \
                     of ZooKeeper".to_owned()),
            )
            }
            TermState::Suspended { since, left } => {
                let why = match &input.link {
                    Link::Connected => format!("{} is not committing writes", name(&input.service)),
                    _ => format!("the connection to {} was lost", name(&input.service)),
                };
                (
                    ConditionKind::Suspended,
                    format!(
                        "it is the leader (epoch {epoch}) but has been suspended for {}: {why}{}; it will \
                     resign in {} unless it recovers",
                        span(*since),
                        in_parentheses(&servers(&input.service)),
                        span(*left)
                    ),
                    Some(coordination_hint(&input.service)),
                )
            }
            TermState::Resigning { why, to, left, overdue } => {
                let ending = if *overdue {
                    "its leader components did not stop by the deadline".to_owned()
                } else {
                    format!("its leader components will stop within {}", span(*left))
                };
                let (kind, message) = match to {
                    Some(to) => (
                        ConditionKind::HandingOver,
                        format!("it is transferring leadership to {to} (epoch {epoch}); {ending}"),
                    ),
                    None => (
                        ConditionKind::Resigning,
                        format!("it is resigning as leader (epoch {epoch}) because {why}; {ending}"),
                    ),
                };
                let hint = if *overdue {
                    "restart the node; a component is hung"
                } else {
                    "wait for automatic failover"
                };
                (kind, message, Some(hint.to_owned()))
            }
        };
    Some(Condition { kind, words: message, remedy: hint })
}

fn starting(own: &Own, input: &StatusInput) -> Option<Condition> {
    let (work, since) = own.busy.first()?;
    let since = span(*since);
    let (message, hint) = match work {
        Work::StartKeeper => (
            format!("its embedded keeper has been starting for {since}"),
            "wait, or check the node's log".to_owned(),
        ),
        Work::BootRunner => (
            format!("its runner has been starting for {since}"),
            "wait, or check the node's log; the runner first terminates tasks left by the previous \
             taskd process"
                .to_owned(),
        ),
        Work::CleanVips => (
            format!("it has been removing leftover virtual IPs for {since}"),
            "wait, or check the node's log; the node joins after the addresses are removed".to_owned(),
        ),
        Work::Join if let Some(barrier) = &own.barrier => {
            let (problem, hint) = barrier.parts();
            (format!("it has been joining the cluster for {since}: {problem}"), hint.to_owned())
        }
        Work::Join => {
            let failed = match own.joins_failed {
                0 => String::new(),
                1 => "; 1 attempt failed".to_owned(),
                count => format!("; {count} attempts failed"),
            };
            let servers = servers(&input.service);
            // The servers' current states are more informative than the last error.
            let last = own.last_error.as_ref().filter(|_| servers.is_empty() && own.joins_failed > 0);
            let failed = last
                .map_or_else(|| failed.clone(), |last_error| format!("{failed} (last error: {last_error})"));
            let with = if servers.is_empty() { String::new() } else { format!(": {servers}") };
            (
                format!("it has been joining the cluster for {since}{with}{failed}"),
                coordination_hint(&input.service),
            )
        }
        Work::Recover
        | Work::EndDispatcher
        | Work::DrainRunner
        | Work::ReleaseVips
        | Work::LeaveQuorum
        | Work::StopKeeper => return None,
    };
    Some(Condition { kind: ConditionKind::Starting, words: message, remedy: Some(hint) })
}
