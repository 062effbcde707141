//! The calls for virtual IPs, which any node with a session serves locally.

use std::sync::Arc;
use std::time::Instant;

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind, CallKind, Via};
use proto::vip::{Drained, ServiceName, VipOrder, VipPage, VipWhy};
use tarpc::context::Context;
use vip::OrderError;
use vip::config::Config;

use super::ApiServer;
use super::forward::{RETURN_TRIP, relay};
use super::stores::store_failed;

impl ApiServer {
    /// Returns the state of virtual IPs as this node sees it, and the leader's name. `None` while this node does not manage
    /// virtual IPs.
    fn vip_view(&self) -> Option<(Arc<vip::View>, Option<NodeId>)> {
        let view = Arc::clone(&self.node_state.vips()?.view().borrow());
        let leader = self.node_state.view().and_then(|view| Some(view.leader.as_ref()?.node.clone()));
        Some((view, leader))
    }

    /// Returns the error for a virtual IP request that this node can neither serve nor forward to the leader.
    fn vips_unavailable(&self) -> ApiError {
        let node = &self.options.node;
        let message = if self.options.holds_vips {
            format!(
                "virtual IP management on {node} is starting or stopping; try again, or query another \
                 node with --addr"
            )
        } else {
            format!(
                "virtual IPs are disabled on {node} (vip.backend = \"off\"); query another node with \
                 --addr"
            )
        };
        ApiError::new(ApiErrorKind::Conflict, message)
    }

    pub(super) async fn vip_page(&self, context: Context, via: Via) -> Result<VipPage, ApiError> {
        match self.vip_view() {
            Some((view, leader)) => known(&view).map(|view| vip::page(view, leader.as_ref())),
            None => match self.instead(via).await {
                Some(client) => relay(client.vips(context, Via::Peer).await, CallKind::Read),
                None => Err(self.vips_unavailable()),
            },
        }
    }

    pub(super) async fn explain_vip(
        &self,
        context: Context,
        via: Via,
        service: ServiceName,
    ) -> Result<VipWhy, ApiError> {
        let Some((view, leader)) = self.vip_view() else {
            return match self.instead(via).await {
                Some(client) => relay(client.vip_why(context, Via::Peer, service).await, CallKind::Read),
                None => Err(self.vips_unavailable()),
            };
        };
        vip::why(known(&view)?, leader.as_ref(), &service)
            .ok_or_else(|| no_such_service(&service, &view.config))
    }

    /// Drains or undrains a node, which needs no leader. Undraining a node also ends its maintenance.
    pub(super) async fn change_vip_drain(
        &self,
        context: Context,
        order: VipOrder,
    ) -> Result<String, ApiError> {
        if let VipOrder::Undrain { node } = &order
            && self.is_in_maintenance(node)
        {
            self.undo_maintenance(context, node).await?;
            return Ok(format!("{node} is no longer in maintenance"));
        }
        self.vip_order_here(context, order).await
    }

    /// Returns a client for the leader, for requests that this node cannot serve. `None` if this node leads, the leader is
    /// unreachable, or the request has already been forwarded.
    async fn instead(&self, via: Via) -> Option<proto::api::ApiClient> {
        let address = self.node_state.leader_address().filter(|address| *address != self.options.address)?;
        if via == Via::Peer { None } else { self.options.peers.api(&address).await.ok() }
    }

    /// Executes a virtual IP command, such as moving a service, on this node.
    pub(super) async fn vip_order_here(&self, context: Context, order: VipOrder) -> Result<String, ApiError> {
        let Some(handle) = self.node_state.vips() else {
            return match order {
                VipOrder::Drain { node, why } => self.drain(node, why).await,
                VipOrder::Undrain { node } => self.undrain(node).await,
                VipOrder::Move { .. } | VipOrder::Release { .. } => Err(self.vips_unavailable()),
            };
        };
        if let VipOrder::Move { service, .. } | VipOrder::Release { service } = &order {
            let view = Arc::clone(&handle.view().borrow());
            let view = known(&view)?;
            if !view.config.services.contains_key(service) {
                return Err(no_such_service(service, &view.config));
            }
        }
        let left = context.deadline.saturating_duration_since(Instant::now()).saturating_sub(RETURN_TRIP);
        match tokio::time::timeout(left, handle.order(order)).await {
            Ok(done) => done.map_err(|error| order_failed(&error)),
            Err(_) => {
                Err(ApiError::new(ApiErrorKind::Unknown, "the request timed out and may still be executed"))
            }
        }
    }

    async fn drain(&self, node: NodeId, why: String) -> Result<String, ApiError> {
        let drained = Drained { since_ms: self.options.clock.wall().0, why };
        let stranded =
            self.vip_state().await.map(|state| state.fleet().stranded_without(&node)).unwrap_or_default();
        let new = self.vip_store()?.drain(&node, drained).await.map_err(|error| store_failed(&error))?;
        let done = if new { format!("{node} is drained") } else { format!("{node} is already drained") };
        Ok([vec![done], stranded].concat().join("; "))
    }

    async fn undrain(&self, node: NodeId) -> Result<String, ApiError> {
        let was = self.vip_store()?.undrain(&node).await.map_err(|error| store_failed(&error))?;
        Ok(if was { format!("{node} can hold services again") } else { format!("{node} was not drained") })
    }
}

/// Returns an error if this node has not read the configuration of virtual IPs since its start. Without this check, the node
/// would report that there are no services.
fn known(view: &vip::View) -> Result<&vip::View, ApiError> {
    let node = &view.node;
    let unknown = || {
        let what = format!(
            "{node} has not loaded the virtual IP configuration since it started, so it holds no \
             addresses. If ZooKeeper is unavailable, services without a holder return when it does. Query \
             another node with --addr, or run taskd cluster status to see the cause"
        );
        ApiError::new(ApiErrorKind::NoLeader, what)
    };
    if view.known { Ok(view) } else { Err(unknown()) }
}

fn no_such_service(service: &ServiceName, config: &Config) -> ApiError {
    let known: Vec<_> = config.services.keys().map(ServiceName::as_str).collect();
    let known = if known.is_empty() {
        "no services are configured".to_owned()
    } else {
        format!("configured services: {}", known.join(", "))
    };
    ApiError::new(ApiErrorKind::NotFound, format!("service {service} not found; {known}"))
}

fn order_failed(error: &OrderError) -> ApiError {
    let kind = match error {
        // The command was not executed.
        OrderError::NotLeader | OrderError::NotDone(_) => ApiErrorKind::NoLeader,
        OrderError::Refused(_) | OrderError::Ended => ApiErrorKind::Conflict,
        OrderError::Unknown(_) => ApiErrorKind::Unknown,
    };
    ApiError::new(kind, error.to_string())
}
