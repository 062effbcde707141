//! `/v1/tasks`: listing, inspecting and changing tasks.

use std::time::Duration;

use proto::api::{ListFilter, TaskPage, call};
use proto::bulk::{BulkAction, BulkOrder};
use proto::job::JobName;
use proto::operate::Annotation;
use proto::schedule::ScheduleName;
use proto::task::TaskView;
use proto::{NodeId, TaskId, search, workflow};
use serde::Deserialize;
use view::Timeline;

use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Body, Flag, Labels, Named, QueryParams, States};

/// The timeout for searching the audit log. A timeline is still useful without the callers.
const CALLERS_WITHIN: Duration = Duration::from_secs(3);
/// The timeout for a bulk operation.
pub(super) const BULK_WITHIN: Duration = Duration::from_secs(55);

routes! {
    get "/v1/tasks" => list;
    get "/v1/tasks/{id}" => show;
    get "/v1/tasks/{id}/why" => why;
    get "/v1/tasks/{id}/timeline" => timeline;
    post "/v1/tasks/{id}/cancel" => cancel, options(Cancel);
    post "/v1/tasks/{id}/acknowledge" => acknowledge, options(Acknowledge);
    post "/v1/tasks/{id}/retry" => retry, options(Retry);
    post "/v1/tasks/bulk" => bulk, options(Bulk);
}

/// Task filter. A task must match every condition that is set.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams, utoipa::ToSchema), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Conditions {
    /// Only tasks in one of these states, separated by commas.
    #[cfg_attr(feature = "schema", param(value_type = String), schema(value_type = String, example = "failed,dead"))]
    #[serde(default)]
    state: States,
    /// Only tasks whose name contains this text.
    name: Option<String>,
    /// Only tasks of this kind.
    kind: Option<String>,
    /// Only tasks whose kind, name, job, keys or arguments contain this text, ignoring case.
    #[cfg_attr(feature = "schema", param(min_length = 1), schema(min_length = 1))]
    search: Option<String>,
    /// Only tasks with an argument that has exactly this value: `NAME=VALUE`, or `VALUE` for any argument.
    #[cfg_attr(feature = "schema", param(min_length = 1), schema(min_length = 1))]
    argument: Option<String>,
    /// Only tasks whose latest error contains this text, ignoring case.
    #[cfg_attr(feature = "schema", param(min_length = 1), schema(min_length = 1))]
    error: Option<String>,
    /// Only the members of the group with this `id` from `GET /v1/failures`.
    #[cfg_attr(
        feature = "schema",
        param(pattern = "^[A-Za-z0-9._-]{1,64}:[0-9a-fA-F]{16}$"),
        schema(pattern = "^[A-Za-z0-9._-]{1,64}:[0-9a-fA-F]{16}$")
    )]
    failure_group: Option<String>,
    /// Only workflows.
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>), schema(value_type = bool))]
    #[serde(default)]
    workflows: Flag,
    /// Only workflows in this state: `running`, `waiting` or `suspended`.
    #[cfg_attr(
        feature = "schema",
        param(pattern = "^(running|waiting|suspended)$"),
        schema(pattern = "^(running|waiting|suspended)$")
    )]
    workflow_state: Option<String>,
    /// Only workflows with this version.
    workflow_version: Option<u32>,
    /// Only tasks that are not decisions of a workflow.
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>), schema(value_type = bool))]
    #[serde(default)]
    without_decisions: Flag,
    /// Only tasks with an attempt on this node.
    node: Option<NodeId>,
    /// Only tasks that require these labels: `KEY=VALUE`, separated by commas.
    #[cfg_attr(feature = "schema", param(value_type = String), schema(value_type = String, example = "zone=a"))]
    #[serde(default)]
    labels: Labels,
    /// Only tasks created by this schedule.
    schedule: Option<ScheduleName>,
    /// Only runs of this job.
    job: Option<JobName>,
    /// Only the tasks that this run has created for its steps.
    run: Option<TaskId>,
    /// Only tasks that are not steps of a run.
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>), schema(value_type = bool))]
    #[serde(default)]
    without_steps: Flag,
    /// Only tasks that have not been acknowledged.
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>), schema(value_type = bool))]
    #[serde(default)]
    unacknowledged: Flag,
    /// Only finished tasks, including those in the archive, sorted by finish time. A bulk retry then includes archived worker
    /// tasks, and continues with `cursor` until the response has no `next`.
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>), schema(value_type = bool))]
    #[serde(default)]
    history: Flag,
    /// Only tasks accepted at or after this Unix time, in milliseconds.
    since_ms: Option<u64>,
    /// Only tasks accepted before this Unix time, in milliseconds.
    until_ms: Option<u64>,
    /// Only tasks that finished at or after this Unix time, in milliseconds. Sorts the list by finish time.
    ended_since_ms: Option<u64>,
    /// Only tasks that finished before this Unix time, in milliseconds. Sorts the list by finish time.
    ended_until_ms: Option<u64>,
    /// The `next` value of the previous page.
    cursor: Option<String>,
    /// Maximum number of tasks per page, at most 1,000.
    limit: Option<u32>,
}

