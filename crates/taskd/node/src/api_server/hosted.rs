//! The links of the worker inside this node, which need no authorization.

use std::time::Duration;

use client::CallError;
use client::values::Transfers;
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Call, call};
use proto::worker::hosted_session;
use tokio::time::{Instant, timeout_at};
use worker::{Links, OutputLink};

use super::ApiServer;

impl ApiServer {
    /// Returns the links of the worker inside this node.
    pub(crate) fn worker_links(&self) -> Links {
        let server = self.clone();
        Links {
            sync: self.clone().worker_link(),
            output: self.clone().output_link(),
            transfers: Transfers::new(move |request, timeout| server.respond_within(request, timeout)),
        }
    }

    fn output_link(self) -> OutputLink {
        Box::new(move |request, timeout| {
            let session = hosted_session(&self.options.node, self.options.incarnation);
            let Call { request, result } = call::write_output(session, request);
            let response = self.respond_within(request, timeout);
            Box::pin(async move { Ok(result(response.await?)?) })
        })
    }

    fn respond_within(
        &self,
        request: ApiRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<ApiResponse, CallError>> {
        let deadline = Instant::now() + timeout;
        let mut context = tarpc::context::current();
        context.deadline = deadline.into_std();
        let response = self.clone().respond(context, request);
        Box::pin(async move {
            let expired =
                |_| ApiError::new(ApiErrorKind::Unknown, "the storage or the leader did not respond");
            Ok(timeout_at(deadline, response).await.map_err(expired)?)
        })
    }
}
