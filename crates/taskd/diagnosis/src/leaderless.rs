//! Explains why there is no leader: the next candidate, the time until it takes over, and a hint.

use std::time::Duration;

use proto::NodeId;
use proto::status::{ConditionKind, MemberStatus};
use text::and;

use crate::condition::own_condition;
use crate::finding::{Finding, of_member, on};
use crate::input::{Holder, InLine, Link, Rollback, StatusInput, TermState, Work};
use crate::members::UNREACHABLE;
use crate::message::about;
use crate::phrases::{failed_terms, name, span};
use crate::suggestion::Suggestion;

/// Additional time, besides session timeout and tick, that it can take to replace a lost leader.
pub(crate) const EXPIRY_SLACK: Duration = Duration::from_millis(500);

/// Explains why the cluster has no leader and what will happen automatically, with a hint.
pub(crate) fn leaderless(input: &StatusInput) -> Finding {
    if let Some(rollback) = input.rollback.as_ref().filter(|_| input.is_connected()) {
        return rolled_back(rollback);
    }
    if let Some(obstacle) = input.obstacle.as_ref().filter(|_| input.is_connected()) {
        let (problem, hint) = obstacle.parts();
        return Finding::new(format!("{problem}; operator action is required"), hint);
    }
    if let Some(term) = &input.own.term
        && !matches!(term.state, TermState::Serving)
    {
        return leader_finding(input, &input.node);
    }
    if !input.is_connected() {
        return cut_off(input);
    }
    match &input.leader {
        Some(leader) => crate::exclusion::cut_off(input).unwrap_or_else(|| held(input, leader)),
        None => no_holder(input),
    }
}

/// Reports a rollback of the cluster's state.
fn rolled_back(rollback: &Rollback) -> Finding {
    let Rollback { problem, command, resumes_in } = rollback;
    match *resumes_in {
        None => Finding::new(
            format!("{problem}; no tasks will start until an operator intervenes"),
            Suggestion::typed(*command, |accept| {
                format!(
                    "restore the latest data of the coordination service, or accept the data loss: {accept}"
                )
            }),
        ),
        Some(left) => Finding::new(
            format!(
                "{problem}; the data loss was accepted, and earlier attempts will have terminated \
                 within {}",
                span(left)
            ),
            "wait for the cluster to resume automatically",
        ),
    }
}

/// Reports why the elected leader is not serving, based on the condition that it has reported.
fn leader_finding(input: &StatusInput, leader: &NodeId) -> Finding {
    let own = (*leader == input.node).then(|| own_condition(input)).flatten();
    let reported = input.member(leader).and_then(|member| member.condition.clone());
    let Some(condition) = own.or(reported) else {
        return Finding::new(
            format!("former leader {leader} has lost its lease; {}", successor(input, leader)),
            "wait for automatic failover",
        );
    };
    let next = match condition.kind {
        ConditionKind::HandingOver => String::new(),
        ConditionKind::Recovering | ConditionKind::Suspended => {
            format!("; {}", after(input, leader, "is the next candidate"))
        }
        _ => format!("; {}", successor(input, leader)),
    };
    let Finding { message, hint } = of_member(leader, &condition);
    Finding { message: format!("{message}{next}"), hint }
}

/// Reports that this node is not connected to the cluster and therefore does not know the leader.
fn cut_off(input: &StatusInput) -> Finding {
    let service = name(&input.service);
    let what = match own_condition(input) {
        Some(condition) => condition.words,
        None => "it has not joined the cluster yet".to_owned(),
    };
    let hint = own_condition(input).and_then(|condition| condition.remedy);
    if input.own.barrier.is_some()
        && let Some(hint) = &hint
    {
        let message = format!("{}; operator action is required", about(input.node.as_str(), &what));
        return Finding::new(message, hint.clone());
    }
    let others: Vec<_> = input.members.iter().filter(|member| member.node != input.node).collect();
    let silent: Vec<_> = others.iter().filter(|member| member.phase == UNREACHABLE).collect();
    let names = |list: &[&&MemberStatus]| and(&list.iter().map(|m| m.node.to_string()).collect::<Vec<_>>());
    let unjoined = matches!(input.link, Link::Never) && others.is_empty();
    let boots = input
        .own
        .busy
        .iter()
        .any(|(work, _)| matches!(work, Work::StartKeeper | Work::BootRunner | Work::CleanVips));
    let next = if unjoined && boots {
        "; it will then join the cluster".to_owned()
    } else if !input.members_queried || unjoined {
        "; it will keep retrying; the other nodes may have a leader".to_owned()
    } else if others.is_empty() {
        format!("; it will become leader again when {service} is available")
    } else if silent.is_empty() {
        format!(
            "; {} {} reachable but not leading; a leader will be elected when {service} is available",
            names(&others.iter().collect::<Vec<_>>()),
            if others.len() == 1 { "is" } else { "are" }
        )
    } else {
        format!("; no response from {}; the rest of the cluster may have a leader", names(&silent))
    };
    let query_hint = others.first().filter(|_| !silent.is_empty()).map(|_| {
        let addresses: Vec<_> = silent.iter().map(|member| member.address.clone()).collect();
        Suggestion::typed(format!("taskd cluster status --addr {}", addresses.join(",")), |query_hint| {
            format!("query another node: {query_hint}")
        })
    });
    let query_hint = query_hint.or_else(|| {
        let alone = input.service.embedded || boots || !unjoined;
        (!alone).then(|| "query another node: taskd cluster status --addr HOST:PORT".into())
    });
    let hint = match (query_hint, hint) {
        (Some(Suggestion { message, command }), Some(hint)) => {
            Some(Suggestion { message: format!("{message}; on this node, {hint}"), command })
        }
        (query_hint, hint) => query_hint.or(hint.map(Suggestion::from)),
    };
    Finding { message: format!("{}{next}", about(input.node.as_str(), &what)), hint }
}