impl Conditions {
    /// Returns the conditions that a [`ListFilter`] does not have.
    fn for_search(&self) -> ApiResult<Box<search::Conditions>> {
        let failure_group = self.failure_group.as_deref().map(str::parse).transpose();
        let workflow_state = self.workflow_state.as_deref().map(str::parse).transpose();
        Ok(Box::new(search::Conditions {
            text: self.search.clone(),
            argument: self.argument.clone(),
            error: self.error.clone(),
            failure_group: failure_group.map_err(Problem::invalid)?,
            workflows: self.workflows.0,
            workflow_state: workflow_state.map_err(Problem::invalid)?,
            workflow_version: self.workflow_version,
            // A decision is a step.
            without_decisions: self.without_decisions.0 && !self.without_steps.0,
            viewer: None,
        }))
    }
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
            job: conditions.job,
            run: conditions.run,
            without_steps: conditions.without_steps.0,
            unacknowledged: conditions.unacknowledged.0,
            history: conditions.history.0,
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
///
/// A page can be empty even if more pages follow. The last page has no `next` cursor. A page with `incomplete` is from a search
/// that has reached its limits for one request.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks",
    params(Conditions),
    responses((status = 200, description = "A page of tasks", body = TaskPage)),
))]
async fn list(caller: Caller, QueryParams(conditions): QueryParams<Conditions>) -> ApiResult<JsonResponse> {
    let (search, filter) = (conditions.for_search()?, ListFilter::from(conditions));
    let without_decisions = search.without_decisions;
    if *search != (search::Conditions { without_decisions, ..Default::default() }) {
        return Ok(JsonResponse::new(&caller.call(READ_WITHIN, call::search(filter, search)).await?));
    }
    // The released call also works with a leader before 0.5.0.
    let mut page: TaskPage = caller.call(READ_WITHIN, call::list(filter)).await?;
    if without_decisions {
        page.tasks.retain(|task| !workflow::is_decision(&task.spec));
        page.total = None;
    }
    Ok(JsonResponse::new(&page))
}

/// Returns a task by its ID or a unique prefix of its ID.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    responses((status = 200, description = "The task", body = TaskView)),
))]
async fn show(caller: Caller, Named(id): Named<String>) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&task(&caller, id).await?))
}

pub(super) async fn task(caller: &Caller, id: String) -> ApiResult<TaskView> {
    caller.call(READ_WITHIN, call::show(id)).await
}

/// Explains why a task is in its current state.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/why",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    responses((status = 200, description = "The explanation", body = proto::api::Why)),
))]
async fn why(caller: Caller, Named(id): Named<String>) -> ApiResult<JsonResponse> {
    let why = caller.call(READ_WITHIN, call::why(id)).await?;
    Ok(JsonResponse::new(&why))
}

/// Returns the timeline of a task.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/timeline",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    responses((status = 200, description = "The timeline", body = Timeline)),
))]
async fn timeline(caller: Caller, Named(id): Named<String>) -> ApiResult<JsonResponse> {
    let task = task(&caller, id).await?;
    let filter = Timeline::callers_of(&task);
    let mut timeline = Timeline::of(&task);
    if proto::job::is_run(&task.spec) {
        let id = task.id.to_string();
        timeline.add_steps(&caller.call(READ_WITHIN, call::run(id, proto::job::RunQuery::default())).await?);
    }
    let callers = caller.call(CALLERS_WITHIN, call::audit(filter)).await;
    if let Ok(callers) = callers {
        timeline.add_callers(&callers.entries);
    }
    Ok(JsonResponse::new(&timeline))
}

