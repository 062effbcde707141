//! `/v1/tasks`: tasks one by one, and as lists.

use std::time::Duration;

use axum::Router;
use axum::routing::{get, post};
use proto::NodeId;
use proto::api::{ListFilter, Via};
use proto::bulk::{BulkAction, BulkOrder};
use proto::schedule::ScheduleName;
use proto::task::TaskView;
use serde::Deserialize;
use view::Timeline;

use super::{Nothing, READ_WITHIN, Shown, WRITE_WITHIN, submit};
use crate::problem::{Answer, Problem};
use crate::read::{Asked, Body, Labels, Named, States};
use crate::server::Site;
use crate::visitor::Visitor;

/// Time for finding out who gave a task's orders, without which a timeline is of use too.
const CALLERS_WITHIN: Duration = Duration::from_secs(3);
/// Time for an order about all tasks that match a filter.
const BULK_WITHIN: Duration = Duration::from_secs(55);

pub(super) fn routes() -> Router<Site> {
    Router::new()
        .route("/v1/tasks", get(list).post(submit::many))
        .route("/v1/tasks/bulk", post(bulk))
        .route("/v1/tasks/{id}", get(show).put(submit::one))
        .route("/v1/tasks/{id}/cancel", post(cancel))
        .route("/v1/tasks/{id}/retry", post(retry))
        .route("/v1/tasks/{id}/why", get(why))
        .route("/v1/tasks/{id}/timeline", get(timeline))
}

/// Conditions for tasks. A task must match every one that is set.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams, utoipa::ToSchema), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Conditions {
    /// One of these states, separated by commas.
    #[cfg_attr(test, param(value_type = String), schema(value_type = String, example = "failed,dead"))]
    #[serde(default)]
    state: States,
    /// A name that contains this text.
    name: Option<String>,
    /// This kind.
    kind: Option<String>,
    /// An attempt on this node.
    node: Option<NodeId>,
    /// Required labels, `KEY=VALUE`, separated by commas.
    #[cfg_attr(test, param(value_type = String), schema(value_type = String, example = "zone=a"))]
    #[serde(default)]
    labels: Labels,
    /// Created by this schedule.
    schedule: Option<ScheduleName>,
    /// Accepted at or after this Unix time in milliseconds.
    since_ms: Option<u64>,
    /// Accepted before this Unix time in milliseconds.
    until_ms: Option<u64>,
    /// Ended at or after this Unix time in milliseconds. Sorts the list by end time.
    ended_since_ms: Option<u64>,
    /// Ended before this Unix time in milliseconds. Sorts the list by end time.
    ended_until_ms: Option<u64>,
    /// `next` of the page before.
    cursor: Option<String>,
    /// Number of tasks on the page, at most 1,000.
    limit: Option<u32>,
}

impl From<Conditions> for ListFilter {
    fn from(conditions: Conditions) -> Self {
        Self {
            state: None,
            states: conditions.state.0,
            kind: conditions.kind,
            name: conditions.name,
            name_prefix: None,
            node: conditions.node,
            labels: conditions.labels.0,
            schedule: conditions.schedule,
            since_ms: conditions.since_ms,
            until_ms: conditions.until_ms,
            ended_since_ms: conditions.ended_since_ms,
            ended_until_ms: conditions.ended_until_ms,
            after: conditions.cursor,
            limit: conditions.limit,
        }
    }
}

/// Lists tasks, newest first, without payloads.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/tasks",
    params(Conditions),
    responses((status = 200, description = "A page of the list", body = proto::api::TaskPage)),
))]
async fn list(visitor: Visitor, Asked(conditions): Asked<Conditions>) -> Answer<Shown> {
    let page = visitor
        .ask(
            READ_WITHIN,
            |api, context| async move { api.list(context, Via::Client, conditions.into()).await },
        )
        .await?;
    Ok(Shown::new(&page))
}

/// Returns a task by its id, or by the beginning of its id.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/tasks/{id}",
    params(("id" = String, Path, description = "Id of the task, or its beginning: at least 4 digits")),
    responses((status = 200, description = "The task", body = TaskView)),
))]
async fn show(visitor: Visitor, Named(id): Named<String>) -> Answer<Shown> {
    Ok(Shown::new(&task(&visitor, id).await?))
}

pub(super) async fn task(visitor: &Visitor, id: String) -> Answer<TaskView> {
    visitor.ask(READ_WITHIN, |api, context| async move { api.show(context, Via::Client, id).await }).await
}

