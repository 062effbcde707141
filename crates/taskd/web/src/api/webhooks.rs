//! `/v1/webhooks`: deliveries that start jobs.
//!
//! **Invariant** until a delivery is verified, the response does not depend on the webhook in its path.

use std::sync::Arc;

use access::Verified;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use client::draw_id;
use http_body_util::BodyExt as _;
use proto::api::call;
use proto::job::JobName;
use proto::webhook::{self, BODY_BYTES_MAX, Delivery, DeliveryRequest};

use super::route::routes;
use super::{READ_WITHIN, WRITE_WITHIN, submit};
use crate::backend::Session;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::server::Site;

routes! {
    post "/v1/webhooks/{name}" => deliver;
}

/// Starts the job of a webhook.
///
/// The request needs the signature or token of the webhook's scheme instead of a bearer token. Its body can
/// have any content type, and up to 1 MiB.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/webhooks/{name}",
    params(("name" = String, Path, description = "Name of the webhook in the access rules", example = "push")),
    request_body(content = Object, example = json!({"ref": "refs/heads/main"})),
    responses(
        (status = 201, description = "The run was accepted", body = submit::Accepted),
        (status = 200, description = "An earlier delivery has started the run", body = submit::Accepted),
        (status = 204, description = "The delivery is a ping, which starts nothing"),
    ),
))]
async fn deliver(request: Request) -> ApiResult<Response> {
    let (parts, body) = request.into_parts();
    let site = Site::of(&parts)?.clone();
    let name = parts.uri.path().rsplit('/').next().unwrap_or_default().to_owned();
    let check = |body| verify(&site, name.clone(), parts, body);
    let (session, Verified { job, digest, event, is_ping }, body) =
        Box::pin(site.intake.run(site.backend.peer(), receive(body), check)).await?;
    let job = job.parse::<JobName>().map_err(|error| Problem::invalid(error.to_string()))?;
    if is_ping {
        return ping(&Caller(session), job, &body).await;
    }
    let waiting = site.intake.hold(&session.who, body.len())?;
    let _reservation = site.budgets.of(None).reserve(&session.who, body.len()).await?;
    drop(waiting);
    let delivery = Delivery { webhook: name, event: event.filter(|event| webhook::is_label(event)), body };
    let request = Box::new(DeliveryRequest { id: draw_id(), job, digest, delivery });
    submit::respond(Caller(session).call(WRITE_WITHIN, call::deliver_webhook(request)).await?, None)
}

/// Responds to GitHub's test of a new webhook with the mistakes that would make the first real event fail.
async fn ping(caller: &Caller, job: JobName, body: &[u8]) -> ApiResult<Response> {
    if body.starts_with(b"payload=") {
        return Err(Problem::invalid("the delivery is a form: select the content type application/json"));
    }
    caller.call(READ_WITHIN, call::jobs(Some(job))).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Reads a body. Its memory grows only as data arrives, because the declared length proves nothing.
async fn receive(mut body: Body) -> ApiResult<Vec<u8>> {
    let too_large = || {
        let detail = format!("the delivery is too large (the limit is {BODY_BYTES_MAX} bytes)");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", detail)
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Problem::invalid("the request body is incomplete: retry the request"))?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

/// Verifies a delivery, a large one on a blocking thread, and returns its body.
async fn verify(
    site: &Site,
    name: String,
    parts: Parts,
    body: Vec<u8>,
) -> ApiResult<(Session, Verified, Vec<u8>)> {
    let (backend, budget, headers) = (Arc::clone(&site.backend), &site.intake.budget, parts.headers);
    let reservation = budget.reserve("", body.len()).await?;
    let check = move || {
        let header = |name: &str| std::str::from_utf8(headers.get(name)?.as_bytes()).ok();
        let (session, verified) = backend.enter_webhook(&name, &header, &body)?;
        Some((session, verified, body))
    };
    budget.parse(reservation, check).await?.0.ok_or_else(|| {
        let detail = "the delivery was not authenticated; an operator finds the reason with taskd audit";
        Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", detail)
    })
}
