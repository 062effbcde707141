//! Takes a node out of service and returns it.
//!
//! Maintenance consists of three records: the drain of the node's virtual IPs, the drain of its tasks, and a mark in the election
//! priorities. Everything else follows from them without the caller: the node hands over its leadership, and leaves the failsafe
//! roster when it is idle. The mark is written last and removed first, so a node in maintenance always has both drains.

use std::time::Duration;

use failsafe::Listing;
use futures::future::try_join_all;
use proto::NodeId;
use proto::api::{Api as _, ApiError, ApiErrorKind, Via};
use proto::level::Feature;
use proto::maintenance::{MaintenanceRequest, MaintenanceStatus};
use proto::operate::{NodeState, NodeView, OperateOrder};
use proto::vip::{Drained, LocalPhase, ServiceName, VipOrder};
use quorum::Member;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

use super::ApiServer;
use super::impact::VipState;
use super::leadership::priority_failed;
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

impl ApiServer {
    pub(super) async fn enter_maintenance(
        &self,
        context: Context,
        node: NodeId,
        request: MaintenanceRequest,
    ) -> Result<MaintenanceStatus, ApiError> {
        let MaintenanceRequest { annotation, deadline_in_ms, force, .. } = request;
        let quorum = self.joined_quorum()?;
        let facts = self.facts(context, &node).await?;
        let why = text::excerpt(
            annotation.reason.as_deref().unwrap_or("maintenance"),
            proto::operate::REASON_BYTES_MAX,
        );
        let drain = Drained { since_ms: self.options.clock.wall().0, why };
        if force {
            self.vip_store()?.drain(&node, drain).await.map_err(|error| store_failed(&error))?;
        } else {
            self.evacuate(context, &node, &facts.vips, drain).await?;
        }
        let order =
            OperateOrder::Drain { node: node.clone(), deadline_in_ms, absent: true, said: annotation };
        Box::pin(self.clone().operate(context, Via::Client, order)).await?;
        quorum.set_maintenance(node.clone(), true).await.map_err(|error| priority_failed(&error))?;
        // Without this request, the leader would hand over only after `election.hysteresis`.
        if self.leads(&node)
            && self.has_successor(&node)
            && let Err(error) = Box::pin(self.clone().handover(context, Via::Client, None)).await
        {
            tracing::info!(%node, %error, "the node in maintenance has not handed over its leadership yet");
        }
        self.progress(context, &node, true).await
    }

    pub(super) async fn exit_maintenance(
        &self,
        context: Context,
        node: NodeId,
    ) -> Result<MaintenanceStatus, ApiError> {
        self.facts(context, &node).await?;
        self.clear_maintenance(&node).await?;
        self.vip_store()?.undrain(&node).await.map_err(|error| store_failed(&error))?;
        let order = OperateOrder::Undrain { node: node.clone() };
        Box::pin(self.clone().operate(context, Via::Client, order)).await?;
        self.progress(context, &node, false).await
    }

    /// Removes the mark of a node that is about to be undrained, if this node knows of one.
    pub(super) async fn end_maintenance_of(&self, node: &NodeId) -> Result<(), ApiError> {
        if self.is_in_maintenance(node) { self.clear_maintenance(node).await } else { Ok(()) }
    }

    async fn clear_maintenance(&self, node: &NodeId) -> Result<(), ApiError> {
        self.joined_quorum()?
            .set_maintenance(node.clone(), false)
            .await
            .map_err(|error| priority_failed(&error))
    }

    pub(super) fn is_in_maintenance(&self, node: &NodeId) -> bool {
        self.node_state.view().is_some_and(|view| view.is_in_maintenance(node))
    }