/// Explains why a task is in its present state.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/tasks/{id}/why",
    params(("id" = String, Path, description = "Id of the task, or its beginning: at least 4 digits")),
    responses((status = 200, description = "The reason", body = proto::api::Why)),
))]
async fn why(visitor: Visitor, Named(id): Named<String>) -> Answer<Shown> {
    let why = visitor
        .ask(READ_WITHIN, |api, context| async move { api.why(context, Via::Client, id).await })
        .await?;
    Ok(Shown::new(&why))
}

/// Returns the events in a task's life.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/tasks/{id}/timeline",
    params(("id" = String, Path, description = "Id of the task, or its beginning: at least 4 digits")),
    responses((status = 200, description = "The events", body = Timeline)),
))]
async fn timeline(visitor: Visitor, Named(id): Named<String>) -> Answer<Shown> {
    let task = task(&visitor, id).await?;
    let filter = Timeline::callers_of(&task);
    let mut timeline = Timeline::of(&task);
    let callers = visitor
        .ask(CALLERS_WITHIN, |api, context| async move { api.audit(context, Via::Client, filter).await })
        .await;
    if let Ok(callers) = callers {
        timeline.add_callers(&callers.entries);
    }
    Ok(Shown::new(&timeline))
}

/// Cancels a task. It counts as cancelled once its processes are gone.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/tasks/{id}/cancel",
    params(("id" = String, Path, description = "Id of the task, or its beginning: at least 4 digits")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The task after the order", body = TaskView)),
))]
async fn cancel(
    visitor: Visitor,
    Named(id): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> Answer<Shown> {
    let task = visitor
        .ask(WRITE_WITHIN, |api, context| async move { api.cancel(context, Via::Client, id).await })
        .await?;
    Ok(Shown::new(&task))
}

/// Options of a retry.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Retry {
    /// Also requeue the tasks that were cancelled because they depend on this one.
    #[serde(default)]
    with_dependents: bool,
    /// Retry even if a dependency has finished with a result that does not allow the task to run.
    #[serde(default)]
    ignore_dependencies: bool,
}

/// Queues a task again that ended without success. Rejected with status 409 and the code `unmet_dependency` if a dependency has
/// finished with a result that does not allow the task to run.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/tasks/{id}/retry",
    params(("id" = String, Path, description = "Id of the task, or its beginning: at least 4 digits")),
    request_body(content = Retry, example = json!({})),
    responses((status = 200, description = "The task after the order", body = TaskView)),
))]
async fn retry(visitor: Visitor, Named(id): Named<String>, Body(retry): Body<Retry>) -> Answer<Shown> {
    let Retry { with_dependents, ignore_dependencies } = retry;
    if !with_dependents && !ignore_dependencies {
        let task = visitor
            .ask(WRITE_WITHIN, |api, context| async move { api.retry(context, Via::Client, id).await })
            .await?;
        return Ok(Shown::new(&task));
    }
    let root = id.clone();
    visitor
        .ask(WRITE_WITHIN, |api, context| async move {
            if ignore_dependencies {
                api.retry_ignoring_dependencies(context, Via::Client, root, with_dependents).await
            } else {
                api.retry_with_dependents(context, Via::Client, root).await
            }
        })
        .await?;
    Ok(Shown::new(&task(&visitor, id).await.map_err(Problem::after_change)?))
}

/// An order for all tasks that match.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Bulk {
    /// `cancel` or `retry`.
    action: BulkAction,
    /// The tasks, by the fields with which `GET /v1/tasks` lists them.
    #[serde(default)]
    filter: Conditions,
    /// Greatest number of tasks that may match. Without it, they are only counted.
    expect: Option<u64>,
    /// `as_of_ms` of the count that the order is based on. Tasks that came later do not match, and the request may be repeated.
    as_of_ms: Option<u64>,
    /// Retry tasks even if a dependency has finished with a result that does not allow them to run.
    #[serde(default)]
    ignore_dependencies: bool,
}

/// Cancels or retries all tasks that match a filter, or counts them.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/tasks/bulk",
    request_body(
        content = Bulk,
        example = json!({"action": "retry", "filter": {"state": "failed,dead"}, "expect": 0}),
    ),
    responses((status = 200, description = "What was done", body = proto::bulk::BulkDone)),
))]
async fn bulk(visitor: Visitor, Body(bulk): Body<Bulk>) -> Answer<Shown> {
    let Bulk { action, filter, expect, as_of_ms, ignore_dependencies } = bulk;
    let order = BulkOrder { action, filter: filter.into(), expect, owner: None, as_of_ms };
    let done = visitor
        .ask(BULK_WITHIN, |api, context| async move {
            if ignore_dependencies {
                api.bulk_ignoring_dependencies(context, Via::Client, order).await
            } else {
                api.bulk(context, Via::Client, order).await
            }
        })
        .await?;
    Ok(Shown::new(&done))
}
