//! Builds the member rows from the quorum's view, and adds the data that only the leader's dispatcher has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use diagnosis::input::StatusInput;
use diagnosis::{MemberNote, MemberRole};
use dispatcher::RunnerSeen;
use ordered::OrderByKey as _;
use proto::operate::Operations;
use proto::status::{LeaderStatus, MemberStatus};
use quorum::{Member, View};

use super::Identity;

/// Age of an absent node's last heartbeat, in milliseconds, below which the node counts as running: three default intervals.
const RECENTLY_SEEN_MS: u64 = 3_000;

/// Returns a row of `taskd cluster status` for each member that this node knows.
pub(super) fn list(identity: &Identity, view: &View) -> Vec<MemberStatus> {
    let members = latest_memberships(&view.members);
    let mut of_that_name = BTreeMap::new();
    for &member in &members {
        *of_that_name.entry(&member.node).or_insert(0_usize) += 1;
    }
    let rows = (1..).zip(members).map(|(index, member)| {
        let me = member.node == identity.node;
        let leads = view
            .leader
            .as_ref()
            .is_some_and(|leader| leader.node == member.node && leader.incarnation == member.incarnation);
        let role = match (leads, view.candidates.contains(&member.node)) {
            (true, _) => MemberRole::Leader,
            (false, true) => MemberRole::Candidate,
            (false, false) => MemberRole::Member,
        };
        let twins = of_that_name.get(&member.node).is_some_and(|count| *count > 1);
        MemberStatus {
            index,
            sequence: member.sequence,
            node: member.node.clone(),
            address: member.address.clone(),
            role: role.to_string(),
            phase: if me { view.phase.to_string() } else { "unknown".to_owned() },
            priority: view.priorities.get(&member.node).copied().unwrap_or(0),
            slots: None,
            version: member.version.clone(),
            level: Some(member.level),
            note: twins.then(|| MemberNote::DuplicateId.as_str().to_owned()),
            condition: None,
            heard_ms: None,
            clock_off_ms: view.clock_off_ms.filter(|_| me),
            fault: None,
            access: None,
            encryption: None,
            audit_trouble: None,
            machine: None,
        }
    });
    rows.collect()
}

/// Returns the leader known to this node, with the remaining lease time if this node leads.
pub(crate) fn leader(view: &View) -> Option<LeaderStatus> {
    let leader = view.leader.as_ref()?;
    let lease_ms = match &view.role {
        quorum::Role::Elected(term) | quorum::Role::Suspended(term) if term.token.epoch == leader.epoch => {
            Some(proto::millis(term.lease.remaining()))
        }
        _ => None,
    };
    let listed = view.members.iter().find(|member| member.incarnation == leader.incarnation);
    Some(LeaderStatus {
        node: leader.node.clone(),
        address: leader.address.clone(),
        epoch: leader.epoch,
        sequence: listed.map(|member| member.sequence),
        serving: leader.serving,
        lease_ms,
    })
}

/// Returns one membership per daemon, in the order of joining. A daemon that has replaced its session has two until ZooKeeper
/// expires the old one, which must not count as a duplicate node ID.
fn latest_memberships(members: &[Member]) -> Vec<&Member> {
    let mut members: Vec<_> = members.iter().collect();
    members.order_by_key(|member| Reverse(member.sequence));
    let mut daemons = BTreeSet::new();
    members.retain(|&member| daemons.insert((member.incarnation, &member.address)));
    members.reverse();
    members
}

/// Adds the operators' settings, such as drained nodes. Used on the leader, which has them locally.
pub(super) fn merge_operator_settings(input: &mut StatusInput, operations: Operations) {
    (input.paused, input.schedules_ahead) = (operations.paused, operations.schedules_ahead);
    input.paused_kinds = operations.paused_kinds;
    input.stalled_work = operations.stalled_work;
    let drained = operations.nodes.into_iter().filter_map(|node| Some((node.node, node.drain?)));
    input.drained = drained.collect();
}

/// Adds the leader's data about a runner, such as its number of slots.
pub(super) fn merge_runner(input: &mut StatusInput, seen: RunnerSeen) {
    let absent = input.absent.iter().find(|absent| absent.node == seen.node && !absent.stopped);
    if let Some((absent, last_seen_ms)) = absent.zip(seen.last_seen.map(proto::millis))
        && last_seen_ms < RECENTLY_SEEN_MS
        && absent.since_ms.saturating_add(RECENTLY_SEEN_MS) < input.wall_ms
        && input.members.iter().all(|member| member.node != seen.node)
    {
        // The heartbeat was sent after the session had expired.
        input.sessionless.push(seen.node.clone());
    }
    for member in input.members.iter_mut().filter(|member| member.node == seen.node) {
        member.slots = Some(seen.slots);
        member.heard_ms = seen.last_seen.map(proto::millis);
        member.fault.clone_from(&seen.fault);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_with_two_sessions_is_listed_once_and_two_daemons_twice() {
        let member = |(sequence, incarnation, address): (u64, u128, &str)| Member {
            sequence,
            path: String::new(),
            node: "n1".parse().unwrap(),
            incarnation: proto::Incarnation::from_u128(incarnation),
            address: address.to_owned(),
            labels: BTreeMap::new(),
            version: String::new(),
            level: 1,
            credentials: None,
            tls: None,
        };
        let members = [(4, 1, "a"), (1, 1, "a"), (2, 2, "a"), (3, 1, "b")].map(member);
        let listed: Vec<_> = latest_memberships(&members).iter().map(|member| member.sequence).collect();
        assert_eq!(listed, [2, 3, 4]);
    }
}
