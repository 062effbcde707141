//! Deliveries of incoming webhooks. The receiving node verifies a delivery, and the leader stores it with the
//! run that it starts.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::{ApiError, ApiErrorKind, Submission};
use crate::job::{self, JobName};
use crate::task::{Rules, TaskSpec};

/// The maximum size of a delivery's body, in bytes. It holds a push that lists about 15,000 paths.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// The maximum length of a webhook's name and of an event type, in bytes.
pub const LABEL_BYTES_MAX: usize = 64;

/// The content of a delivery, which the commands of its run receive.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The name of the webhook.
    pub webhook: String,
    /// The event type from the sender's header, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The body, as it was received.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// Omits the body, which is large and may be confidential.
impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery").field("webhook", &self.webhook).finish_non_exhaustive()
    }
}

/// A request to start a webhook's job for a verified delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRequest {
    /// A random ID for the run.
    pub id: TaskId,
    /// The job of the webhook.
    pub job: JobName,
    /// The digest of the authenticated content that identifies a repeated delivery.
    pub digest: String,
    /// The content.
    pub delivery: Delivery,
}

impl DeliveryRequest {
    /// Returns the run, which belongs to the webhook. Its idempotency key is scoped to that owner, so no
    /// other caller can take it first.
    ///
    /// # Errors
    /// The delivery exceeds a limit.
    pub fn submission(&self) -> Result<Submission, ApiError> {
        let Delivery { webhook, event, body } = &self.delivery;
        if body.len() > BODY_BYTES_MAX || !is_label(webhook) || !event.as_deref().is_none_or(is_label) {
            let message = "the delivery is too large, or has an invalid webhook name or event type";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        let owner = format!("{OWNER_PREFIX}{webhook}");
        let spec = TaskSpec {
            idempotency_key: Some(format!("{owner}:{}", self.digest)),
            owner: Some(owner.into()),
            rules: Some(Box::new(Rules { job: Some(self.job.clone()), ..Rules::default() })),
            ..TaskSpec::new(job::KIND, Vec::new())
        };
        Ok(Submission { id: self.id, spec })
    }
}

/// The prefix of the owner of a webhook's runs.
const OWNER_PREFIX: &str = "webhook:";

/// Returns true if a webhook has started this run.
pub fn has_started(spec: &TaskSpec) -> bool {
    spec.owner.as_deref().is_some_and(|owner| owner.starts_with(OWNER_PREFIX))
}

/// Returns true if `text` can be the name of a webhook or an event type, such as `Push Hook`.
pub fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b" ._-".contains(&byte);
    (1..=LABEL_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}
