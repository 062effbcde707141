//! Streams a request body into the storage, one part at a time.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt as _;
use proto::AttemptId;
use proto::api::call;
use proto::value::{self, Part, Reference, Upload, UploadStep};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep_until};

use super::encoding::Utf8Check;
use super::{BINARY, PART_WITHIN, STORAGE_WITHIN};
use crate::activity::Activity;
use crate::api::WRITE_WITHIN;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::has_type;
use crate::server::Site;

/// Upper bound on a pause within an upload. A client that stalls holds its memory for this long.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The size of the beginning from which a reference takes its preview, in bytes.
const HEAD_BYTES: usize = 4 << 10;

/// An unread body whose type and declared size are acceptable.
pub(super) struct Source {
    body: Body,
    bytes: u64,
    /// The received bytes that belong to the next part.
    rest: Bytes,
    connection: Arc<Activity>,
}

impl Source {
    /// Checks the headers of an upload.
    pub(super) fn new(headers: &HeaderMap, body: Body, site: &Site) -> ApiResult<Self> {
        let declared = body.size_hint().exact().filter(|_| headers.contains_key(header::CONTENT_LENGTH));
        let Some(bytes) = declared else {
            let detail = "the size of the value is required: add the header Content-Length";
            return Err(Problem::new(StatusCode::LENGTH_REQUIRED, "invalid", detail));
        };
        value::check_size(bytes)?;
        // An HTML form on another site cannot send this type.
        if !has_type(headers, BINARY) {
            let detail = format!("unsupported content type: add the header Content-Type: {BINARY}");
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", detail));
        }
        let mut encodings = headers.get_all(header::CONTENT_ENCODING).iter();
        if encodings.any(|name| !name.as_bytes().eq_ignore_ascii_case(b"identity")) {
            let detail =
                "unsupported content encoding: send the value uncompressed, without Content-Encoding";
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", detail));
        }
        Ok(Self { body, bytes, rest: Bytes::new(), connection: Arc::clone(&site.activity) })
    }

    /// Reads exactly `bytes` bytes.
    async fn read_part(&mut self, bytes: usize) -> ApiResult<Vec<u8>> {
        let deadline = Instant::now() + PART_WITHIN;
        let mut part = Vec::with_capacity(bytes);
        while part.len() < bytes {
            if self.rest.is_empty() {
                self.rest = self.receive(deadline.min(Instant::now() + PAUSE_MAX)).await?;
            }
            let taken = self.rest.len().min(bytes - part.len());
            part.extend_from_slice(&self.rest.split_to(taken));
        }
        Ok(part)
    }

    async fn receive(&mut self, deadline: Instant) -> ApiResult<Bytes> {
        // hyper reaches the end of the input only after it has passed on all data, which has priority here.
        let frame = tokio::select! {
            biased;
            frame = self.body.frame() => frame,
            () = self.connection.input_ended.cancelled() => None,
            () = sleep_until(deadline) => return Err(late()),
        };
        let data = frame.and_then(|frame| frame.ok()?.into_data().ok());
        data.ok_or_else(|| Problem::invalid("the request body is incomplete: retry the request"))
    }
}

fn late() -> Problem {
    let detail = format!(
        "timed out reading the value (the limit is {}s for each {} MiB, or {}s without data): retry the \
         request",
        PART_WITHIN.as_secs(),
        value::PART_BYTES >> 20,
        PAUSE_MAX.as_secs()
    );
    Problem::new(StatusCode::REQUEST_TIMEOUT, "invalid", detail)
}

/// Stores a value and returns its reference. The body is not read before the leader has admitted the upload.
pub(super) async fn store(
    caller: &Caller,
    site: &Site,
    source: Source,
    kind: Option<String>,
    attempt: Option<AttemptId>,
) -> ApiResult<Reference> {
    let permit = site.transfers.begin(&caller.0.who, source.bytes).await?;
    let begin = UploadStep::Begin { bytes: source.bytes, kind, attempt, caller: None };
    let upload = caller.call(WRITE_WITHIN, call::upload_value(Box::new(begin))).await?;
    site.upload.begin(caller.clone(), upload.id);
    let stored = write(caller, site, source, upload).await;
    drop(permit);
    match &stored {
        Ok(_) => site.upload.finish(),
        Err(_) => site.upload.abort().await,
    }
    stored
}

async fn write(caller: &Caller, site: &Site, mut source: Source, upload: Upload) -> ApiResult<Reference> {
    let mut digest = Sha256::new();
    let mut head = Vec::new();
    let mut utf8 = Utf8Check::default();
    let mut index = 0;
    while let Some(bytes) = value::part_bytes(source.bytes, index) {
        let part = source.read_part(bytes as usize).await?;
        utf8.check(&part, index + 1 == value::part_count(source.bytes))?;
        if index == 0 {
            head = part[..part.len().min(HEAD_BYTES)].to_vec();
        }
        let part = site.transfers.hash(&mut digest, part).await?;
        caller.call(STORAGE_WITHIN, call::write_value(upload.id, index, Part(part))).await?;
        index += 1;
    }
    let reference = Reference::new(upload.id, source.bytes, digest.finalize().into(), &head);
    let finish = UploadStep::Finish(reference.clone());
    caller.call(STORAGE_WITHIN, call::upload_value(Box::new(finish))).await?;
    Ok(reference)
}