/// Cancels a task. Its state becomes `cancelled` once its processes have exited.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/cancel",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated task", body = TaskView)),
))]
async fn cancel(
    caller: Caller,
    Named(id): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    let task = caller.call(WRITE_WITHIN, call::cancel(id)).await?;
    Ok(JsonResponse::new(&task))
}

/// Options for acknowledging a failure.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Acknowledgment {
    /// Reason why the failure needs no further attention, visible to all users.
    reason: Option<String>,
}

/// Records that the failure of a task or run needs no further attention. The request is safe to retry.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/acknowledge",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    request_body(content = Acknowledgment, example = json!({"reason": "disk replaced"})),
    responses((status = 200, description = "The updated task", body = TaskView)),
))]
async fn acknowledge(
    caller: Caller,
    Named(id): Named<String>,
    Body(Acknowledgment { reason }): Body<Acknowledgment>,
) -> ApiResult<JsonResponse> {
    let annotation = Annotation { reason, ..Annotation::default() };
    let task = caller.call(WRITE_WITHIN, call::acknowledge(id, annotation)).await?;
    Ok(JsonResponse::new(&task))
}

/// Options for retrying a task.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Retry {
    /// Also requeue the tasks that were canceled because they depend on this one.
    #[serde(default)]
    with_dependents: bool,
    /// Retry even if a dependency has finished with a result that does not allow the task to run.
    #[serde(default)]
    ignore_dependencies: bool,
}

/// Requeues a task that finished unsuccessfully, or resumes a run at its failed steps.
///
/// Fails with status 409 and the code `unmet_dependency` if a dependency has finished with a result that does not allow the task
/// to run.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/retry",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    request_body(content = Retry, example = json!({})),
    responses((status = 200, description = "The updated task", body = TaskView)),
))]
async fn retry(
    caller: Caller,
    Named(id): Named<String>,
    Body(retry): Body<Retry>,
) -> ApiResult<JsonResponse> {
    let Retry { with_dependents, ignore_dependencies } = retry;
    if !with_dependents && !ignore_dependencies {
        let task = caller.call(WRITE_WITHIN, call::retry(id)).await?;
        return Ok(JsonResponse::new(&task));
    }
    let retry = if ignore_dependencies {
        call::retry_ignoring_dependencies(id.clone(), with_dependents)
    } else {
        call::retry_with_dependents(id.clone())
    };
    caller.call(WRITE_WITHIN, retry).await?;
    Ok(JsonResponse::new(&task(&caller, id).await.map_err(Problem::after_change)?))
}

/// An action to apply to all tasks that match a filter.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Bulk {
    /// `cancel` or `retry`.
    action: BulkAction,
    /// Filter with the same fields as the query of `GET /v1/tasks`.
    #[serde(default)]
    filter: Conditions,
    /// Maximum number of tasks that may match. If omitted, the matching tasks are only counted.
    expect: Option<u64>,
    /// The `as_of_ms` value from a previous count. Excludes tasks submitted later, which makes the request safe to retry.
    as_of_ms: Option<u64>,
    /// Retry tasks even if a dependency has finished with a result that does not allow them to run.
    #[serde(default)]
    ignore_dependencies: bool,
}

/// Cancels or retries all tasks that match a filter, or counts them.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/bulk",
    request_body(
        content = Bulk,
        example = json!({"action": "retry", "filter": {"state": "failed,dead"}, "expect": 0}),
    ),
    responses((status = 200, description = "The result of the action", body = proto::bulk::BulkDone)),
))]
async fn bulk(caller: Caller, Body(bulk): Body<Bulk>) -> ApiResult<JsonResponse> {
    let Bulk { action, filter, expect, as_of_ms, ignore_dependencies } = bulk;
    let search = filter.for_search()?;
    let order = BulkOrder { action, filter: filter.into(), expect, owner: None, as_of_ms };
    let bulk = if !search.is_empty() {
        call::bulk_search(order, search, ignore_dependencies)
    } else if ignore_dependencies {
        call::bulk_ignoring_dependencies(order)
    } else {
        call::bulk(order)
    };
    let done = caller.call(BULK_WITHIN, bulk).await?;
    Ok(JsonResponse::new(&done))
}
