//! Streams a value from the storage, one part at a time.
//!
//! **Invariant** the last part of a whole value is sent only if the digest matches, so a client that receives
//! `Content-Length` bytes has the right ones.

use std::io;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use proto::api::{ApiError, ApiErrorCode, call};
use proto::value::{self, PART_BYTES, Reference};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::{BINARY, PART_WITHIN, STORAGE_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::server::Site;
use crate::sse;
use crate::transfers::Permit;

/// A download that has its memory.
pub(super) struct Download {
    caller: Caller,
    site: Site,
    reference: Reference,
    /// The number of bytes to send.
    length: u64,
    /// The index of the next part.
    index: u32,
    digest: Sha256,
    permit: Arc<Permit>,
}

/// A part that counts against the memory of transfers until the connection has written it.
struct Charged {
    part: Vec<u8>,
    _permit: Arc<Permit>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.part
    }
}

impl Download {
    /// Waits for the memory to send up to `bytes_max` bytes of a value.
    pub(super) async fn begin(
        caller: Caller,
        site: Site,
        reference: Reference,
        bytes_max: u64,
    ) -> ApiResult<Self> {
        let permit = Arc::new(site.transfers.begin(&caller.0.who, reference.bytes).await?);
        let length = reference.bytes.min(bytes_max);
        Ok(Self { caller, site, reference, length, index: 0, digest: Sha256::new(), permit })
    }

    /// Reads the first part, and returns a response that streams the others. `name` is the file's name.
    pub(super) async fn respond(mut self, name: &str) -> Result<Response, ApiError> {
        if self.site.transfers.suspects.contains(self.reference.id) {
            self.verify().await?;
        }
        let first = self.next_chunk().await?;
        let length = self.length;
        let bytes = self.reference.bytes;
        let others = stream::try_unfold(self, async |mut download| {
            if download.is_complete() {
                return Ok(None);
            }
            match download.next_chunk().await {
                Ok(chunk) => Ok(Some((chunk, download))),
                Err(error) => Err(download.fail(error)),
            }
        });
        let body = Body::from_stream(stream::iter([Ok(first)]).chain(others));
        Ok(attachment(body, length, bytes, name))
    }

    /// Reads all requested parts without sending them, and returns to the beginning.
    async fn verify(&mut self) -> Result<(), ApiError> {
        while !self.is_complete() {
            self.next_part().await?;
        }
        if self.is_whole() {
            self.site.transfers.suspects.remove(self.reference.id);
        }
        self.index = 0;
        self.digest = Sha256::new();
        Ok(())
    }

    /// Returns the error that aborts the connection.
    fn fail(&self, error: ApiError) -> io::Error {
        if error.code == Some(ApiErrorCode::LostValue) {
            self.site.transfers.suspects.insert(self.reference.id);
        }
        io::Error::other(error.message)
    }

    async fn next_chunk(&mut self) -> Result<Bytes, ApiError> {
        let wanted = self.length.saturating_sub(self.offset());
        let mut part = self.next_part().await?;
        part.truncate(wanted as usize);
        // The deadline also covers reading the following part, which is not the client's fault.
        self.site.activity.respond_by(Instant::now() + PART_WITHIN + STORAGE_WITHIN);
        Ok(Bytes::from_owner(Charged { part, _permit: Arc::clone(&self.permit) }))
    }

    async fn next_part(&mut self) -> Result<Vec<u8>, ApiError> {
        let read = call::read_value(Box::new(self.reference.clone()), self.index);
        let mut part = self.caller.call_api(STORAGE_WITHIN, read).await?.0;
        if value::part_bytes(self.reference.bytes, self.index) != Some(part.len() as u64) {
            return Err(value::lost("is corrupt in the storage: a part has the wrong size"));
        }
        self.index += 1;
        if self.is_whole() {
            part = self.site.transfers.hash(&mut self.digest, part).await?;
            if self.is_complete() && self.digest.clone().finalize()[..] != self.reference.digest {
                return Err(value::lost("is corrupt in the storage: its digest does not match"));
            }
        }
        Ok(part)
    }

    fn offset(&self) -> u64 {
        u64::from(self.index) * PART_BYTES
    }

    fn is_complete(&self) -> bool {
        self.offset() >= self.length
    }

    /// Returns true if the download reads every part, so that it can verify the digest.
    fn is_whole(&self) -> bool {
        value::part_count(self.length) == value::part_count(self.reference.bytes)
    }
}

/// Returns a response with up to `bytes_max` bytes of a value that its task contains.
pub(super) fn inline(value: &[u8], bytes_max: u64, name: &str) -> Response {
    let bytes = value.len() as u64;
    let length = bytes.min(bytes_max);
    attachment(Body::from(value[..length as usize].to_vec()), length, bytes, name)
}

/// Returns a response that browsers only save, and that other sites cannot embed. Submitters choose the
/// content, which must not run with the rights of an operator who opens it.
fn attachment(body: Body, length: u64, bytes: u64, name: &str) -> Response {
    let fixed = [
        (header::CONTENT_TYPE.as_str(), BINARY),
        (header::CONTENT_SECURITY_POLICY.as_str(), "default-src 'none'; frame-ancestors 'none'; sandbox"),
        ("cross-origin-resource-policy", "same-origin"),
        sse::UNBUFFERED,
    ];
    let variable = [
        (header::CONTENT_LENGTH.as_str(), length.to_string()),
        (header::CONTENT_DISPOSITION.as_str(), format!("attachment; filename=\"{name}.txt\"")),
        ("taskd-bytes", bytes.to_string()),
    ];
    (fixed, variable, body).into_response()
}
