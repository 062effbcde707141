//! The `Api` service of one node. It responds from the node's own state, and forwards the requests that only the leader can
//! serve.
//!
//! ```text
//! receive ──► forward::at_leader ──► leader::execute ──► dispatcher::Handle::serve
//! any node    release check, retries  archive, quorum, …  all other requests
//! ```
//!
//! Each stage passes on the requests that it does not name, so most RPCs appear only in the last one.
//!
//! Handlers are thin, because tarpc drops them when their client disconnects. They call a [`dispatcher::Handle`] or a peer and
//! return, and modify no state across an await.

mod audit;
mod config;
mod forward;
mod history;
mod hosted;
mod impact;
mod leader;
mod leadership;
mod levels;
mod maintenance;
mod members;
mod output;
mod restricted;
mod rollback;
mod stores;
mod sync;
mod tokens;
mod upgrade;
mod values;
mod vips;

use std::sync::Arc;

use ::audit::Audit;
use access::Caller;
use client::net::Peers;
use clock::SharedClock;
use futures::future::BoxFuture;
use proto::api::{self, ApiError, ApiRequest as Request, ApiResponse as Response, Call, Method};
use proto::config::ConfigChange;
use proto::operate::OperateOrder;
use proto::permit::Permit;
use proto::schedule::ScheduleOrder;
use proto::vip::VipOrder;
use proto::{Incarnation, NodeId};
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;

use self::history::BulkCall;
pub(crate) use self::output::OutputLimits;
use crate::config::Coordination;
use crate::node_state::StateWatch;
use crate::notifier::NotifierHandle;
use crate::settler::ReconcilerHandle;
use crate::{guard, status};

/// Serves clients and peers of one node. Cheap to clone: tarpc clones it for each request.
#[derive(Clone, Debug)]
pub(crate) struct ApiServer {
    pub(crate) node_state: StateWatch,
    pub(crate) options: Arc<Options>,
    /// The owner of the objects that this connection creates, in the syntax of the access rules. `None` if unknown.
    pub(crate) caller: Option<Box<str>>,
    /// The permit that the dispatcher applies. Set only while a restricted request or a bulk search is served.
    pub(crate) permit: Option<Arc<Permit>>,
}

/// Node-wide values that the API server needs, such as the node's name and its clock.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) node: NodeId,
    /// `HOST:PORT` at which other nodes reach this one.
    pub(crate) address: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) clock: SharedClock,
    pub(crate) peers: Peers,
    pub(crate) status: status::Reporter,
    pub(crate) audit: Audit,
    pub(crate) archive: Option<archive::Handle>,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) coordination: Coordination,
    pub(crate) reconciler: ReconcilerHandle,
    pub(crate) notifier: NotifierHandle,
    /// Whether the next leader preloads the task log before this node hands over its leadership.
    pub(crate) warm_standby: bool,
    /// True if this node may hold virtual IPs.
    pub(crate) holds_vips: bool,
    pub(crate) output_limits: OutputLimits,
}

impl ApiServer {
    #[must_use]
    pub(crate) fn of(self, caller: &Caller) -> Self {
        Self { caller: guard::owner(caller), ..self }
    }

    /// Makes a call on behalf of another one, without authorizing or recording it.
    async fn call<T>(&self, context: Context, call: Call<T>) -> Result<T, ApiError> {
        (call.result)(self.clone().respond(context, call.request).await)
    }

