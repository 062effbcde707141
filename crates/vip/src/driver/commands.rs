//! Operator commands, and the leader's placer.

use std::collections::BTreeMap;

use clock::Instant;
use ordered::CollectMap as _;
use promises::{SERVICE_GRACE, SharedLedger};
use proto::vip::{Drained, ServiceName, VipOrder};
use proto::{FencingToken, NodeId};
use tokio::sync::oneshot;

use super::cluster::{Cluster, Seen};
use super::{Driver, Mode};
use crate::handle::OrderError;
use crate::impact::Fleet;
use crate::placer::{Assigned, ClusterState, Event, Known, Order, RunningPlacer};

/// Placer of the current term of leadership: decides which nodes should hold each service. Exists only while this node is the
/// leader.
#[derive(Debug)]
pub(super) struct ActivePlacer {
    token: FencingToken,
    pub(super) placer: RunningPlacer,
}

/// Returns the stored state of each service, as input for the leader's decisions. Returns `None` until everything was read, and
/// while the configuration cannot be used.
fn known(
    cluster: &Cluster,
    ledger: Option<&SharedLedger>,
    now: Instant,
) -> Option<BTreeMap<ServiceName, Known>> {
    if !cluster.is_complete() || cluster.config_error.is_some() {
        return None;
    }
    let known = |service: &ServiceName| {
        let seen = cluster.documents.get(service).cloned().unwrap_or_default();
        let assigned = seen.assignment.flatten().map(|found| Assigned {
            version: found.version,
            mark: found.mark,
            document: found.value,
        });
        Known {
            assignment: assigned,
            holder: seen.holder.flatten().map(|found| (found.value.node, found.mark)),
            term: seen.term.flatten().map(|found| found.value),
            promised_until: ledger
                .and_then(|ledger| ledger.lock().service_promise(service, now - SERVICE_GRACE)),
        }
    };
    Some(cluster.services.iter().flatten().map(|service| (service.clone(), known(service))).collect_map())
}

impl Driver {
    /// Starts the placer when this node becomes the leader, and stops it when the term of leadership is over.
    pub(super) fn take_term(&mut self) {
        let term = self.connected.as_ref().and_then(|connected| connected.control.term.clone());
        let token = term.as_ref().map(|term| term.token);
        if self.active_placer.as_ref().is_some_and(|active| Some(active.token) != token) {
            self.stop_placer();
        }
        if let (Some(term), Some(store), None, Mode::Serving) =
            (term, self.store(), &self.active_placer, self.mode)
        {
            let token = term.token;
            self.active_placer = Some(ActivePlacer {
                token,
                placer: RunningPlacer::new(term, store, self.options.pulse.clone()),
            });
        }
        self.dirty = true;
    }

    pub(super) fn stop_placer(&mut self) {
        if let Some(active) = self.active_placer.take() {
            active.placer.end();
        }
    }

    /// If this node is the leader, decides again which nodes should hold each service, provided that something changed or a
    /// deadline has passed.
    pub(super) fn place(&mut self) {
        let now = self.options.clock.now();
        let is_due = |active: &ActivePlacer| active.placer.wake().is_some_and(|at| at <= now);
        if self.dirty || self.active_placer.as_ref().is_some_and(is_due) {
            self.with_state(|placer, state| placer.look(now, state));
        }
    }

    /// Processes the result of a write by which this node, as the leader, assigned a service to nodes.
    pub(super) fn placed(&mut self, event: Event) {
        let now = self.options.clock.now();
        self.with_state(|placer, state| placer.on_written(now, state, event));
    }

