//! Takes a node out of service and returns it.
//!
//! Maintenance consists of three records: the drain of the node's virtual IPs, the drain of its tasks, and a mark in the election
//! priorities. Everything else follows from them without the caller: the node hands over its leadership, and leaves the failsafe
//! roster when it is idle. The mark is written last and removed first, so a node in maintenance always has both drains. Removing
//! either drain ends the maintenance.

mod ensemble;
mod routing;

use std::collections::BTreeMap;
use std::time::Duration;

use failsafe::Listing;
use ordered::CollectMap as _;
use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind, Via, call};
use proto::level::Feature;
use proto::maintenance::{MaintenanceRequest, MaintenanceStatus};
use proto::operate::{DEADLINE_MS_MAX, NodeState, NodeView, OperateOrder, REASON_BYTES_MAX};
use proto::status::{ClusterStatus, CoordinationKind};
use proto::vip::{Drained, LocalPhase, LocalService, ServiceName, VipOrder};
use quorum::Member;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

use super::ApiServer;
use super::impact::VipState;
use super::leadership::priority_failed;
use super::members::no_response;
use super::stores::store_failed;

/// The time within which another node must have added the addresses of a moved service. It covers the wait after an outage.
const TAKEOVER_WITHIN: Duration = Duration::from_secs(6);

/// The interval at which the reports are read during that time.
const TAKEOVER_POLL: Duration = Duration::from_millis(100);

/// The state of the cluster that concerns the maintenance of one node.
struct Facts<'a> {
    node: &'a NodeId,
    /// The leader's view of the node. Not set if the node is neither a member nor drained.
    runner: Option<NodeView>,
    member: Option<Member>,
    vips: VipState,
    listing: Listing,
}

impl Facts<'_> {
    fn services(&self) -> impl Iterator<Item = (&ServiceName, &LocalService)> {
        self.vips.reports.get(self.node).into_iter().flat_map(|report| &report.services)
    }

    /// Returns the services whose hooks may be part of a move: all on this node, and the held ones on other nodes.
    fn hooks(&self) -> impl Iterator<Item = (&NodeId, &ServiceName, &LocalService)> {
        let all =
            self.vips.reports.iter().flat_map(|(node, report)| {
                report.services.iter().map(move |(name, local)| (node, name, local))
            });
        all.filter(|(node, _, local)| *node == self.node || local.phase == LocalPhase::Held)
    }

    /// Describes the drains of a node that is not in maintenance.
    fn remaining_drains(&self) -> impl Iterator<Item = String> {
        let node = self.node;
        let tasks = self.runner.as_ref().and_then(|runner| runner.drain.as_ref());
        let tasks =
            tasks.map(|_| format!("{node} receives no tasks until you run taskd node undrain {node}"));
        let vips = self.vips.drained.get(node);
        let vips =
            vips.map(|_| format!("{node} holds no virtual IPs until you run taskd vip undrain {node}"));
        tasks.into_iter().chain(vips)
    }

    /// Describes the tasks, runs, services and hooks that switching the node off would harm.
    fn unfinished_work(&self) -> Vec<String> {
        let (node, mut work) = (self.node, Vec::new());
        if let Some(NodeView { attempts, runs, .. }) = &self.runner {
            let tasks = text::counted(*attempts, "task");
            work.extend((*attempts > 0).then(|| match self.member {
                Some(_) => format!("{tasks} to finish (taskd task list --node {node} --state running)"),
                None => format!(
                    "{tasks} to be rescheduled (if {node} is powered off, run taskd node release {node})"
                ),
            }));
            work.extend(runs.iter().map(|run| format!("run {run} to complete its steps on {node}")));
        }
        let held = self.services().filter(|(_, local)| local.phase != LocalPhase::Idle);
        work.extend(held.map(|(service, _)| format!("service {service} to be released")));
        let running = self.hooks().filter(|(_, _, local)| local.runs_hooks);
        work.extend(running.map(|(on, service, _)| format!("the hooks of service {service} on {on}")));
        work
    }
}

