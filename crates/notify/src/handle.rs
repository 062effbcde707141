//! The [`Handle`] of a running notifier.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::notify::TargetStatus;
use tokio::sync::{mpsc, oneshot};

use crate::transport::DELIVERY_TIMEOUT;

/// The maximum time that a request waits for the owner loop, which first has to load the targets.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);

/// A request to the owner loop.
#[derive(Debug)]
pub(crate) enum Request {
    Targets(Reply<Vec<TargetStatus>>),
    Test(String, Reply<String>),
}

pub(crate) type Reply<T> = oneshot::Sender<Result<T, ApiError>>;

/// Sends requests to a running notifier. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle(pub(crate) mpsc::Sender<Request>);

impl Handle {
    /// Returns the delivery state of each target, sorted by name.
    ///
    /// # Errors
    /// The notifier has stopped or has not read the cluster configuration.
    pub async fn targets(&self) -> Result<Vec<TargetStatus>, ApiError> {
        self.call(Request::Targets, QUEUE_TIMEOUT).await
    }

    /// Sends one test message to a target, and returns a description of the receiver's response.
    ///
    /// # Errors
    /// The target does not exist, the delivery failed, or the notifier has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the delivery.
    pub async fn test(&self, target: String) -> Result<String, ApiError> {
        self.call(|reply| Request::Test(target, reply), QUEUE_TIMEOUT + DELIVERY_TIMEOUT).await
    }

    async fn call<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
        timeout: Duration,
    ) -> Result<T, ApiError> {
        let (reply, response) = oneshot::channel();
        let call = async {
            self.0.send(request(reply)).await.ok()?;
            response.await.ok()
        };
        match tokio::time::timeout(timeout, call).await {
            Ok(Some(result)) => result,
            Ok(None) => Err(ApiError::new(ApiErrorKind::NoLeader, "this node is no longer the leader")),
            Err(_) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                "the leader has not loaded the notification targets; check its log",
            )),
        }
    }
}
