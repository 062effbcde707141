//! Uploads and downloads [large values](proto::value).
//!
//! **Invariant:** a transfer shares neither a connection nor the choice of a node with other calls.
//!
//! **Invariant:** no error contains a reference, because that permits reading the value.

mod submit;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clock::{Backoff, Jitter};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use proto::AttemptId;
use proto::api::{self, ApiError, ApiErrorCode, ApiErrorKind, ApiRequest, ApiResponse, Call, call};
use proto::value::{self, PART_BYTES, Part, Reference, UploadStep, ValueId};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) use self::submit::{needs_upload, submit_each};
use crate::{CALL_DEADLINE, CallError, Client, REACH_WITHIN, Repeat, TimeLimits};

/// The timeout for one node's response to a request that carries a part.
const PART_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout for releasing the space of a failed upload. The leader also releases it by itself, but later.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of concurrent requests of one transfer. With two, the network and the storage work in parallel.
const PARTS_IN_FLIGHT: usize = 2;
/// The number of concurrent requests of all transfers of a client. At 4 Mbit/s, they meet their timeout.
const REQUESTS_MAX: usize = 8;
/// The number of times that a value is uploaded if the leader does not know the previous upload.
const UPLOADS_MAX: u32 = 4;
/// The size of the beginning of a value from which a reference takes its preview, in bytes.
const HEAD_BYTES: usize = 8 * 1024;
/// The delays before a request is repeated.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Uploads the payload of a worker task. The leader accepts the reference for a limited time, so prefer
/// [`Client::submit`], which uploads again if necessary.
///
/// # Errors
/// See [`Value::new`] and [`Transfers::upload`].
pub async fn upload(client: &Client, value: Vec<u8>, kind: &str) -> Result<Reference, CallError> {
    Transfers::over(client).upload(&Value::new(value).await?, Purpose::Payload(kind), CALL_DEADLINE).await
}

/// Downloads a value, and verifies it.
///
/// # Errors
/// See [`Transfers::download`].
pub async fn download(client: &Client, reference: &Reference) -> Result<Vec<u8>, CallError> {
    Transfers::over(client).download(reference, CALL_DEADLINE).await
}

/// Returns true if a transfer that has failed with `error` may succeed later.
pub fn is_temporary(error: &CallError) -> bool {
    error.is_transient() || error.kind() == Some(ApiErrorKind::Full) || is_stale(error)
}

/// Returns true if `error` means that a value has expired, or is missing or corrupt.
pub fn is_lost(error: &CallError) -> bool {
    matches!(error, CallError::Api(ApiError { code: Some(ApiErrorCode::LostValue), .. }))
}

fn is_stale(error: &CallError) -> bool {
    matches!(error, CallError::Api(ApiError { code: Some(ApiErrorCode::StaleValue), .. }))
}

/// A value that is ready for uploading. Clones share the content.
#[derive(Clone)]
pub struct Value {
    content: Arc<Vec<u8>>,
    digest: [u8; 32],
}

impl Value {
    /// Checks a value, and computes its digest on a blocking thread.
    ///
    /// # Errors
    /// The value is empty, too large or not UTF-8.
    pub async fn new(content: Vec<u8>) -> Result<Self, ApiError> {
        value::check_size(content.len() as u64)?;
        blocking(move || match str::from_utf8(&content) {
            Ok(_) => Ok(Self { digest: Sha256::digest(&content).into(), content: Arc::new(content) }),
            Err(error) => {
                Err(ApiError::new(ApiErrorKind::Invalid, format!("a large value must be text: {error}")))
            }
        })
        .await
    }

    /// Returns the size of the value, in bytes.
    pub fn bytes(&self) -> u64 {
        self.content.len() as u64
    }

    fn part(&self, index: u32) -> Part {
        Part(self.content.chunks(PART_BYTES as usize).nth(index as usize).unwrap_or_default().to_vec())
    }

    fn reference(&self, id: ValueId) -> Reference {
        Reference::new(id, self.bytes(), self.digest, &self.content[..self.content.len().min(HEAD_BYTES)])
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} bytes)", self.bytes())
    }
}

/// The use of an upload, which determines the space that it can take.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// The payload of a task of this kind.
    Payload(&'a str),
    /// The result of this running attempt.
    Result(AttemptId),
}

/// The state that the transfers of a client share.
#[derive(Debug)]
pub(crate) struct Route {
    /// Selects the node, so that a node whose storage fails does not make a worker's syncs switch nodes.
    current: Arc<AtomicUsize>,
    requests: Semaphore,
}

impl Default for Route {
    fn default() -> Self {
        Self { current: Arc::default(), requests: Semaphore::new(REQUESTS_MAX) }
    }
}

type Response = BoxFuture<'static, Result<ApiResponse, CallError>>;

/// Transfers values through the nodes of a client, or through the node in this process. Cheap to clone.
#[derive(Clone)]
pub struct Transfers(Arc<dyn Fn(ApiRequest, Duration) -> Response + Send + Sync>);

