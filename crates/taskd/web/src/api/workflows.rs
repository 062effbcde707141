//! The messages, published values and histories of workflows.

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use client::draw_id;
use proto::api::{ApiError, call};
use proto::job::{RunQuery, RunView};
use proto::task::TaskState;
use proto::workflow::Message;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use task_spec::raw;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN, WRITE_WITHIN, parse};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Named, Unread, read_fields};

routes! {
    post "/v1/tasks/{id}/messages/{topic}" => send, options(SendMessage);
    post "/v1/messages/{topic}" => send_or_start, tasks(SendOrStart);
    get "/v1/runs/{id}/published/{name}" => published;
    get "/v1/runs/{id}/replay" => replay;
}

/// The path of a request that names a task and one of its signals, topics or values.
pub(super) type IdAndName = Result<Path<(String, String)>, PathRejection>;

pub(super) fn id_and_name(path: IdAndName) -> ApiResult<(String, String)> {
    path.map(|Path(segments)| segments)
        .map_err(|_| Problem::invalid("the URL path is not valid UTF-8: percent-encode the name as UTF-8"))
}

/// Returns the field `value` of a body as text, which preserves its digits, and the other fields.
pub(super) fn value_and_fields<T: DeserializeOwned>(json: &RawValue) -> ApiResult<(String, T)> {
    let invalid = |error: raw::InvalidJson| Problem::invalid(error.to_string());
    let mut fields = raw::fields(json).map_err(invalid)?;
    let value = fields.remove("value").map(raw::compact).transpose().map_err(invalid)?;
    let value = value.map_or_else(|| "null".to_owned(), |json| String::from_utf8_lossy(&json).into_owned());
    Ok((value, read_fields(fields)?))
}

/// The content of a message.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewMessage {
    /// Value that the workflow receives: any JSON, up to 16 KiB.
    #[serde(default)]
    #[expect(dead_code, reason = "the handler takes the value as text, which preserves its digits")]
    value: Option<Value>,
    /// Key that makes the request safe to retry, up to 128 bytes. A message with the key of an earlier one is not stored.
    key: Option<String>,
}

/// Sends a message to a workflow.
///
/// The workflow receives the messages of a topic in the order of their sequence numbers.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/messages/{topic}",
    operation_id = "send_message",
    params(
        ("id" = String, Path, description = "ID of the workflow, or a prefix of at least 4 digits"),
        ("topic" = String, Path, description = "Topic of the message", example = "items"),
    ),
    request_body(content = NewMessage, example = json!({"value": {"item": "tea"}, "key": "click-17"})),
    responses((status = 200, description = "The stored message", body = proto::workflow::MessageReceipt)),
))]
async fn send(caller: Caller, path: IdAndName, body: Unread) -> ApiResult<JsonResponse> {
    let (id, topic) = id_and_name(path)?;
    let message = body.json(move |json| {
        let (value, NewMessage { key, .. }) = value_and_fields(json)?;
        Ok(Message { topic, value, key: key.unwrap_or_else(|| draw_id().to_string()), by: None })
    });
    let message = message.await?;
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::send_message(id, message)).await?))
}

/// A message, and the workflow that it starts if none is open.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct StartingMessage {
    /// The task document of a workflow with a `unique` key.
    #[cfg_attr(feature = "schema", schema(value_type = Object))]
    #[expect(dead_code, reason = "the handler parses the document like a submission")]
    task: IgnoredAny,
    /// Value that the workflow receives: any JSON, up to 16 KiB.
    #[serde(default)]
    #[expect(dead_code, reason = "the handler takes the value as text, which preserves its digits")]
    value: Option<Value>,
    /// Key that makes the request safe to retry, up to 128 bytes.
    key: Option<String>,
}

/// Sends a message to the open workflow with a unique key, or else starts one.
///
/// If the workflow finishes without reading the message, and was not cancelled, the next one receives it.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/messages/{topic}",
    params(("topic" = String, Path, description = "Topic of the message", example = "items")),
    request_body(content = StartingMessage, example = json!({
        "task": {"kind": "shop.cart", "worker": true, "workflow": true, "unique": "customer-7"},
        "value": {"item": "tea"},
        "key": "click-17",
    })),
    responses((status = 200, description = "The message is stored", body = proto::workflow::Recipient)),
))]
async fn send_or_start(caller: Caller, Named(topic): Named<String>, body: Unread) -> ApiResult<JsonResponse> {
    let request = body.json(move |json| {
        let (value, StartingMessage { key, .. }) = value_and_fields(json)?;
        let task = parse::fields(json)?.remove("task").unwrap_or(RawValue::NULL);
        let task = parse::task(task, None, None).map_err(|problem| problem.within("task"))??;
        let message = Message { topic, value, key: key.unwrap_or_else(|| draw_id().to_string()), by: None };
        message.check().map_err(Problem::invalid)?;
        Ok((Box::new(task.spec), message))
    });
    let (task, message) = request.await?;
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::send_or_start(task, message)).await?))
}

/// Returns the arguments and the history of an unfinished workflow, as its next decision would receive them.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/runs/{id}/replay",
    params(("id" = String, Path, description = "ID of the workflow, or a prefix of at least 4 digits")),
    responses((status = 200, description = "A start without an attempt", body = proto::worker::WorkerStart)),
))]
async fn replay(caller: Caller, Named(id): Named<String>) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(READ_WITHIN, call::replay(id)).await?))
}

/// A published value, and the state of its workflow.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Published {
    /// The state of the workflow.
    state: TaskState,
    /// The latest value as JSON text. Not set if the workflow has not published one.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

/// Returns the latest value that a workflow has published under a name.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/runs/{id}/published/{name}",
    params(
        ("id" = String, Path, description = "ID of the workflow, or a prefix of at least 4 digits"),
        ("name" = String, Path, description = "Name of the value", example = "status"),
    ),
    responses((status = 200, description = "The value, if there is one", body = Published)),
))]
async fn published(caller: Caller, path: IdAndName) -> ApiResult<JsonResponse> {
    let (id, name) = id_and_name(path)?;
    let query = RunQuery { omits_steps: true, ..RunQuery::default() };
    let RunView { task, workflow, .. } = caller.call(READ_WITHIN, call::run(id, query)).await?;
    if !task.spec.rules().workflow {
        return Err(Problem::invalid(format!(
            "task {} is not a workflow, so it publishes no values",
            task.id
        )));
    }
    let mut workflow = workflow.unwrap_or_default();
    if workflow.is_hidden {
        let message =
            "permission denied: only the owner of a workflow and operators can read its published values";
        return Err(ApiError::forbidden(message.to_owned()).into());
    }
    Ok(JsonResponse::new(&Published { state: task.state, value: workflow.published.remove(&name) }))
}