impl ApiServer {
    async fn enter_maintenance(
        &self,
        live: Option<&dispatcher::Handle>,
        context: Context,
        node: NodeId,
        mut request: MaintenanceRequest,
    ) -> Result<MaintenanceStatus, ApiError> {
        let MaintenanceRequest { annotation, deadline_in_ms, force, .. } = &mut request;
        // The leader would reject these values only after the addresses have moved.
        if annotation.reason.as_ref().is_some_and(|it| it.len() > REASON_BYTES_MAX) {
            return Err(ApiError::new(
                ApiErrorKind::Invalid,
                format!("the reason exceeds {REASON_BYTES_MAX} bytes"),
            ));
        }
        if *deadline_in_ms > Some(DEADLINE_MS_MAX) {
            return Err(ApiError::new(ApiErrorKind::Invalid, "the deadline is more than a year away"));
        }
        let quorum = self.joined_quorum()?;
        let decision = match live.filter(|_| !*force) {
            Some(live) => Some(self.check_quorum(live, &node).await?),
            None => None,
        };
        let facts = self.facts(context, &node).await?;
        let now_ms = self.options.clock.wall().0;
        if let Some(earlier) = facts.runner.as_ref().and_then(|runner| runner.drain.as_ref()) {
            annotation.reason = annotation.reason.take().or_else(|| earlier.said.reason.clone());
            *deadline_in_ms = deadline_in_ms.or(earlier.deadline_ms.map(|ms| ms.saturating_sub(now_ms)));
        }
        let why = annotation.reason.clone().unwrap_or_else(|| "maintenance".to_owned());
        let drain = Drained { since_ms: now_ms, why };
        if let Some(live) = live.filter(|_| !facts.vips.drained.contains_key(&node)) {
            live.record_vip_drain(node.clone(), now_ms).await?;
        }
        if *force {
            self.vip_store()?.drain(&node, drain).await.map_err(|error| store_failed(&error))?;
        } else {
            self.evacuate(context, &node, facts.vips, drain).await?;
        }
        if let Some(live) = live {
            live.drain_for_maintenance(node.clone(), request).await?;
        } else {
            let MaintenanceRequest { annotation: said, deadline_in_ms, .. } = request;
            let order = OperateOrder::Drain { node: node.clone(), deadline_in_ms, absent: true, said };
            self.call(context, call::operate(order)).await?;
        }
        quorum.set_maintenance(node.clone(), true).await.map_err(|error| priority_failed(&error))?;
        self.await_mark(&node, true).await;
        drop(decision);
        // Without this request, the leader would hand over only after `election.hysteresis`.
        if self.leads(&node)
            && self.has_successor(&node)
            && let Err(error) = self.call(context, call::handover(None)).await
        {
            tracing::info!(%node, %error, "the node in maintenance has not handed over its leadership yet");
        }
        if live.is_some() && !self.leads(&self.options.node) {
            // Only the new leader knows the state of the ensemble.
            let status = self.call(context, call::maintenance(node.clone())).await?;
            if status.in_maintenance {
                return Ok(status);
            }
        }
        self.progress(context, &node, true).await
    }

    /// Ends a maintenance. With the leader's `records`, it keeps the drains that the maintenance has not set.
    async fn exit_maintenance(
        &self,
        records: Option<&dispatcher::Handle>,
        context: Context,
        node: NodeId,
    ) -> Result<MaintenanceStatus, ApiError> {
        let facts = self.facts(context, &node).await?;
        match records {
            Some(live) => self.undo_own_drains(live, &facts).await?,
            None => self.undo_maintenance(context, &node).await?,
        }
        self.await_mark(&node, false).await;
        match self.progress(context, &node, false).await {
            // A node that is starting, or has been absent for long, is unknown once its maintenance has ended.
            Err(error) if error.kind == ApiErrorKind::NotFound => {
                let mut status = MaintenanceStatus::default();
                status.waiting_for.push(format!("{node} to join the cluster"));
                Ok(status)
            }
            status => status,
        }
    }

