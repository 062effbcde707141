//! Operator commands: acceptance, progress and responses.

use clock::Instant;
use proto::NodeId;
use proto::vip::ServiceName;

use super::{
    COMMANDS_MAX, ClusterState, Effect, Goal, Known, ORDER_MAX, Order, OrderId, PendingCommand, Placer,
    SETTLE,
};
use crate::handle::OrderError;
use crate::placement::{Obstacle, Standing, obstacle, place};

impl PendingCommand {
    /// Returns the node to which the command moves the service, or `None` for a release.
    pub(super) fn target(&self) -> Option<&NodeId> {
        match &self.goal {
            Goal::Holds(node) => Some(node),
            Goal::Gone(_) => None,
        }
    }
}

impl Placer {
    /// Queues an operator command until the cluster's state has been read.
    pub(super) fn ordered(&mut self, now: Instant, id: OrderId, order: Order, effects: &mut Vec<Effect>) {
        if self.early.len() >= COMMANDS_MAX {
            let busy = OrderError::NotDone("too many pending commands".to_owned());
            effects.push(Effect::Respond(id, Err(busy)));
            return;
        }
        self.early.push((id, order, now + ORDER_MAX));
    }

    /// Fails the operator commands that have waited too long for the cluster's state to be read.
    pub(super) fn expire_early(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (late, early): (Vec<_>, Vec<_>) = self.early.drain(..).partition(|(_, _, until)| now >= *until);
        for (id, ..) in late {
            let what = "the leader has not loaded the virtual IP state yet";
            effects.push(Effect::Respond(id, Err(OrderError::NotDone(what.to_owned()))));
        }
        for until in early.iter().map(|(_, _, until)| *until) {
            self.wake_at(until);
        }
        self.early = early;
    }

    /// Fails the operator commands that have reached their deadline while the cluster's state is unknown.
    pub(super) fn expire_pending_commands(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let mut wake = None;
        for (name, memory) in &mut self.memories {
            if let Some(late) = memory.open_order.take_if(|open_order| now >= open_order.until) {
                let what = format!("the outcome of the command is unknown: see taskd vip why {name}");
                effects.push(Effect::Respond(late.id, Err(OrderError::Unknown(what))));
            }
            wake =
                wake.into_iter().chain(memory.open_order.as_ref().map(|open_order| open_order.until)).min();
        }
        if let Some(at) = wake {
            self.wake_at(at);
        }
    }

