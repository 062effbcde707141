//! Task submission: `POST /v1/tasks` and `PUT /v1/tasks/ID`.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Submission, Submitted, call};
use serde::Serialize;
use task_spec::graph;

use super::WRITE_WITHIN;
use super::parse::{self, Checked, Graph, Tasks};
use super::route::routes;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Named, Unread};

routes! {
    put "/v1/tasks/{id}" => one, tasks(Submit);
    post "/v1/tasks" => many, tasks(Submit);
}

/// Header with a key that makes a repeated submission safe.
const KEY: &str = "idempotency-key";

/// Timeout for comparing repeated submissions with the existing tasks. The response is valid without the result.
const COMPARE_WITHIN: Duration = Duration::from_secs(3);

/// Result of submitting one task.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(super) struct Accepted {
    /// Task ID. Null if the task was rejected.
    id: Option<TaskId>,
    /// True if a task with the same ID or idempotency key was submitted earlier.
    existing: bool,
    /// Whether the submitted task differs from the existing task with the same idempotency key. The existing task is unchanged in
    /// either case. Omitted if the tasks were not compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    differs: Option<bool>,
    /// Reason why the task was rejected. Only present in batch responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ApiError>,
}

impl Accepted {
    fn new(submitted: Submitted, differs: Option<bool>) -> Self {
        match submitted {
            Submitted::Accepted { id } => Self { id: Some(id), ..Self::default() },
            Submitted::Existing { id, .. } => Self { id: Some(id), existing: true, differs, error: None },
            Submitted::Refused(error) => Self { error: Some(error), ..Self::default() },
        }
    }
}

/// Results of a batch submission, in request order.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(super) struct Batch {
    tasks: Vec<Accepted>,
    /// IDs of the accepted tasks that have a `ref`, keyed by that name. Omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    refs: BTreeMap<String, TaskId>,
}

/// Submits a task with a client-generated ID of 32 hexadecimal digits. The request is safe to retry.
#[cfg_attr(feature = "schema", utoipa::path(
    put,
    path = "/v1/tasks/{id}",
    params(
        ("id" = TaskId, Path, description = "Randomly generated task ID"),
        (
            "idempotency-key" = Option<String>,
            Header,
            description = "Key that prevents a repeated request from creating a second task",
        ),
    ),
    request_body(
        content = ref("#/components/schemas/NewTask"),
        example = json!({"command": ["sh", "-c", "echo hi"], "name": "hello"}),
    ),
    responses(
        (status = 201, description = "The task was accepted", body = Accepted),
        (status = 200, description = "The task was already submitted", body = Accepted),
    ),
))]
async fn one(
    caller: Caller,
    Named(id): Named<TaskId>,
    headers: HeaderMap,
    body: Unread,
) -> ApiResult<Response> {
    let key = key(&headers);
    let task = body.json(move |json| parse::task(json, Some(id), key?)).await?;
    alone(&caller, task).await
}

/// Submits one task, or a batch: `{"tasks": […]}`.
///
/// Each task in a batch is accepted or rejected individually, and can refer to other tasks in `after` by their `ref`. With
/// `Idempotency-Key`, the request is safe to retry.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks",
    params(
        (
            "idempotency-key" = Option<String>,
            Header,
            description = "Key that prevents a repeated request from creating the tasks again",
        ),
    ),
    request_body(
        content = ref("#/components/schemas/NewTasks"),
        example = json!({"command": ["sh", "-c", "echo hi"], "name": "hello"}),
    ),
    responses(
        (status = 201, description = "The task was accepted", body = Accepted),
        (
            status = 200,
            description = "The results of a batch, or a single task that was already submitted",
            body = ref("#/components/schemas/Answers"),
        ),
    ),
))]
async fn many(caller: Caller, headers: HeaderMap, body: Unread) -> ApiResult<Response> {
    let key = key(&headers);
    let Graph { items, rejected } = match body.json(move |json| parse::tasks(json, key?)).await? {
        Tasks::One(task) => return alone(&caller, *task).await,
        Tasks::Several(graph) => graph,
    };
    let (origins, tasks): (Vec<_>, Vec<_>) = items
        .into_iter()
        .map(|item| (((item.position, item.name), item.position, item.join), item.submission))
        .unzip();
    let (responses, differs) =
        if tasks.is_empty() { Default::default() } else { submit(&caller, tasks).await? };
    let differs = graph::differences(origins.iter().map(|(_, position, _)| *position), differs);
    let mut results: BTreeMap<_, Accepted> = rejected
        .into_iter()
        .map(|(position, error)| (position, Accepted::new(Submitted::Refused(error), None)))
        .collect();
    let mut refs = BTreeMap::new();
    for ((position, name), submitted) in graph::without_joins(origins, &responses) {
        let result = Accepted::new(submitted.clone(), differs.get(&position).copied());
        refs.extend(name.zip(result.id));
        results.insert(position, result);
    }
    Ok(Json(Batch { tasks: results.into_values().collect(), refs }).into_response())
}

/// Submits one task, and responds with its ID or with the reason for its rejection.
pub(super) async fn alone(caller: &Caller, task: Checked) -> ApiResult<Response> {
    let (results, differs) = submit(caller, vec![task?]).await?;
    let submitted = results.into_iter().next().ok_or_else(|| {
        Problem::from(ApiError::new(
            ApiErrorKind::Internal,
            "the node returned no result for the task: check whether it was queued before retrying",
        ))
    })?;
    respond(submitted, differs.first().copied().flatten())
}

/// Responds with the ID of a submitted task, or with the reason for its rejection.
pub(super) fn respond(submitted: Submitted, differs: Option<bool>) -> ApiResult<Response> {
    let status = match submitted {
        Submitted::Refused(error) => return Err(error.into()),
        Submitted::Accepted { .. } => StatusCode::CREATED,
        Submitted::Existing { .. } => StatusCode::OK,
    };
    Ok((status, Json(Accepted::new(submitted, differs))).into_response())
}

/// Submits tasks. Also returns for each whether it differs from an existing task with its idempotency key, if that is known.
async fn submit(caller: &Caller, tasks: Vec<Submission>) -> ApiResult<(Vec<Submitted>, Vec<Option<bool>>)> {
    let has_keys = tasks.iter().any(|task| task.spec.idempotency_key.is_some());
    let copy = if has_keys { tasks.clone() } else { Vec::new() };
    let results = caller.call(WRITE_WITHIN, call::submit(tasks)).await?;
    let mut differs = vec![None; results.len()];
    let (indices, tasks) = client::compare::repeated(copy, &results);
    if !tasks.is_empty() {
        let compared = caller.call(COMPARE_WITHIN, call::compare_tasks(tasks));
        for (index, result) in indices.into_iter().zip(compared.await.unwrap_or_default()) {
            differs[index] = result;
        }
    }
    Ok((results, differs))
}

/// Returns the request's idempotency key, if any.
pub(super) fn key(headers: &HeaderMap) -> ApiResult<Option<String>> {
    let Some(key) = headers.get(KEY) else { return Ok(None) };
    let key = key.to_str().map(|key| key.trim().trim_matches('"')).unwrap_or_default();
    if key.is_empty() {
        return Err(Problem::invalid(
            "the Idempotency-Key header is empty or not ASCII: use a random string, such as a UUID",
        ));
    }
    Ok(Some(key.to_owned()))
}