    /// Serves a request. The future is boxed, because some requests make others.
    fn respond(self, context: Context, request: Request) -> BoxFuture<'static, Response> {
        let method = Method::of(&request);
        Box::pin(async move {
            self.receive(context, request).await.unwrap_or_else(|error| method.rejection(error))
        })
    }

    /// Does the receiving node's part of a request. Large futures are boxed, because every request allocates
    /// space for the largest one.
    async fn receive(mut self, context: Context, request: Request) -> Result<Response, ApiError> {
        let via = api::via(&request);
        Ok(match request {
            Request::Status { .. } => Response::Status(Ok(Box::pin(self.options.status.report(via)).await)),
            Request::Incarnation { .. } => Response::Incarnation(Ok(self.options.incarnation)),
            Request::Audit { filter, .. } => {
                Response::Audit(Ok(Box::pin(self.audit_page(via, filter)).await))
            }
            Request::Tokens { .. } => Response::Tokens(Ok(Box::pin(self.token_list(via)).await)),
            Request::SetPriority { node, priority, .. } => {
                Response::SetPriority(self.set_priority(node, priority).await)
            }
            Request::FinishUpgrade { order, .. } => {
                Response::FinishUpgrade(Box::pin(self.finish(context, order)).await)
            }
            Request::AcceptRollback { request, .. } => {
                Response::AcceptRollback(Box::pin(self.accept(request)).await)
            }
            Request::Vips { .. } => Response::Vips(Box::pin(self.vip_page(context, via)).await),
            Request::VipWhy { service, .. } => {
                Response::VipWhy(Box::pin(self.explain_vip(context, via, service)).await)
            }
            Request::VipOrder {
                order: order @ (VipOrder::Drain { .. } | VipOrder::Undrain { .. }), ..
            } => Response::VipOrder(Box::pin(self.change_vip_drain(context, order)).await),
            Request::ConfigGet { revision, .. } => Response::ConfigGet(Box::pin(self.config(revision)).await),
            Request::ConfigHistory { .. } => Response::ConfigHistory(Box::pin(self.revisions()).await),
            Request::ConfigChange { change, .. } => {
                Response::ConfigChange(Box::pin(self.change_config(context, via, change)).await)
            }
            Request::ConfigApply { text, expected, .. } => {
                let change = ConfigChange { text, expected, ..ConfigChange::default() };
                Response::ConfigApply(Box::pin(self.change_config(context, via, change)).await)
            }
            request @ (Request::SetMaintenance { .. } | Request::Maintenance { .. }) => {
                Box::pin(self.route_maintenance(context, request)).await?
            }
            Request::WorkerSync { session, request, .. } => {
                Response::WorkerSync(self.sync(context, via, session, request).await)
            }
            request @ (Request::WriteOutput { .. } | Request::ReadStreams { .. }) => {
                Box::pin(self.serve_output(context, request)).await?
            }
            Request::WriteValue { id, index, part, .. } => {
                Response::WriteValue(Box::pin(self.write_value(context, via, id, index, part)).await)
            }
            Request::ReadValue { reference, index, .. } => {
                Response::ReadValue(Box::pin(self.read_value(via, &reference, index)).await)
            }
            Request::Restricted { permit, action, .. } => {
                Response::Restricted(Box::pin(self.serve_restricted(context, via, permit, action)).await)
            }
            Request::Bulk { order, .. } => {
                Response::Bulk(Box::pin(self.serve_bulk(context, via, order, BulkCall::Plain)).await)
            }
            Request::BulkIgnoringDependencies { order, .. } => Response::BulkIgnoringDependencies(
                Box::pin(self.serve_bulk(context, via, order, BulkCall::IgnoringDependencies)).await,
            ),
            Request::BulkGroup { order, scope, .. } => Response::BulkGroup(
                Box::pin(self.serve_bulk(context, via, order, BulkCall::Group(scope))).await,
            ),
            Request::BulkSearch { order, conditions, ignore_dependencies, .. } => {
                self.permit = conditions.viewer.as_ref().map(|viewer| Arc::new(viewer.permit.clone()));
                let call = BulkCall::Search { conditions, ignore_dependencies };
                Response::BulkSearch(Box::pin(self.serve_bulk(context, via, order, call)).await)
            }
            request => {
                self.before_leader(&request).await?;
                self.at_leader(context, request).await?
            }
        })
    }

    /// Does the work that precedes the leader's part of a request.
    async fn before_leader(&self, request: &Request) -> Result<(), ApiError> {
        match request {
            Request::Submit { tasks, .. } => self.check_levels(tasks.iter().map(|task| &task.spec)),
            Request::ScheduleOrder { order: ScheduleOrder::Add { spec, .. }, .. } => {
                self.check_levels([&spec.task])
            }
            Request::Operate { order: OperateOrder::Undrain { node }, .. }
                if self.is_in_maintenance(node) =>
            {
                Box::pin(self.unmark(node)).await
            }
            _ => Ok(()),
        }
    }
}

impl Serve for ApiServer {
    type Req = Request;
    type Resp = Response;

    async fn serve(self, context: Context, request: Request) -> Result<Response, ServerError> {
        Ok(self.respond(context, request).await)
    }
}