    /// Moves the services of `node` to other nodes, and drains it only once these have the addresses. Until then, the node remains
    /// eligible and receives back a service that no other node can take.
    async fn evacuate(
        &self,
        context: Context,
        node: &NodeId,
        state: &VipState,
        drain: Drained,
    ) -> Result<(), ApiError> {
        let rejected = |problems: Vec<String>| {
            let message = format!(
                "cannot take {node} out of service: {}\nhint: make another node eligible (see taskd vip why SERVICE), or repeat \
                 the command with --force to take the addresses down",
                problems.join("; ")
            );
            if problems.is_empty() { Ok(()) } else { Err(ApiError::new(ApiErrorKind::Conflict, message)) }
        };
        rejected(state.fleet().stranded_without(node))?;
        // The leader is already moving the services of a drained node.
        let services =
            if state.drained.contains_key(node) { Vec::new() } else { state.fleet().services_of(node) };
        let order = |service: &ServiceName| VipOrder::Move { service: service.clone(), to: None };
        try_join_all(
            services
                .iter()
                .map(|service| Box::pin(self.clone().vip_order(context, Via::Client, order(service)))),
        )
        .await?;
        let deadline = Instant::now() + TAKEOVER_WITHIN;
        let state = loop {
            let state = self.vip_state_under(state.config.clone()).await?;
            let mut pending = services.clone();
            pending.retain(|service| state.fleet().holder(service).is_none_or(|holder| holder == node));
            if pending.is_empty() {
                break state;
            }
            if Instant::now() >= deadline {
                for service in &pending {
                    let order = VipOrder::Move { service: (*service).clone(), to: Some(node.clone()) };
                    if let Err(error) = Box::pin(self.clone().vip_order(context, Via::Client, order)).await {
                        tracing::warn!(%service, %error, "cannot return the service to its previous holder");
                    }
                }
                return rejected(
                    pending
                        .iter()
                        .map(|it| format!("no other node has added the addresses of service {it}"))
                        .collect(),
                );
            }
            sleep(TAKEOVER_POLL).await;
        };
        let stranded = state.fleet().drain_unless_stranded(&self.vip_store()?, node, drain).await;
        rejected(stranded.map_err(|error| store_failed(&error))?)
    }

    /// Returns what remains to be done until the node is out of service or, without `in_maintenance`, back in service.
    pub(super) async fn progress(
        &self,
        context: Context,
        node: &NodeId,
        in_maintenance: bool,
    ) -> Result<MaintenanceStatus, ApiError> {
        let mut status = MaintenanceStatus::default();
        status.in_maintenance = in_maintenance;
        let facts = match self.facts(context, node).await {
            // An absent node is unknown as soon as it is no longer drained.
            Err(error) if error.kind == ApiErrorKind::NotFound && !in_maintenance => {
                status.waiting_for.push(format!("{node} to join the cluster"));
                return Ok(status);
            }
            facts => facts?,
        };
        if in_maintenance {
            self.leaving(&facts, &mut status);
        } else {
            status.waiting_for.extend(returning(&facts));
        }
        Ok(status)
    }

    fn leaving(&self, facts: &Facts<'_>, status: &mut MaintenanceStatus) {
        let (Facts { node, runner, member, vips, listing }, MaintenanceStatus { waiting_for, warnings, .. }) =
            (facts, status);
        let attempts = runner.as_ref().map_or(0, |runner| runner.attempts);
        if attempts > 0 {
            let tasks = text::counted(attempts, "task");
            waiting_for.push(format!("{tasks} to finish (taskd task list --node {node} --state running)"));
        }
        let services = vips.reports.get(*node).into_iter().flat_map(|report| &report.services);
        let held = services.filter(|(_, local)| local.phase != LocalPhase::Idle);
        waiting_for.extend(held.map(|(service, _)| format!("service {service} to be released")));
        warnings.extend(vips.fleet().stranded());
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
                return waiting_for.push(format!("{node} to leave the failsafe roster"));
            }
            (Listing::Present { .. }, None) => {
                "fewer than two running nodes would remain on the roster".to_owned()
            }
        };
        if self.options.failsafe.status().enabled {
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
        let operations = Box::pin(self.clone().operations(context, Via::Client)).await?;
        let listing = self.options.failsafe.listing(node).await;
        let listing = listing.map_err(|error| ApiError::new(ApiErrorKind::NoLeader, error.to_string()))?;
        let runner = operations.nodes.into_iter().find(|runner| runner.node == *node);
        let member = self.members().await.into_iter().find(|member| member.node == *node);
        if runner.is_none()
            && member.is_none()
            && listing == Listing::Unlisted
            && !self.is_in_maintenance(node)
        {
            return Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!("node {node} not found; see taskd node list"),
            ));
        }
        Ok(Facts { node, runner, member, vips: self.vip_state().await?, listing })
    }
}

/// Returns the first condition for being in service that the node does not meet.
fn returning(Facts { node, runner, member, listing, .. }: &Facts<'_>) -> Option<String> {
    if member.is_none() {
        return Some(format!("{node} to join the cluster"));
    }
    if let Some(fault) = runner.as_ref().and_then(|runner| runner.fault.as_ref()) {
        return Some(format!("{node} to accept tasks; it {}", fault.words));
    }
    if runner.as_ref().is_none_or(|runner| runner.state != NodeState::Ready) {
        return Some(format!("{node} to accept tasks"));
    }
    let has_roster = member.as_ref().is_some_and(|member| Feature::Failsafe.is_available_at(member.level));
    let is_admitted = matches!(listing, Listing::Present { is_admitted: true, .. });
    (has_roster && !is_admitted).then(|| format!("{node} to be admitted to the failsafe roster"))
}
