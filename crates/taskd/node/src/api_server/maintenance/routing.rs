//! Selects the node that serves a request for a maintenance.
//!
//! The leader serves these requests, because it protects ZooKeeper's quorum. If its release does not, the
//! receiving node serves them without that protection.

use proto::api::{self, ApiError, ApiErrorKind, ApiRequest as Request, ApiResponse as Response, CallKind};
use proto::level::Feature;
use tarpc::context::Context;

use super::requires_leader;
use crate::api_server::ApiServer;
use crate::api_server::forward::Leader;

impl ApiServer {
    pub(in crate::api_server) async fn route_maintenance(
        &self,
        context: Context,
        request: Request,
    ) -> Result<Response, ApiError> {
        let leader = self.leader(&context, api::via(&request), CallKind::Read).await;
        if let Leader::There(_, address) = leader.map_err(requires_leader)? {
            let members = self.members().await;
            let leader = members.iter().filter(|it| it.address == address).max_by_key(|it| it.sequence);
            if leader.is_some_and(|it| !Feature::QuorumGuard.is_available_at(it.level)) {
                return Box::pin(self.serve_maintenance(None, context, request)).await;
            }
        }
        self.at_leader(context, request).await
    }

    /// Serves a request on this node. `live` is its dispatcher if it is the leader.
    pub(in crate::api_server) async fn serve_maintenance(
        &self,
        live: Option<&dispatcher::Handle>,
        context: Context,
        request: Request,
    ) -> Result<Response, ApiError> {
        Ok(match request {
            Request::SetMaintenance { node, request: Some(request), .. } => {
                Response::SetMaintenance(Box::pin(self.enter_maintenance(live, context, node, request)).await)
            }
            Request::SetMaintenance { node, request: None, .. } => {
                Response::SetMaintenance(Box::pin(self.exit_maintenance(None, context, node)).await)
            }
            Request::ExitMaintenance { node, request, .. } => {
                let records = live.filter(|_| request.keep_drains);
                Response::ExitMaintenance(Box::pin(self.exit_maintenance(records, context, node)).await)
            }
            Request::Maintenance { node, .. } => Response::Maintenance(
                Box::pin(self.progress(context, &node, self.is_in_maintenance(&node))).await,
            ),
            _ => {
                let message = "internal error: the request is not for a maintenance; this is a bug in taskd";
                return Err(ApiError::new(ApiErrorKind::Internal, message));
            }
        })
    }
}