    /// Starts the queued operator commands, and responds to those that have reached their goal or their deadline.
    pub(super) fn start_commands(
        &mut self,
        now: Instant,
        state: &ClusterState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        for (id, order, _) in std::mem::take(&mut self.early) {
            let accepted = match order {
                Order::Move(service, to) => {
                    self.order_move(state, now, &service, to).map(|goal| (service, goal))
                }
                Order::Release(service) => {
                    self.order_release(state, now, &service).map(|goal| (service, Ok(goal)))
                }
            };
            match accepted {
                Err(error) => effects.push(Effect::Respond(id, Err(OrderError::Refused(error)))),
                Ok((_, Err(done))) => effects.push(Effect::Respond(id, Ok(done))),
                Ok((service, Ok(goal))) => {
                    let until = now + ORDER_MAX;
                    let memory = self.memories.entry(service).or_default();
                    if let Some(older) = memory.open_order.replace(PendingCommand { id, until, goal }) {
                        let what = "superseded by a later command for the same service".to_owned();
                        effects.push(Effect::Respond(older.id, Err(OrderError::Refused(what))));
                    }
                    self.wake_at(until);
                }
            }
        }
        let ordered_services = self.memories.iter().filter(|(_, memory)| memory.open_order.is_some());
        let names: Vec<ServiceName> = ordered_services.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.review(now, state, &name, effects);
        }
    }

    fn configured<'a>(
        &self,
        state: &ClusterState<'a>,
        service: &ServiceName,
    ) -> Result<Option<&'a NodeId>, String> {
        match state.config.services.get(service) {
            None => Err(format!("service {service} not found: see taskd vip list")),
            Some(known) if !known.enabled => Err(format!(
                "service {service} is disabled: set enabled = true in the configuration and apply it"
            )),
            Some(_) => Ok(state.services.get(service).and_then(Known::holder)),
        }
    }

    /// Starts to move a service for an operator, and returns the command's goal. The inner error reports that the service is
    /// already there, and the outer one is the reason for rejecting the command. Naming a node cancels an earlier release of the
    /// service from that node.
    fn order_move(
        &mut self,
        state: &ClusterState<'_>,
        now: Instant,
        service: &ServiceName,
        to: Option<NodeId>,
    ) -> Result<Result<Goal, String>, String> {
        let holder = self.configured(state, service)?;
        let mut standings = self.standings(now, state);
        if let Some(target) = &to {
            let input = state.input(&standings);
            let kept_off = obstacle(&input, service, target) == Some(Obstacle::KeptOff);
            if let Some(memory) = self.memories.get_mut(service) {
                memory.put_last.remove(target);
                if kept_off {
                    memory.kept_off.remove(target);
                }
                standings = self.standings(now, state);
            }
        }
        let target = match to {
            Some(target) if holder == Some(&target) => {
                return Ok(Err(format!("{target} already holds {service}")));
            }
            Some(target) => target,
            None => {
                // Places the service as if its current node could not have it.
                let input = state.input(&standings);
                let incumbent = standings.get(service).and_then(Standing::incumbent);
                let leaving = incumbent.filter(|node| obstacle(&input, service, node).is_none()).cloned();
                let standing = standings.entry(service.clone()).or_default();
                standing.move_to = None;
                standing.kept_off.extend(leaving.clone());
                let input = state.input(&standings);
                let placement = place(&input).remove(service).unwrap_or_default();
                let fit = placement.order.into_iter().find(|node| obstacle(&input, service, node).is_none());
                let no_eligible_node = || {
                    let others = state.nodes.keys().filter(|node| leaving.as_ref() != Some(*node));
                    let why = others.filter_map(|node| {
                        let obstacle = obstacle(&input, service, node)?;
                        Some(format!("{node} {}", details(state, service, node, obstacle)))
                    });
                    let why: Vec<_> = why.collect();
                    let why = if why.is_empty() {
                        "no other nodes are available".to_owned()
                    } else {
                        why.join(", ")
                    };
                    let but = leaving.as_ref().map(|node| format!(" other than {node}")).unwrap_or_default();
                    format!("no node{but} is eligible for {service}: {why}")
                };
                fit.ok_or_else(no_eligible_node)?
            }
        };
        let input = state.input(&standings);
        match obstacle(&input, service, &target) {
            Some(obstacle) => {
                let why = details(state, service, &target, obstacle);
                Err(format!("cannot move {service} to {target}: the node {why}"))
            }
            None => Ok(Ok(Goal::Holds(target))),
        }
    }

    fn order_release(
        &mut self,
        state: &ClusterState<'_>,
        now: Instant,
        service: &ServiceName,
    ) -> Result<Goal, String> {
        let Some(holder) = self.configured(state, service)?.cloned() else {
            return Err(format!("service {service} has no holder"));
        };
        let hold_down =
            state.config.services.get(service).map_or(SETTLE, |service| service.hold_down.max(SETTLE));
        let standings = self.standings(now, state);
        let input = state.input(&standings);
        let mut others = state.nodes.keys().filter(|node| **node != holder);
        let another_can = others.any(|node| obstacle(&input, service, node).is_none());
        let memory = self.memories.entry(service.clone()).or_default();
        // If no other node can take the service, the operator has requested that it have no holder. If one can, the old holder
        // may get it back when all others fail later.
        let until = if another_can { &mut memory.put_last } else { &mut memory.kept_off };
        until.insert(holder.clone(), now + hold_down);
        self.wake_at(now + hold_down);
        Ok(Goal::Gone(holder))
    }

    /// Responds to the operator command for this service if it has reached its goal or its deadline.
    fn review(
        &mut self,
        now: Instant,
        state: &ClusterState<'_>,
        name: &ServiceName,
        effects: &mut Vec<Effect>,
    ) {
        let standings = self.standings(now, state);
        let Some(memory) = self.memories.get_mut(name) else { return };
        let Some(open_order) = &memory.open_order else { return };
        let holder = state.services.get(name).and_then(Known::holder);
        let input = state.input(&standings);
        let late = now >= open_order.until;
        let result = match &open_order.goal {
            _ if !state.config.services.get(name).is_some_and(|service| service.enabled) => {
                Some(Err(OrderError::Refused(format!("service {name} was removed or disabled"))))
            }
            Goal::Holds(target) if holder == Some(target) => Some(Ok(format!("{target} now holds {name}"))),
            Goal::Holds(target) => match obstacle(&input, name, target) {
                Some(obstacle) => {
                    let why = details(state, name, target, obstacle);
                    let what = format!("cannot move {name} to {target}: the node {why}");
                    Some(Err(OrderError::Refused(what)))
                }
                None if late => {
                    let seconds = ORDER_MAX.as_secs();
                    let what = match holder {
                        Some(holder) => {
                            format!("{name} is assigned to {target}, but {holder} holds it after {seconds} s")
                        }
                        None => format!(
                            "{name} is assigned to {target}, which did not acquire it within {seconds} s"
                        ),
                    };
                    Some(Err(OrderError::Unknown(format!("{what}: see taskd vip why {name}"))))
                }
                None => None,
            },
            Goal::Gone(node) if holder != Some(node) => Some(Ok(match holder {
                Some(holder) => format!("{node} released {name}; {holder} now holds it"),
                None if state.nodes.keys().all(|other| obstacle(&input, name, other).is_some()) => format!(
                    "{node} released {name}; its addresses are on no node, because no other node is eligible; to \
                     restore them, run: taskd vip move {name} --to {node}"
                ),
                None => format!("{node} released {name}"),
            })),
            Goal::Gone(node) if late => {
                let what = format!("{node} did not release {name} within {} s", ORDER_MAX.as_secs());
                Some(Err(OrderError::Unknown(format!("{what}: see taskd vip why {name}"))))
            }
            Goal::Gone(_) => None,
        };
        if let Some(result) = result
            && let Some(open_order) = memory.open_order.take()
        {
            effects.push(Effect::Respond(open_order.id, result));
        }
    }
}

/// Explains to operators why a node cannot have a service: the reason from the node's own report, or a hint.
fn details(state: &ClusterState<'_>, service: &ServiceName, node: &NodeId, obstacle: Obstacle) -> String {
    let clause = obstacle.clause_for(state.config.services.get(service), node);
    let reported = state.nodes.get(node).map(|report| report.services.get(service));
    match (obstacle, reported) {
        (Obstacle::Unfit, Some(Some(local))) => match &local.unfit {
            Some(why) => format!("{clause}: {why}"),
            None => clause.to_owned(),
        },
        (Obstacle::Unfit, Some(None)) => "has not evaluated the service yet: try again".to_owned(),
        (Obstacle::Drained, _) => format!("{clause}: taskd vip undrain {node}"),
        _ => clause.to_owned(),
    }
}