    fn with_state(&mut self, call: impl FnOnce(&mut RunningPlacer, Option<&ClusterState<'_>>)) {
        let Some(active) = &mut self.active_placer else { return };
        let ledger = self.options.failsafe.as_ref().map(|access| &access.ledger);
        let (known, none) = (known(&self.cluster, ledger, self.options.clock.now()), BTreeMap::new());
        let state = known.as_ref().map(|services| ClusterState {
            wall_ms: self.options.clock.wall().0,
            revision: self.cluster.text.revision,
            config: &self.cluster.config,
            nodes: &self.cluster.reports,
            drained: self.cluster.drained.as_ref().unwrap_or(&none),
            services,
        });
        call(&mut active.placer, state.as_ref());
    }

    pub(super) fn request(&mut self, order: VipOrder, reply: oneshot::Sender<Result<String, OrderError>>) {
        let order = match order {
            VipOrder::Move { service, to } => Order::Move(service, to),
            VipOrder::Release { service } => Order::Release(service),
            VipOrder::Drain { node, why } => {
                let drained = Drained { since_ms: self.options.clock.wall().0, why };
                let Some(store) = self.store() else { return no_session(&self.options.node, reply) };
                let rest = aftermath(&self.cluster, &self.options.node, &node);
                return self.respond(reply, async move {
                    match store.drain(&node, drained).await {
                        Ok(true) => Ok(format!("{node} is drained: {rest}")),
                        Ok(false) => Ok(format!("{node} is already drained: {rest}")),
                        Err(error) => Err(OrderError::from(&error)),
                    }
                });
            }
            VipOrder::Undrain { node } => {
                let Some(store) = self.store() else { return no_session(&self.options.node, reply) };
                return self.respond(reply, async move {
                    match store.undrain(&node).await {
                        Ok(true) => Ok(format!("{node} is eligible for services again")),
                        Ok(false) => Ok(format!("{node} was not drained")),
                        Err(error) => Err(OrderError::from(&error)),
                    }
                });
            }
        };
        if self.active_placer.is_none() {
            // The caller may be gone.
            let _ = reply.send(Err(OrderError::NotLeader));
            return;
        }
        if let Some(problem) = &self.cluster.config_error {
            let (revision, node) = (self.cluster.text.revision, &self.options.node);
            let what = format!(
                "cannot move services: leader {node} cannot parse configuration revision {revision}: \
                 {problem}; upgrade taskd on {node}, or apply a compatible configuration: taskd \
                 config apply FILE"
            );
            // The caller may be gone.
            let _ = reply.send(Err(OrderError::Refused(what)));
            return;
        }
        let now = self.options.clock.now();
        self.with_state(|placer, state| placer.order(now, state, order, reply));
    }

    fn store(&self) -> Option<crate::store::Store> {
        self.connected.as_ref().map(|connected| connected.store.clone())
    }
}

/// Returns the message for an operator who has just drained `node`: the services that it still holds, as far as this node (`me`)
/// knows.
fn aftermath(cluster: &Cluster, me: &NodeId, node: &NodeId) -> String {
    let holds = |seen: &Seen| {
        let holder = seen.holder.as_ref().and_then(Option::as_ref);
        holder.is_some_and(|holder| holder.value.node == *node)
    };
    let held: Vec<_> = cluster
        .documents
        .iter()
        .filter(|(_, seen)| holds(seen))
        .map(|(service, _)| service.to_string())
        .collect();
    let no_drains = BTreeMap::new();
    let drained = cluster.drained.as_ref().unwrap_or(&no_drains);
    let stranded =
        Fleet { config: &cluster.config, reports: &cluster.reports, drained }.stranded_without(node);
    if !stranded.is_empty() {
        return format!("{}; to undo, run: taskd vip undrain {node}", stranded.join("; "));
    }
    let takes_part = node == me || cluster.reports.contains_key(node);
    match (held.is_empty(), takes_part) {
        (false, _) => format!(
            "still moving {} to other nodes; before rebooting the node, wait until taskd vip list no \
             longer shows it as a holder",
            text::and(&held)
        ),
        (true, true) => "it holds no services and will not acquire any".to_owned(),
        (true, false) => format!(
            "no node with this name is currently active; it will not acquire services if it joins. If \
             the name is wrong, run: taskd vip undrain {node}"
        ),
    }
}

fn no_session(node: &NodeId, reply: oneshot::Sender<Result<String, OrderError>>) {
    let what = format!(
        "nothing was changed: {node} has no session with the coordination service; check taskd \
         cluster status, or use --addr to connect to another node"
    );
    // The caller may be gone.
    let _ = reply.send(Err(OrderError::NotDone(what)));
}

#[cfg(test)]
mod tests {
    use proto::Incarnation;

    use super::*;
    use crate::placement::cases::report;
    use crate::store::{Found, Holder};

    #[test]
    fn whoever_drains_a_node_hears_what_it_still_holds_and_whether_there_is_such_a_node() {
        let node = |name: &str| name.parse::<NodeId>().unwrap();
        let mut cluster = Cluster::new();
        for name in ["n1", "n2"] {
            cluster.reports.insert(node(name), report(name));
        }
        for service in ["iscsi", "nfs"] {
            let value =
                Holder { node: node("n1"), incarnation: Incarnation::from_u128(1), take: uuid::Uuid::nil() };
            let found = Found { value, version: 0, mark: 1, owner: None };
            let seen = Seen { holder: Some(Some(found)), ..Seen::default() };
            cluster.documents.insert(service.parse().unwrap(), seen);
        }
        let said: Vec<_> =
            ["n1", "n2", "n9"].map(|name| aftermath(&cluster, &node("n2"), &node(name))).into();
        assert_eq!(
            said,
            [
                "still moving iscsi and nfs to other nodes; before rebooting the node, wait until taskd vip \
                 list no longer shows it as a holder",
                "it holds no services and will not acquire any",
                "no node with this name is currently active; it will not acquire services if it \
                 joins. If the name is wrong, run: taskd vip undrain n9",
            ]
        );
    }
}
