//! The placer's state for each service: the start of each condition, and the expiry of each hold-down.

use std::time::Duration;

use clock::Instant;
use proto::vip::{LocalPhase, ServiceName};

use super::{ClusterState, Known, MOVE_MAX, Pending, Placer, RETRY, SETTLE, TrackedService, WRITE_MAX};
use crate::placement::priority::Ranking;
use crate::placement::{self, Input, Obstacle, Standing};
use crate::store::Removal;

impl Placer {
    /// Updates the leader's in-memory state for each service.
    pub(super) fn watch(&mut self, now: Instant, state: &ClusterState<'_>) {
        let known = |name: &ServiceName| {
            state.config.services.contains_key(name) || state.services.contains_key(name)
        };
        // A pending command gets a response even if its service disappears.
        self.memories.retain(|name, memory| known(name) || memory.open_order.is_some());
        for name in state.config.services.keys().chain(state.services.keys()) {
            self.memories.entry(name.clone()).or_default();
        }
        if self.began.is_none() {
            self.began = Some(now);
            self.inherit(now, state);
        }
        let standings = Default::default();
        let input = state.input(&standings);
        let nothing = Known::default();
        let mut wakes = Vec::new();
        for (name, memory) in &mut self.memories {
            let known = state.services.get(name).unwrap_or(&nothing);
            memory.note_holder(now, state, name, known);
            let ailing = known.holder().is_none_or(|holder| releases_automatically(&input, name, holder));
            // The successors' time to take the service begins when the promise expires.
            let since = memory.unsure_since.unwrap_or(now).max(known.promised_until.unwrap_or_default());
            memory.unsure_since = ailing.then_some(since);
            memory.unheld_since = known.holder().is_none().then(|| memory.unheld_since.unwrap_or(now));
            memory.found_vacant &= known.holder().is_none();
            memory.note_move(now, known);
            memory.note_checks(now, &input, name);
            wakes.extend(memory.outdated_until);
            wakes.extend(memory.note_failback(now, &input, name));
            memory.passed_over.retain(|_, until| *until > now);
            memory.put_last.retain(|_, until| *until > now);
            memory.kept_off.retain(|_, until| *until > now);
            wakes.extend(memory.passed_over.values().copied());
            wakes.extend(memory.put_last.values().chain(memory.kept_off.values()).copied());
            wakes.extend(memory.moving_since.map(|(_, since)| since + MOVE_MAX).filter(|at| *at > now));
            memory.note_write(now, known);
            wakes.extend(memory.pending.as_ref().map(|pending| pending.since + WRITE_MAX));
            wakes.extend(memory.not_before);
            wakes.extend(memory.open_order.as_ref().map(|open_order| open_order.until));
        }
        for wake in wakes {
            self.wake_at(wake);
        }
    }

    /// Reconstructs which nodes recently lost or released a service, which only the previous leader had recorded. These are the
    /// nodes whose reports show that they became idle a short time ago. If the nodes' clocks differ, such a node is passed over
    /// for a shorter or longer time, but never longer than configured.
    fn inherit(&mut self, now: Instant, state: &ClusterState<'_>) {
        for (name, service) in &state.config.services {
            let Some(known) = state.services.get(name) else { continue };
            let Some(memory) = self.memories.get_mut(name) else { continue };
            memory.found_vacant = known.holder().is_none();
            for (node, report) in state.nodes {
                let idle = report.services.get(name).filter(|local| local.phase == LocalPhase::Idle);
                let Some(idle) = idle.filter(|_| known.holder() != Some(node)) else { continue };
                let age = Duration::from_millis(state.wall_ms.saturating_sub(idle.since_ms));
                // A node that was assigned the service and has not taken it yet did not lose it.
                if known.order().first() != Some(node) && age < service.hold_down {
                    memory.passed_over.insert(node.clone(), now + (service.hold_down - age));
                }
            }
        }
    }

    /// Processes the result of writing a service's assignment.
    pub(super) fn wrote(&mut self, now: Instant, service: &ServiceName, version: Option<i32>) {
        let Some(memory) = self.memories.get_mut(service) else { return };
        match version {
            Some(version) => memory.pending = Some(Pending { since: now, version: Some(version) }),
            None => {
                memory.pending = None;
                memory.not_before = Some(now + RETRY);
            }
        }
    }

    /// Processes the result of removing a service that is no longer configured.
    pub(super) fn removed(&mut self, now: Instant, service: &ServiceName, removal: Option<Removal>) {
        let Some(memory) = self.memories.get_mut(service) else { return };
        memory.pending = None;
        // Waits even after a success, until the followers show it.
        let _ = removal;
        memory.not_before = Some(now + RETRY);
    }