impl Transfers {
    /// Uses `send` for each request. It must enforce the given timeout.
    pub fn new(send: impl Fn(ApiRequest, Duration) -> Response + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    /// Uses the nodes of `client`. After a temporary error, the next request goes to another node.
    pub fn over(client: &Client) -> Self {
        let client = Client { current: Arc::clone(&client.transfers.current), ..client.clone() };
        Self::new(move |request, timeout| Box::pin(send_once(client.clone(), request, timeout)))
    }

    /// Uploads a value, from the beginning again if the leader changes. Each request is repeated for
    /// `retry_for` after [temporary](is_temporary) errors.
    ///
    /// # Errors
    /// The cluster has no storage, no space or a feature level below 7, or all nodes run an older release.
    /// See [`CallError`] for other errors.
    ///
    /// # Cancel safety
    /// If the future is dropped, the upload occupies space until it expires.
    pub async fn upload(
        &self,
        value: &Value,
        purpose: Purpose<'_>,
        retry_for: Duration,
    ) -> Result<Reference, CallError> {
        let mut uploads = 1;
        loop {
            match Box::pin(self.upload_once(value, purpose, retry_for)).await {
                Err(error) if is_stale(&error) && uploads < UPLOADS_MAX => uploads += 1,
                result => return result,
            }
        }
    }

    /// Downloads a value, and verifies its length and its digest. Each request is repeated for `retry_for`
    /// after [temporary](is_temporary) errors.
    ///
    /// # Errors
    /// The value is [lost](is_lost), or all nodes run an older release. See [`CallError`] for other errors.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn download(&self, reference: &Reference, retry_for: Duration) -> Result<Vec<u8>, CallError> {
        let mut parts = stream::iter(0..value::part_count(reference.bytes))
            .map(|index| self.read(reference, index, retry_for).boxed())
            .buffered(PARTS_IN_FLIGHT);
        let mut content = Vec::with_capacity(reference.bytes as usize);
        while let Some(Part(part)) = parts.try_next().await? {
            content.extend_from_slice(&part);
        }
        let expected = reference.digest;
        let verified = blocking(move || {
            let is_intact = <[u8; 32]>::from(Sha256::digest(&content)) == expected;
            if is_intact { Ok(content) } else { Err(value::lost("is corrupt: its SHA-256 digest differs")) }
        });
        Ok(verified.await?)
    }

    async fn read(&self, reference: &Reference, index: u32, retry_for: Duration) -> Result<Part, CallError> {
        let read = || call::read_value(Box::new(reference.clone()), index);
        let part = self.call(PART_TIMEOUT, retry_for, read).await?;
        if value::part_bytes(reference.bytes, index) != Some(part.0.len() as u64) {
            return Err(value::lost(format_args!("is corrupt: part {index} has another size")).into());
        }
        Ok(part)
    }

    async fn upload_once(
        &self,
        value: &Value,
        purpose: Purpose<'_>,
        retry_for: Duration,
    ) -> Result<Reference, CallError> {
        let (kind, attempt) = match purpose {
            Purpose::Payload(kind) => (Some(kind.to_owned()), None),
            Purpose::Result(attempt) => (None, Some(attempt)),
        };
        let begin = UploadStep::Begin { bytes: value.bytes(), kind, attempt, caller: None };
        let id = self.step(begin, CALL_DEADLINE, retry_for).await?;
        let result = self.complete(id, value, retry_for).await;
        if result.as_ref().is_err_and(|error| !is_stale(error)) {
            drop(self.step(UploadStep::Abort(id), ABORT_TIMEOUT, Duration::ZERO).await);
        }
        result
    }

    /// Writes the parts of an open upload, and finishes it.
    async fn complete(
        &self,
        id: ValueId,
        value: &Value,
        retry_for: Duration,
    ) -> Result<Reference, CallError> {
        let write = |index| {
            let create = move || call::write_value(id, index, value.part(index));
            self.call(PART_TIMEOUT, retry_for, create).boxed()
        };
        let writes = stream::iter(0..value::part_count(value.bytes())).map(write);
        writes.buffer_unordered(PARTS_IN_FLIGHT).try_collect::<()>().await?;
        let reference = value.reference(id);
        // The leader reads its storage before it responds.
        self.step(UploadStep::Finish(reference.clone()), PART_TIMEOUT, retry_for).await?;
        Ok(reference)
    }

    async fn step(
        &self,
        step: UploadStep,
        timeout: Duration,
        retry_for: Duration,
    ) -> Result<ValueId, CallError> {
        Ok(self.call(timeout, retry_for, || call::upload_value(Box::new(step.clone()))).await?.id)
    }

    /// Sends a request until it succeeds, fails permanently, or has failed for `retry_for`.
    async fn call<T>(
        &self,
        timeout: Duration,
        retry_for: Duration,
        create: impl Fn() -> Call<T>,
    ) -> Result<T, CallError> {
        let mut backoff = BACKOFF.jittered(Jitter::random());
        let mut failed_at = None;
        loop {
            let Call { request, result } = create();
            let error = match (self.0)(request, timeout).await.and_then(|response| Ok(result(response)?)) {
                Err(error) if is_temporary(&error) && !is_stale(&error) => error,
                outcome => return outcome,
            };
            // Counting from the first failure leaves time for another node after one that hangs.
            let failing_for = failed_at.get_or_insert_with(Instant::now).elapsed();
            let pause = backoff.next_delay();
            if failing_for + pause >= retry_for {
                return Err(error);
            }
            tokio::time::sleep(pause).await;
        }
    }
}

impl fmt::Debug for Transfers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transfers")
    }
}

/// Sends a request to one node, and selects another for the next request if this one fails temporarily.
async fn send_once(client: Client, request: ApiRequest, timeout: Duration) -> Result<ApiResponse, CallError> {
    // The semaphore is never closed.
    let _permit = client.transfers.requests.acquire().await;
    let turn = client.current.load(Ordering::Relaxed);
    let now = Instant::now();
    let limits =
        TimeLimits { deadline: now + timeout, reach_by: now + REACH_WITHIN, attempt: timeout, target: None };
    // A request that is not repeated is never recreated.
    let response = client.send(limits, Repeat::No, request, &|| call::status().request).await?;
    if api::failure(&response).is_some_and(|error| is_temporary(&error.clone().into())) {
        client.next_address(turn);
    }
    Ok(response)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    lifecycle::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(ApiError::new(ApiErrorKind::Internal, format!("cannot compute the digest of a value: {error}")))
    })
}
