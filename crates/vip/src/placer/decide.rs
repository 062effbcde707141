//! Decides which assignments to write now, and which to delay.

use clock::Instant;
use proto::Epoch;
use proto::vip::ServiceName;

use super::{ClusterState, Effect, Known, Pending, Placer, RETURNING, SETTLE, TrackedService};
use crate::placement::priority::Ranking;
use crate::placement::{Input, Obstacle, Placement, obstacle, place};
use crate::store::{Assignment, GRACE_MAX, Term};

/// Collects the writes that the leader decides on in one pass, with the values that all of them contain.
struct Decisions<'e> {
    now: Instant,
    revision: u64,
    epoch: Epoch,
    effects: &'e mut Vec<Effect>,
}

/// Earliest time for writing which nodes should hold a service, after the leader's choice has changed.
enum When {
    Now,
    /// Write the change after [`SETTLE`], counted from this time, if it is still wanted then.
    Since(Instant),
    /// Write the change after [`SETTLE`], counted from the first time, but not before the second time.
    NotBefore(Instant, Instant),
}

impl Placer {
    pub(super) fn decide(&mut self, now: Instant, state: &ClusterState<'_>, effects: &mut Vec<Effect>) {
        let standings = self.standings(now, state);
        let input = state.input(&standings);
        let mut wanted = place(&input);
        let nothing = Known::default();
        let mut wakes = Vec::new();
        let began = self.began.unwrap_or(now);
        let mut decisions = Decisions { now, revision: state.revision, epoch: self.epoch, effects };
        for (name, memory) in &mut self.memories {
            if memory.pending.is_some() || memory.not_before.is_some() {
                continue;
            }
            let known = state.services.get(name).unwrap_or(&nothing);
            let Some(placement) = wanted.remove(name) else {
                if !state.services.contains_key(name) {
                    continue;
                }
                wakes.extend(memory.retire(name, known, &mut decisions));
                continue;
            };
            if let Some(until) = memory.kept_until(now, &input, name, known) {
                memory.wanted_since = None;
                wakes.push(until);
                continue;
            }
            let when = memory.when((began, now), &input, name, known, &placement);
            match when {
                None => memory.wanted_since = None,
                Some(When::Since(since)) if now < since + SETTLE => wakes.push(since + SETTLE),
                Some(When::NotBefore(since, at)) if now < (since + SETTLE).max(at) => {
                    wakes.push((since + SETTLE).max(at));
                }
                Some(_) => memory.assign(name, placement, &mut decisions),
            }
        }
        for wake in wakes {
            self.wake_at(wake);
        }
    }
}

impl TrackedService {
    fn assign(&mut self, name: &ServiceName, placement: Placement, decisions: &mut Decisions<'_>) {
        let Placement { order, why } = placement;
        let Decisions { now, revision, epoch, .. } = *decisions;
        self.pending = Some(Pending { since: now, version: None });
        self.wanted_since = None;
        decisions.effects.push(Effect::Assign(Assignment {
            service: name.clone(),
            order,
            revision,
            epoch,
            why,
        }));
    }

    /// Returns the time until which a promise keeps the assignment unchanged, unless an operator has requested a change.
    fn kept_until(
        &self,
        now: Instant,
        input: &Input<'_>,
        name: &ServiceName,
        known: &Known,
    ) -> Option<Instant> {
        let (node, until) = known.promised_to(now)?;
        let is_requested = self.open_order.is_some()
            || input.drained.contains_key(node)
            || input.config.services.get(name).is_none_or(|service| !service.enabled);
        (!is_requested && known.assignment.is_some()).then_some(until)
    }

    /// Returns when to write the leader's choice of nodes for a service, or `None` if the current assignment matches it.
    fn when(
        &mut self,
        (began, now): (Instant, Instant),
        input: &Input<'_>,
        name: &ServiceName,
        known: &Known,
        wanted: &Placement,
    ) -> Option<When> {
        if known.order().is_empty() && awaits_priorities(input, name) {
            return Some(When::Since(*self.wanted_since.get_or_insert(now)));
        }
        let Some(assigned) = &known.assignment else {
            // Not every node has evaluated the new service yet, and the first one to do so need not be the best.
            let looked =
                |report: &proto::vip::NodeReport| report.stopping || report.services.contains_key(name);
            let all = !input.nodes.is_empty() && input.nodes.values().all(looked);
            let since = *self.wanted_since.get_or_insert(now);
            return Some(if all { When::Now } else { When::Since(since) });
        };
        if known.term.is_none() {
            // The term was deleted externally. No node can take the service without it.
            return Some(When::Now);
        }
        let stands = &assigned.document;
        if stands.order == wanted.order && stands.why == wanted.why {
            return None;
        }
        let since = *self.wanted_since.get_or_insert(now);
        let first = wanted.order.first();
        if stands.order.first() == first {
            // Only the successors or the reason differ: do not write in the middle of a takeover.
            return Some(When::Since(self.unsure_since.map_or(since, |unsure| unsure.max(since))));
        }
        if self.open_order.as_ref().and_then(super::PendingCommand::target) == first {
            return Some(When::Now);
        }
        let holder = known.holder();
        let leave_alone = self.unsure_since.filter(|_| {
            first.is_some()
                && holder != first
                && stands
                    .order
                    .iter()
                    .any(|node| Some(node) != holder && obstacle(input, name, node).is_none())
        });
        Some(match leave_alone {
            None => When::Now,
            Some(since) if self.found_vacant => When::NotBefore(since, began + RETURNING),
            Some(since) => When::Since(since),
        })
    }

    /// Takes the next step to remove a service that is no longer configured; returns when to continue.
    fn retire(
        &mut self,
        name: &ServiceName,
        known: &Known,
        decisions: &mut Decisions<'_>,
    ) -> Option<Instant> {
        if known.assignment.is_some() && !known.order().is_empty() {
            let why = "removed from the configuration".to_owned();
            self.assign(name, Placement { order: Vec::new(), why }, decisions);
            return None;
        }
        let since = self.unheld_since?;
        let grace = known.term.as_ref().map_or(GRACE_MAX, Term::wait);
        if decisions.now < since + grace {
            return Some(since + grace);
        }
        self.pending = Some(Pending { since: decisions.now, version: None });
        decisions.effects.push(Effect::Remove { service: name.clone(), waited: !grace.is_zero() });
        None
    }
}

/// Returns whether a node has yet to report its priority for a service. Without this wait, a new or newly enabled service would go
/// to the node whose checks finish first.
fn awaits_priorities(input: &Input<'_>, name: &ServiceName) -> bool {
    let Some(service) = input.config.services.get(name).filter(|service| service.enabled) else {
        return false;
    };
    let ranking = Ranking { name, service, nodes: input.nodes };
    let is_pending =
        |node| !ranking.is_known(node) && matches!(obstacle(input, name, node), None | Some(Obstacle::Unfit));
    input.nodes.keys().any(is_pending)
}
