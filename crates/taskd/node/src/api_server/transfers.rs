//! The transfers of large values by the worker inside this node.

use client::values::Transfers;
use proto::api::{ApiError, ApiErrorKind};
use tokio::time::{Instant, timeout_at};

use super::ApiServer;

impl ApiServer {
    /// Returns the transfers of the worker inside this node, which need no authorization.
    pub(crate) fn transfers(&self) -> Transfers {
        let server = self.clone();
        Transfers::new(move |request, timeout| {
            let deadline = Instant::now() + timeout;
            let mut context = tarpc::context::current();
            context.deadline = deadline.into_std();
            let response = server.clone().respond(context, request);
            Box::pin(async move {
                let expired =
                    |_| ApiError::new(ApiErrorKind::Unknown, "the storage or the leader did not respond");
                Ok(timeout_at(deadline, response).await.map_err(expired)?)
            })
        })
    }
}
