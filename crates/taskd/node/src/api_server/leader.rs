//! The leader's part of the requests that need more than its dispatcher.

use std::time::Duration;

use proto::api::{self, ApiError, ApiRequest as Request, ApiResponse as Response, Via};
use tarpc::context::Context;

use super::ApiServer;
use super::history::BulkCall;

impl ApiServer {
    /// Executes a request on the leader, whose dispatcher is `live`.
    pub(super) async fn execute(
        &self,
        live: dispatcher::Handle,
        context: Context,
        request: Request,
    ) -> Result<Response, ApiError> {
        let history = || self.history(live.clone());
        Ok(match request {
            Request::Show { id, .. } => Response::Show(Box::pin(history().show(id)).await),
            Request::Why { id, .. } => Response::Why(Box::pin(history().why(id)).await),
            Request::List { filter, .. } => Response::List(Box::pin(history().list(filter)).await),
            Request::Search { filter, conditions, .. } => {
                Response::Search(Box::pin(history().search(filter, conditions)).await)
            }
            Request::Output { id, attempt, offset, bytes_max, .. } => {
                Response::Output(Box::pin(history().output(id, attempt, offset, bytes_max)).await)
            }
            Request::Jobs { name, .. } => Response::Jobs(Box::pin(history().jobs(name)).await),
            Request::Run { id, query, .. } => Response::Run(Box::pin(history().run(id, query)).await),
            Request::Wait { request, access, .. } => {
                Response::Wait(Box::pin(history().wait(request, access)).await)
            }
            Request::ReadStreams { request, access, .. } => {
                Response::ReadStreams(Box::pin(history().read_streams(request, access)).await)
            }
            Request::Watch { tasks, patience_ms, .. } => {
                Response::Watch(Box::pin(history().watch(tasks, Duration::from_millis(patience_ms))).await)
            }
            Request::Bulk { order, .. } => {
                Response::Bulk(Box::pin(history().bulk(&order, &BulkCall::Plain)).await)
            }
            Request::BulkIgnoringDependencies { order, .. } => Response::BulkIgnoringDependencies(
                Box::pin(history().bulk(&order, &BulkCall::IgnoringDependencies)).await,
            ),
            Request::BulkGroup { order, scope, .. } => {
                Response::BulkGroup(Box::pin(history().bulk(&order, &BulkCall::Group(scope))).await)
            }
            Request::BulkSearch { order, conditions, ignore_dependencies, .. } => {
                let call = BulkCall::Search { conditions, ignore_dependencies };
                Response::BulkSearch(Box::pin(history().bulk(&order, &call)).await)
            }
            Request::Trends { query, .. } => Response::Trends(self.archived_trends(query).await),
            Request::AdoptArchive { cluster, .. } => {
                Response::AdoptArchive(self.required_archive()?.adopt(cluster).await)
            }
            Request::UploadValue { step, .. } => {
                Response::UploadValue(Box::pin(self.upload_here(&live, *step)).await)
            }
            Request::MissingValues { after, .. } => {
                Response::MissingValues(Box::pin(self.missing_here(&live, after)).await)
            }
            Request::Handover { to, .. } => {
                Response::Handover(Box::pin(self.hand_over(to, context.deadline)).await)
            }
            // The leader removes the node itself, so that its own list is updated immediately.
            Request::ForgetNode { node, .. } => {
                Response::ForgetNode(Box::pin(self.forget(context, &node)).await)
            }
            request @ (Request::SetMaintenance { .. }
            | Request::ExitMaintenance { .. }
            | Request::Maintenance { .. }) => {
                Box::pin(self.serve_maintenance(Some(&live), context, request)).await?
            }
            Request::ReleaseNode { node, .. } => {
                Response::ReleaseNode(Box::pin(self.release(&live, &node)).await)
            }
            Request::VipOrder { order, .. } => {
                Response::VipOrder(Box::pin(self.vip_order_here(context, order)).await)
            }
            Request::ConfigChange { change, .. } => {
                Response::ConfigChange(Box::pin(self.change_here(&change, Some(live))).await)
            }
            Request::NotifyTargets { .. } => Response::NotifyTargets(self.options.notifier.targets().await),
            Request::NotifyTest { target, .. } => {
                Response::NotifyTest(self.options.notifier.test(target).await)
            }
            // `Via::Peer` prevents a deposed leader from forwarding the action without the permit.
            Request::Restricted { action, .. } => {
                Response::Restricted(self.execute_action(context, Via::Peer, *action).await)
            }
            mut request => {
                let task = api::task_id(&mut request).cloned().zip(api::declaration(&request).task);
                let response = live.serve(request).await;
                if let (Some((id, action)), Some(error)) = (task, api::failure(&response)) {
                    return Err(Box::pin(history().explain_unchanged(&id, action, error.clone())).await);
                }
                response
            }
        })
    }
}