    /// Removes the mark of a node, and the drains that are recorded as those of its maintenance.
    async fn undo_own_drains(&self, live: &dispatcher::Handle, facts: &Facts<'_>) -> Result<(), ApiError> {
        let node = facts.node;
        let record = live.maintenance(node.clone()).await?;
        let own_ms = record.and_then(|record| record.vip_drain_ms);
        let owns_vip_drain = facts.vips.drained.get(node).is_some_and(|drain| Some(drain.since_ms) == own_ms);
        // A record that matches no drain may be left over from an earlier maintenance.
        let is_recorded = owns_vip_drain || record.is_some_and(|record| record.owns_drain);
        if !is_recorded && self.is_in_maintenance(node) {
            let message = format!(
                "the earlier drains of {node} are unknown, because a release before 0.6.0 began its \
                 maintenance or its drains were replaced; repeat the command without --keep-drains"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        let quorum = self.joined_quorum()?;
        quorum.set_maintenance(node.clone(), false).await.map_err(|error| priority_failed(&error))?;
        if owns_vip_drain {
            self.vip_store()?.undrain(node).await.map_err(|error| store_failed(&error))?;
        }
        live.restore_drain(node.clone()).await
    }

    /// Removes a node from the list of known nodes, and ends its maintenance.
    pub(super) async fn forget(&self, context: Context, node: &NodeId) -> Result<(), ApiError> {
        match self.remove_node(node.clone()).await {
            Err(error) if error.kind != ApiErrorKind::NotFound => Err(error),
            _ if self.is_in_maintenance(node) => self.undo_maintenance(context, node).await,
            removed => removed,
        }
    }

    pub(super) async fn undo_maintenance(&self, context: Context, node: &NodeId) -> Result<(), ApiError> {
        self.unmark(node).await?;
        let order = OperateOrder::Undrain { node: node.clone() };
        self.call(context, call::operate(order)).await.map(drop)
    }

    /// Removes the mark of a node and the drain of its virtual IPs.
    pub(super) async fn unmark(&self, node: &NodeId) -> Result<(), ApiError> {
        self.joined_quorum()?
            .set_maintenance(node.clone(), false)
            .await
            .map_err(|error| priority_failed(&error))?;
        self.vip_store()?.undrain(node).await.map(drop).map_err(|error| store_failed(&error))
    }

    pub(super) fn is_in_maintenance(&self, node: &NodeId) -> bool {
        self.node_state.view().is_some_and(|view| view.is_in_maintenance(node))
    }

    /// Drains the virtual IPs of `node`, and undoes that unless other nodes add the addresses.
    async fn evacuate(
        &self,
        context: Context,
        node: &NodeId,
        mut state: VipState,
        drain: Drained,
    ) -> Result<(), ApiError> {
        if state.drained.contains_key(node) {
            return Ok(());
        }
        // The report of a node that has just failed remains until its session expires.
        let mut statuses = self.statuses(|other| other != node && state.reports.contains_key(other)).await;
        statuses.retain(|_, status| status.coordination.state == "connected");
        state.reports.retain(|other, _| other == node || statuses.contains_key(other));
        let store = self.vip_store()?;
        let mut problems = state
            .fleet()
            .drain_unless_stranded(&store, node, drain)
            .await
            .map_err(|error| store_failed(&error))?;
        if problems.is_empty() {
            for service in self.await_takeovers(node, &state).await? {
                problems.push(format!("service {service} was interrupted and is moving back, because no other node added its addresses"));
                store.undrain(node).await.map_err(|error| store_failed(&error))?;
                let order = VipOrder::Move { service: service.clone(), to: Some(node.clone()) };
                if let Err(error) = self.call(context, call::vip_order(order)).await {
                    tracing::info!(%service, %error, "the service was not moved back to its previous holder");
                }
            }
        }
        let message = format!(
            "cannot take {node} out of service: {}\nhint: make another node eligible (see taskd vip why SERVICE), or repeat the \
             command with --force to take the addresses down",
            problems.join("; ")
        );
        if problems.is_empty() { Ok(()) } else { Err(ApiError::new(ApiErrorKind::Conflict, message)) }
    }

    /// Waits until other nodes hold the services that `node` held in `before`. Returns those for which that has failed.
    async fn await_takeovers<'a>(
        &self,
        node: &NodeId,
        before: &'a VipState,
    ) -> Result<Vec<&'a ServiceName>, ApiError> {
        let deadline = Instant::now() + TAKEOVER_WITHIN;
        loop {
            let state = self.vip_state_under(before.config.clone()).await?;
            let mut pending = before.fleet().services_of(node);
            pending.retain(|service| state.fleet().holder(service).is_none_or(|holder| holder == node));
            let is_hopeless = pending.iter().any(|service| !state.fleet().has_eligible_node(service));
            if pending.is_empty() || is_hopeless || Instant::now() >= deadline {
                return Ok(pending);
            }
            sleep(TAKEOVER_POLL).await;
        }
    }