    /// Returns the current holder and restrictions of each service, as input for choosing nodes.
    pub(super) fn standings(
        &self,
        now: Instant,
        state: &ClusterState<'_>,
    ) -> std::collections::BTreeMap<ServiceName, Standing> {
        let nothing = Known::default();
        let standing = |(name, memory): (&ServiceName, &TrackedService)| {
            let known = state.services.get(name).unwrap_or(&nothing);
            let standing = Standing {
                holder: known.holder().cloned(),
                order: known.order().to_vec(),
                moving: memory.moving_since.is_some_and(|(_, since)| now < since + MOVE_MAX),
                passed_over: super::nodes_of(&memory.passed_over),
                put_last: super::nodes_of(&memory.put_last),
                kept_off: super::nodes_of(&memory.kept_off),
                move_to: memory.open_order.as_ref().and_then(super::PendingCommand::target).cloned(),
                delayed: memory.delayed.clone(),
            };
            (name.clone(), standing)
        };
        self.memories.iter().map(standing).collect()
    }
}

impl TrackedService {
    /// Notes a change of the service's holder. A node that lost or released the service is passed over for a while.
    fn note_holder(&mut self, now: Instant, state: &ClusterState<'_>, name: &ServiceName, known: &Known) {
        if self.holder.as_ref() == known.holder() {
            return;
        }
        let hold_down =
            state.config.services.get(name).map_or_else(Default::default, |service| service.hold_down);
        if let Some(before) = self.holder.take() {
            self.passed_over.insert(before, now + hold_down);
        }
        self.holder = known.holder().cloned();
        self.better_since.clear();
        if let Some(holder) = &self.holder {
            self.passed_over.remove(holder);
            self.put_last.remove(holder);
        }
    }

    /// Notes a change of the weighted checks. The leader sees it before the nodes report on it, and their earlier reports would
    /// make a new check appear to pass.
    fn note_checks(&mut self, now: Instant, input: &Input<'_>, name: &ServiceName) {
        self.outdated_until.take_if(|until| *until <= now);
        let Some(service) = input.config.services.get(name) else { return };
        let weighted = || service.checks.iter().filter(|check| check.weight != 0);
        if self.weighted.as_ref().is_some_and(|before| before.iter().eq(weighted())) {
            return;
        }
        if self.weighted.replace(weighted().cloned().collect()).is_some() {
            self.outdated_until = Some(now + SETTLE);
        }
    }

    /// Determines the nodes to which the service must not fail back yet, and returns when the first of their delays expires.
    fn note_failback(&mut self, now: Instant, input: &Input<'_>, name: &ServiceName) -> Option<Instant> {
        let before = std::mem::take(&mut self.better_since);
        self.delayed.clear();
        let service = input.config.services.get(name).filter(|service| service.failback)?;
        let (holder, ranking) = (self.holder.as_ref()?, Ranking { name, service, nodes: input.nodes });
        let mut ends = Vec::new();
        for node in input.nodes.keys().filter(|node| ranking.rank(node) < ranking.rank(holder)) {
            // A priority is provisional while a check has no result, for example after the check was changed.
            if self.outdated_until.is_some() || !ranking.is_known(holder) || !ranking.is_known(node) {
                self.delayed.insert(node.clone());
            } else if placement::obstacle(input, name, node).is_none() {
                let since = before.get(node).copied().unwrap_or(now);
                self.better_since.insert(node.clone(), since);
                if now < since + service.failback_delay {
                    self.delayed.insert(node.clone());
                    ends.push(since + service.failback_delay);
                }
            }
        }
        ends.into_iter().min()
    }

    /// Records the time since which an assignment requires the holder to release the service to another node.
    fn note_move(&mut self, now: Instant, known: &Known) {
        let under_way = known.assignment.as_ref().filter(|assigned| {
            let first = assigned.document.order.first();
            first.is_some() && known.holder().is_some() && known.holder() != first && !known.taken_since()
        });
        self.moving_since = under_way.map(|assigned| match self.moving_since {
            Some((version, since)) if version == assigned.version => (version, since),
            _ => (assigned.version, now),
        });
    }

    fn note_write(&mut self, now: Instant, known: &Known) {
        let seen = |pending: &Pending| {
            let version = known.assignment.as_ref().map(|assigned| assigned.version);
            pending
                .version
                .is_some_and(|wanted| version.is_some_and(|version| version.wrapping_sub(wanted) >= 0))
        };
        if self.pending.as_ref().is_some_and(|pending| seen(pending) || now >= pending.since + WRITE_MAX) {
            self.pending = None;
        }
        if self.not_before.is_some_and(|at| now >= at) {
            self.not_before = None;
        }
    }
}

/// Returns whether the holder will release the service without a new assignment, so that its successors take it.
fn releases_automatically(input: &Input<'_>, name: &ServiceName, holder: &proto::NodeId) -> bool {
    let obstacle = placement::obstacle(input, name, holder);
    matches!(obstacle, Some(Obstacle::Absent | Obstacle::Unreadable | Obstacle::Stopping | Obstacle::Unfit))
}
