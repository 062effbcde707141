//! Large values: `/v1/values`, and the payload and the result of a task.

mod download;
mod encoding;
mod upload;

use std::time::Duration;

use access::Role;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::{Extension, Json};
use proto::AttemptId;
use proto::api::ApiError;
use proto::task::TaskView;
use proto::value::Reference;
use serde::{Deserialize, Serialize};
use view::{Content, Field};

use self::download::Download;
use super::route::routes;
use super::tasks;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Body, Named, QueryParams, Unread};
use crate::server::Site;

/// The content type of a value.
const BINARY: &str = "application/octet-stream";

/// The timeout for storing or reading one part.
const STORAGE_WITHIN: Duration = Duration::from_secs(30);

/// Time within which a client has to send or receive each part. It requires about 35 kB/s.
const PART_WITHIN: Duration = Duration::from_secs(60);

routes! {
    post "/v1/values" => create, value(UploadValue);
    post "/v1/values/read" => read, options(ReadValue);
    get "/v1/tasks/{id}/payload" => payload;
    get "/v1/tasks/{id}/result" => result;
}

/// The bytes of a value.
#[cfg(feature = "schema")]
#[derive(utoipa::ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "the type only describes bodies in the OpenAPI document")]
struct Binary(Vec<u8>);

/// The purpose of an upload, which determines the space that it can use.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Purpose {
    /// Kind of the task whose payload the value becomes.
    kind: Option<String>,
    /// The running attempt whose result or decision needs the value: `TASK.NUMBER`.
    #[cfg_attr(feature = "schema", param(pattern = "^[0-9a-f]{32}\\.[0-9]{1,9}$"))]
    attempt: Option<String>,
}

/// A stored value.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Uploaded {
    /// The text to submit as a payload or a result. It permits reading the value, so keep it out of logs.
    reference: String,
    /// The size of the value, in bytes.
    bytes: u64,
    /// The SHA-256 digest of the value, as hexadecimal digits.
    sha256: String,
}

/// Uploads a payload or a result of up to 32 MiB.
///
/// The reference must be submitted within 15 minutes. If the submission fails with the code `stale_value`,
/// upload the value again.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/values",
    params(Purpose),
    request_body(content = inline(Binary), content_type = "application/octet-stream"),
    responses(
        (status = 201, description = "The value is stored", body = Uploaded),
        (
            status = 411,
            description = "The request has no `Content-Length`",
            body = Problem,
            content_type = "application/problem+json",
        ),
    ),
))]
async fn create(
    caller: Caller,
    Extension(site): Extension<Site>,
    QueryParams(purpose): QueryParams<Purpose>,
    headers: HeaderMap,
    body: Unread,
) -> ApiResult<(StatusCode, Json<Uploaded>)> {
    let attempt = purpose.attempt.as_deref().map(parse_attempt).transpose()?;
    let source = upload::Source::new(&headers, body.into_stream(), &site)?;
    let reference = upload::store(&caller, &site, source, purpose.kind, attempt).await?;
    let uploaded =
        Uploaded { reference: reference.text(), bytes: reference.bytes, sha256: reference.sha256() };
    Ok((StatusCode::CREATED, Json(uploaded)))
}

fn parse_attempt(text: &str) -> ApiResult<AttemptId> {
    let parse = |(task, number): (&str, &str)| {
        Some(AttemptId { task: task.parse().ok()?, number: number.parse().ok()? })
    };
    let attempt = text.split_once('.').and_then(parse);
    attempt.ok_or_else(|| Problem::invalid("invalid attempt: expected TASK.NUMBER, with the full task ID"))
}

/// The value to download.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct ValueRequest {
    /// The whole text of a payload or result that begins with `taskd-value:`.
    reference: String,
}

/// Downloads a large value.
///
/// A failure after the response has begun aborts the connection: repeat the request. Status 404 with the code
/// `lost_value` means that the value has expired, or is missing or corrupt.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/values/read",
    request_body(content = ValueRequest),
    responses((
        status = 200,
        description = "The value",
        body = inline(Binary),
        content_type = "application/octet-stream",
    )),
))]
async fn read(
    caller: Caller,
    Extension(site): Extension<Site>,
    Body(request): Body<ValueRequest>,
) -> ApiResult<Response> {
    let reference = Reference::try_from(request.reference).map_err(Problem::invalid)?;
    let download = Download::begin(caller, site, reference, u64::MAX).await?;
    Ok(download.respond("value").await?)
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Preview {
    /// Return at most this many bytes from the beginning. The last character may be incomplete.
    bytes_max: Option<u64>,
}

/// Returns the payload of a retained or archived task, whether it is large or not.
///
/// Status 404 with the code `lost_value` means that a large payload has expired, or is missing or corrupt.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/payload",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits"), Preview),
    responses((
        status = 200,
        description = "The payload",
        body = inline(Binary),
        content_type = "application/octet-stream",
        headers(("taskd-bytes" = u64, description = "Size of the whole payload")),
    )),
))]
async fn payload(
    caller: Caller,
    Extension(site): Extension<Site>,
    Named(id): Named<String>,
    QueryParams(preview): QueryParams<Preview>,
) -> ApiResult<Response> {
    of_task(caller, site, id, Field::Payload, preview).await
}

/// Returns the result of a retained or archived task, whether it is large or not.
///
/// Status 404 with the code `lost_value` means that a large result has expired, or is missing or corrupt.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/result",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits"), Preview),
    responses((
        status = 200,
        description = "The result",
        body = inline(Binary),
        content_type = "application/octet-stream",
        headers(("taskd-bytes" = u64, description = "Size of the whole result")),
    )),
))]
async fn result(
    caller: Caller,
    Extension(site): Extension<Site>,
    Named(id): Named<String>,
    QueryParams(preview): QueryParams<Preview>,
) -> ApiResult<Response> {
    of_task(caller, site, id, Field::Result, preview).await
}

async fn of_task(
    caller: Caller,
    site: Site,
    id: String,
    field: Field,
    preview: Preview,
) -> ApiResult<Response> {
    let task = tasks::task(&caller, id).await?;
    let bytes_max = preview.bytes_max.unwrap_or(u64::MAX);
    let name = format!("{}-{field}", task.id);
    match field.content(&task) {
        Ok(Content::Inline(bytes)) => Ok(download::inline(bytes, bytes_max, &name)),
        Ok(Content::Large(reference)) => {
            let download = Download::begin(caller, site, reference, bytes_max).await?;
            Ok(download.respond(&name).await.map_err(|error| field.explain(&task, error))?)
        }
        Err(_) if is_redacted(&caller, &task) => {
            let message =
                format!("permission denied: only a task's owner and operators can read its {field}");
            Err(ApiError::forbidden(message).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns true if the node has certainly removed the content of the task. This only selects the error.
fn is_redacted(Caller(session): &Caller, task: &TaskView) -> bool {
    let grants = session.permits.grants();
    session.role < Role::Operator
        && task.spec.owner.as_deref() != Some(&session.who)
        && grants.view.is_empty()
        && grants.approve.is_empty()
}