/// Reports a node that is recorded as the leader but does not serve.
fn held(input: &StatusInput, leader: &Holder) -> Finding {
    let Holder { node, epoch, .. } = leader;
    let member = input.member(node);
    if *node == input.node {
        return leader_finding(input, node);
    }
    if !input.members_queried {
        return Finding::new(
            format!(
                "{node} was elected (epoch {epoch}) {} ago and is not serving yet; it will resign if \
                 it makes no progress for {}",
                span(leader.known_for),
                span(input.timing.serve)
            ),
            "wait for the leader to start serving, or for automatic failover",
        );
    }
    // A node that is not in the member list was not queried.
    if member.is_none_or(|member| member.phase == UNREACHABLE) {
        return silent(input, leader);
    }
    let whole = input.timing.session + input.timing.tick + EXPIRY_SLACK;
    match member.and_then(|member| member.condition.as_ref()) {
        Some(condition) if condition.kind == ConditionKind::Starting => Finding::new(
            format!(
                "former leader {node} (epoch {epoch}) was restarted: {}; {} within {} of the old \
                 process exiting",
                condition.words,
                successor(input, node),
                span(whole)
            ),
            "wait for automatic failover",
        ),
        Some(_) => leader_finding(input, node),
        None if leader.known_for < input.timing.serve && !leader.serving => Finding::new(
            format!(
                "{node} was elected (epoch {epoch}) {} ago and is not serving yet; it will resign \
                 within {} unless it starts serving; {}",
                span(leader.known_for),
                span(input.timing.serve.saturating_sub(leader.known_for)),
                after(input, node, "is the next candidate")
            ),
            "wait for the leader to start serving, or for automatic failover",
        ),
        None => Finding::new(
            format!(
                "former leader {node} (epoch {epoch}) is reachable but no longer leading; {} within {}",
                successor(input, node),
                span(whole)
            ),
            "wait for automatic failover",
        ),
    }
}

/// Reports an unresponsive leader. Another node takes over when the leader's ZooKeeper session expires.
fn silent(input: &StatusInput, leader: &Holder) -> Finding {
    let Holder { node, address, epoch, .. } = leader;
    if let Some(why) = input.rejections.get(address) {
        return Finding::new(
            format!(
                "{} cannot query {node} (epoch {epoch}): {why}; {node} will transfer leadership only \
                 if another node can reach more members",
                input.node
            ),
            format!("run `taskd doctor` on {node} and {} to find the cause", input.node),
        );
    }
    let whole = input.timing.session + input.timing.tick + EXPIRY_SLACK;
    let silent_for = leader.silent_for.unwrap_or_default();
    let silence = match leader.silent_for {
        Some(since) => format!("{node} (epoch {epoch}) has not responded for {}", span(since)),
        None => format!("{node} (epoch {epoch}) is not responding"),
    };
    if leader.misses_members {
        return Finding::new(
            format!(
                "{silence}; it is running but reports unreachable members, and will transfer \
                 leadership if another node can reach more of them"
            ),
            format!(
                "check firewalls, routes and MTU between {} and {address}, in both directions",
                input.node
            ),
        );
    }
    let left = whole.saturating_sub(silent_for);
    if left.is_zero() {
        return Finding::new(
            format!(
                "{silence}, but its session is active: it is either hung, or partitioned from {} \
                 but not from {}; it will transfer leadership only if another node can reach more \
                 members",
                input.node,
                name(&input.service)
            ),
            format!(
                "check the network between {} and {address}; if {node} is hung, kill its process, and \
                 another node will take over within {}",
                input.node,
                span(whole)
            ),
        );
    }
    if !input.line.iter().any(|place| place.node != *node) {
        return Finding::new(
            format!(
                "{silence}; automatic failover is not possible because no other node is ready to \
                 become leader"
            ),
            Suggestion::start(node, input.unit.as_deref(), |start| {
                format!("{start}, or check the logs of the other nodes; the address of {node} is {address}")
            }),
        );
    }
    Finding::new(
        format!("{silence}; within {}, {}", span(left), successor(input, node)),
        format!("wait for failover, then investigate {node} at {address}"),
    )
}