    /// Returns what remains to be done until the node is out of service or, without `in_maintenance`, back in service.
    async fn progress(
        &self,
        context: Context,
        node: &NodeId,
        in_maintenance: bool,
    ) -> Result<MaintenanceStatus, ApiError> {
        let mut status = MaintenanceStatus::default();
        status.in_maintenance = in_maintenance;
        let facts = self.facts(context, node).await?;
        if in_maintenance {
            self.leaving(&facts, self.statuses(|other| other == node).await.remove(node), &mut status);
        } else {
            status.waiting_for.extend(returning(&facts));
            let unhealthy = facts.services().filter(|(_, local)| !local.is_starting);
            let warning = |(service, local): (&ServiceName, &LocalService)| {
                Some(format!("{node} cannot hold service {service}: {}", local.unfit.as_ref()?))
            };
            status.warnings.extend(unhealthy.filter_map(warning));
            status.warnings.extend(facts.remaining_drains());
        }
        self.report_ensemble(&facts, &mut status).await?;
        Ok(status)
    }

    /// Returns the status of each responding member that `filter` selects, as that member sees it.
    async fn statuses(&self, filter: impl Fn(&NodeId) -> bool) -> BTreeMap<NodeId, ClusterStatus> {
        let query = |address: String, context| async move {
            let client = self.options.peers.api(&address).await.map_err(no_response)?;
            client.status(context, Via::Peer).await.map_err(no_response)?.map_err(no_response)
        };
        let others = self.query_others(Feature::Failsafe, &filter, query).await.into_iter();
        let mut statuses = others.filter_map(|(node, status)| Some((node, status.ok()?))).collect_map();
        if filter(&self.options.node) {
            statuses.insert(self.options.node.clone(), self.options.status.report(Via::Peer).await);
        }
        statuses
    }

    fn leaving(&self, facts: &Facts<'_>, own: Option<ClusterStatus>, status: &mut MaintenanceStatus) {
        let (Facts { node, runner, member, vips, listing }, MaintenanceStatus { waiting_for, warnings, .. }) =
            (facts, status);
        waiting_for.extend(facts.unfinished_work());
        warnings.extend(vips.fleet().stranded());
        warnings.extend(facts.hooks().filter_map(|(other, service, local)| {
            Some(format!("service {service}: on {other}, {}", local.failed_hook.as_ref()?))
        }));
        let service = own.as_ref().and_then(|own| own.coordination.service.as_ref());
        if service.is_some_and(|it| it.kind == CoordinationKind::EmbeddedKeeper) && self.has_successor(node) {
            warnings.push(format!("{node} runs the keeper, so the cluster has no leader while it is off"));
        }
        let is_last_leader = self.leads(node) && !self.has_successor(node);
        if is_last_leader {
            warnings
                .push(format!("no other node in service can lead, so no task starts while {node} is off"));
        } else if self.leads(node) {
            waiting_for.push("another node to become the leader".to_owned());
        }
        let release = member.as_ref().filter(|it| !Feature::LeavingTheRoster.is_available_at(it.level));
        let obstacle = match (listing, release) {
            (Listing::Unlisted, _) => return,
            (Listing::Absent, _) => format!(
                "it has stopped without leaving the roster; if it is powered off, run taskd node release {node}"
            ),
            (Listing::Present { .. }, Some(member)) => {
                format!("release {} cannot leave the roster", member.version)
            }
            (Listing::Present { may_leave: true, .. }, None) if !is_last_leader => {
                // A node that cannot write to its disk cannot give up taking over.
                let has_fault = runner.as_ref().is_some_and(|runner| runner.fault.is_some());
                match own.and_then(|own| own.failsafe?.problem) {
                    Some(problem) if has_fault => format!(
                        "it reports that {problem}; once it is powered off, run taskd node release {node}"
                    ),
                    problem => {
                        let report = problem.map(|it| format!(" (it reports that {it})")).unwrap_or_default();
                        return waiting_for.push(format!("{node} to leave the failsafe roster{report}"));
                    }
                }
            }
            (Listing::Present { .. }, None) => {
                "fewer than two running nodes would remain on the roster".to_owned()
            }
        };
        // If no other node can lead, the warning about that already says more.
        if self.options.failsafe.status().enabled && !is_last_leader {
            warnings.push(format!("failsafe mode is unavailable while {node} is off, because {obstacle}"));
        }
    }

    fn leads(&self, node: &NodeId) -> bool {
        self.node_state
            .view()
            .is_some_and(|view| view.leader.as_ref().is_some_and(|leader| leader.node == *node))
    }

    /// Returns true if a node that is in service could lead instead of `node`.
    fn has_successor(&self, node: &NodeId) -> bool {
        let view = self.node_state.view();
        view.is_some_and(|view| {
            view.candidates.iter().any(|other| other != node && !view.is_in_maintenance(other))
        })
    }

    /// Reads the state of a node. Rejects a name that nothing refers to, as a likely typing error.
    async fn facts<'a>(&self, context: Context, node: &'a NodeId) -> Result<Facts<'a>, ApiError> {
        self.joined_quorum()?.refresh();
        let operations = self.call(context, call::operations()).await.map_err(requires_leader)?;
        let listing = self.options.failsafe.listing(node).await;
        let listing = listing.map_err(|error| ApiError::new(ApiErrorKind::NoLeader, error.to_string()))?;
        let runner = operations.nodes.into_iter().find(|runner| runner.node == *node);
        let member = self.members().await.into_iter().find(|member| member.node == *node);
        let is_known = self.node_state.view().is_some_and(|view| {
            view.is_in_maintenance(node) || view.absent.iter().any(|it| it.node == *node)
        });
        if runner.is_none() && member.is_none() && listing == Listing::Unlisted && !is_known {
            return Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!("node {node} not found; see taskd node list"),
            ));
        }
        Ok(Facts { node, runner, member, vips: self.vip_state().await?, listing })
    }
}

fn requires_leader(error: ApiError) -> ApiError {
    match error.kind {
        ApiErrorKind::NoLeader => {
            ApiError::new(error.kind, "maintenance requires a leader; see taskd cluster status")
        }
        _ => error,
    }
}

/// Returns the first condition for being in service that the node does not meet.
fn returning(facts: &Facts<'_>) -> Option<String> {
    let Facts { node, runner, member, listing, .. } = facts;
    if member.is_none() {
        return Some(format!("{node} to join the cluster"));
    }
    if let Some(fault) = runner.as_ref().and_then(|runner| runner.fault.as_ref()) {
        return Some(format!("{node} to accept tasks; it {}", fault.words));
    }
    let state = runner.as_ref().map(|runner| runner.state);
    if !matches!(state, Some(NodeState::Ready | NodeState::Draining | NodeState::Drained)) {
        return Some(format!("{node} to accept tasks"));
    }
    let has_roster = member.as_ref().is_some_and(|member| Feature::Failsafe.is_available_at(member.level));
    let is_admitted = matches!(listing, Listing::Present { is_admitted: true, .. });
    if has_roster && !is_admitted {
        return Some(format!("{node} to be admitted to the failsafe roster"));
    }
    let starting = facts.services().find(|(_, local)| local.is_starting);
    starting.map(|(service, _)| format!("{node} to become eligible for service {service}"))
}