/// Describes the successor of `leader`, for example "n2 will take over".
fn successor(input: &StatusInput, leader: &NodeId) -> String {
    after(input, leader, "will take over")
}

fn after(input: &StatusInput, leader: &NodeId, does: &str) -> String {
    let next = input.line.iter().find(|place| place.node != *leader && place.held_down.is_none());
    match next {
        Some(place) => match reason_not_to_claim(input, &place.node) {
            Some(but) => format!("{} {does}, but {but}", place.node),
            None => format!("{} {does}", place.node),
        },
        None => "no other node is ready to become leader".to_owned(),
    }
}

/// Returns the reason why a candidate does not claim leadership: its reported condition, or that it is not responding.
fn reason_not_to_claim(input: &StatusInput, node: &NodeId) -> Option<String> {
    if *node == input.node {
        return own_condition(input).map(|condition| condition.words);
    }
    let member = input.member(node)?;
    if member.phase == UNREACHABLE {
        return Some("it is not responding".to_owned());
    }
    member.condition.as_ref().map(|condition| condition.words.clone())
}

/// Reports that no node is recorded as the leader.
fn no_holder(input: &StatusInput) -> Finding {
    let Some(first) = input.line.first() else { return no_candidate(input) };
    let node = &first.node;
    let takes_over = |place: &InLine| {
        let but =
            reason_not_to_claim(input, &place.node).map(|but| format!(", but {but}")).unwrap_or_default();
        match place.claims_in {
            Some(wait) if !wait.is_zero() => {
                format!("; {} will take over in {}{but}", place.node, span(wait))
            }
            _ => format!("; {} may also claim leadership now{but}", place.node),
        }
    };
    let next = input.line.get(1).map(takes_over).unwrap_or_default();
    if let Some(held) = first.held_down {
        let why = first.failed.as_ref().map(|(count, reason)| failed_terms(*count, reason));
        let why = why.unwrap_or_else(|| "its last term failed".to_owned());
        return Finding::new(
            format!(
                "{node} is the first candidate, but {why}; it may claim leadership in {}{next}",
                span(held)
            ),
            format!("check the log of {node} for the cause of the failure; the node retries automatically"),
        );
    }
    if let Some(but) = reason_not_to_claim(input, node) {
        let silent = input.member(node).is_some_and(|member| member.phase == UNREACHABLE);
        let reported = input.member(node).and_then(|member| member.condition.clone());
        let hint = match (silent, reported.and_then(|condition| condition.remedy)) {
            (false, Some(hint)) => on(node, &hint),
            _ => format!("if the problem persists, check the process, machine and network of {node}"),
        };
        return Finding::new(format!("{node} is the first candidate, but {but}{next}"), hint);
    }
    Finding::new(
        format!("{node} is the first candidate and is about to claim leadership{next}"),
        "wait for automatic failover",
    )
}

/// Reports that no node is a candidate for the leadership, with the reason of each member.
fn no_candidate(input: &StatusInput) -> Finding {
    if input.members.is_empty() {
        return Finding::new(
            "the cluster has no members yet",
            "wait, or start more nodes: taskd serve --config FILE",
        );
    }
    let reasons: Vec<_> = input
        .members
        .iter()
        .map(|member| {
            let why = reason_not_to_claim(input, &member.node);
            let why = why.unwrap_or_else(|| "it is about to become a candidate".to_owned());
            about(member.node.as_str(), &why)
        })
        .collect();
    let helps = input.members.iter().filter_map(|member| {
        let node = &member.node;
        let own = (*node == input.node).then(|| own_condition(input)).flatten();
        let condition = own.or_else(|| member.condition.clone());
        match condition.map(|condition| (condition.kind, condition.remedy)) {
            _ if member.phase == UNREACHABLE => {
                Some(format!("check the process, machine and network of {node}").into())
            }
            None | Some((ConditionKind::Starting | ConditionKind::Rejoining, _)) => None,
            Some((ConditionKind::Stopping, _)) => {
                Some(Suggestion::start(node, input.unit.as_deref(), str::to_owned))
            }
            Some((_, hint)) => hint.map(|hint| on(node, &hint).into()),
        }
    });
    let (helps, commands): (Vec<String>, Vec<_>) =
        helps.map(|Suggestion { message, command }| (message, command)).unzip();
    let comes_up = helps.len() < input.members.len();
    let message = match (comes_up, helps.is_empty()) {
        (true, true) => "wait for automatic failover".to_owned(),
        (true, false) => format!("wait, or {}", helps.join(", or ")),
        (false, _) => helps.join(", or "),
    };
    let hint = Suggestion { message, command: commands.into_iter().flatten().next() };
    Finding::new(format!("no node is ready to become leader: {}", reasons.join("; ")), hint)
}
