//! `/v1/schedules`: cron schedules and their backfills.

use client::{draw_id, draw_schedule_id};
use proto::api::call;
use proto::backfill::{BackfillRequest, NewBackfill, Repetition};
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, ScheduleView};
use proto::{ScheduleId, TaskId};
use serde::{Deserialize, Serialize};

use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN, parse};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Body, Named, QueryParams, Unread};

routes! {
    get "/v1/schedules" => list;
    get "/v1/schedules/{name}" => show;
    put "/v1/schedules/{name}" => put, document(ScheduleOrder);
    delete "/v1/schedules/{name}" => remove;
    post "/v1/schedules/{name}/pause" => pause, options(ScheduleOrder);
    post "/v1/schedules/{name}/resume" => resume, options(ScheduleOrder);
    post "/v1/schedules/{name}/trigger" => trigger, options(ScheduleOrder);
    post "/v1/schedules/{name}/backfill" => backfill, options(Backfill);
    delete "/v1/schedules/{name}/backfill" => cancel_backfill;
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// The `next` value of the previous page.
    cursor: Option<ScheduleName>,
}

/// A page of schedules.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Schedules {
    /// Schedules sorted by name, without payloads.
    schedules: Vec<ScheduleView>,
    /// Cursor for the next page. Null on the last page.
    next: Option<ScheduleName>,
}

/// Lists schedules, sorted by name.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/schedules",
    params(Query),
    responses((status = 200, description = "The schedules", body = Schedules)),
))]
async fn list(caller: Caller, QueryParams(query): QueryParams<Query>) -> ApiResult<JsonResponse> {
    let first = query.cursor.is_none();
    let page = caller.call(READ_WITHIN, call::schedules(query.cursor)).await?;
    // Only the first page can be compared with the total to detect that it is also the last.
    let complete = first && page.schedules.len() as u64 >= page.total;
    let next = page.schedules.last().filter(|_| !complete).map(|last| last.name.clone());
    Ok(JsonResponse::new(&Schedules { schedules: page.schedules, next }))
}

/// Returns a schedule and its most recent runs.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The schedule", body = ScheduleView)),
))]
async fn show(caller: Caller, Named(name): Named<ScheduleName>) -> ApiResult<JsonResponse> {
    let schedule = caller.call(READ_WITHIN, call::schedule(name)).await?;
    Ok(JsonResponse::new(&schedule))
}

/// Result of a change to a schedule.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Changed {
    /// True if the request changed the schedule.
    changed: bool,
    /// The updated schedule, or its last state if it was removed.
    schedule: Box<ScheduleView>,
}

/// Creates or replaces a schedule.
#[cfg_attr(feature = "schema", utoipa::path(
    put,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(
        content = ref("#/components/schemas/NewSchedule"),
        example = json!({"cron": "30 2 * * *", "zone": "Europe/Berlin", "task": {"command": ["true"]}}),
    ),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn put(caller: Caller, Named(name): Named<ScheduleName>, body: Unread) -> ApiResult<JsonResponse> {
    let spec = body.json(parse::schedule).await?;
    let order = ScheduleOrder::Add { name, id: draw_schedule_id(), spec: Box::new(spec), replace: true };
    change(&caller, order).await
}

/// Removes a schedule. Tasks that it has already created are not affected.
#[cfg_attr(feature = "schema", utoipa::path(
    delete,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The removed schedule", body = Changed)),
))]
async fn remove(caller: Caller, Named(name): Named<ScheduleName>) -> ApiResult<JsonResponse> {
    change(&caller, ScheduleOrder::Remove(name)).await
}

/// Pauses a schedule so that it creates no tasks.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/schedules/{name}/pause",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn pause(
    caller: Caller,
    Named(name): Named<ScheduleName>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    change(&caller, ScheduleOrder::Pause(name)).await
}

/// Resumes a schedule.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/schedules/{name}/resume",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn resume(
    caller: Caller,
    Named(name): Named<ScheduleName>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    change(&caller, ScheduleOrder::Resume(name)).await
}

async fn change(caller: &Caller, order: ScheduleOrder) -> ApiResult<JsonResponse> {
    let ScheduleDone { changed, schedule, .. } = call_schedule(caller, order).await?;
    Ok(JsonResponse::new(&Changed { changed, schedule }))
}

async fn call_schedule(caller: &Caller, order: ScheduleOrder) -> ApiResult<ScheduleDone> {
    caller.call(WRITE_WITHIN, call::schedule_order(order)).await
}

/// Options for triggering a schedule.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Trigger {
    /// Client-generated ID for the new task: 32 hexadecimal digits. Makes the request safe to retry.
    task: Option<TaskId>,
    /// ID of an earlier run of the schedule. The new task has its scheduled time, uses the current
    /// definition, and follows the overlap policy.
    repeats: Option<TaskId>,
}

/// Result of triggering a schedule.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Triggered {
    /// ID of the new task.
    task: TaskId,
    /// The schedule.
    schedule: Box<ScheduleView>,
}

/// Runs a schedule's task immediately, in addition to its scheduled runs.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/schedules/{name}/trigger",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Trigger, example = json!({})),
    responses((status = 200, description = "The new task", body = Triggered)),
))]
async fn trigger(
    caller: Caller,
    Named(name): Named<ScheduleName>,
    Body(Trigger { task, repeats }): Body<Trigger>,
) -> ApiResult<JsonResponse> {
    let task = task.unwrap_or_else(draw_id);
    let done = match repeats {
        Some(run) => {
            let request = Box::new(Repetition { run: run.to_string(), task, original: None });
            caller.call(WRITE_WITHIN, call::repeat_run(name, request)).await?
        }
        None => call_schedule(&caller, ScheduleOrder::Trigger { name, task }).await?,
    };
    Ok(JsonResponse::new(&Triggered { task: done.task.unwrap_or(task), schedule: done.schedule }))
}

/// The range and the options of a backfill.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct BackfillOptions {
    /// Start of the range: a date, or a time with an optional offset. The default offset is that of the schedule's time zone.
    from: String,
    /// End of the range, inclusive, in the same format. A date includes its whole day.
    to: String,
    /// Maximum number of concurrent runs, from 1 (the default) to 64.
    parallel: Option<u32>,
    /// Return the ticks without running them.
    #[serde(default)]
    dry_run: bool,
    /// Client-generated ID for the backfill: 32 hexadecimal digits. Makes the request safe to retry.
    id: Option<ScheduleId>,
}

/// Runs a schedule for a past range of its ticks, up to 10,000, oldest first.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/schedules/{name}/backfill",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = BackfillOptions, example = json!({"from": "2026-01-01", "to": "2026-01-07", "dry_run": true})),
    responses((status = 200, description = "The backfill", body = proto::backfill::BackfillPlan)),
))]
async fn backfill(
    caller: Caller,
    Named(name): Named<ScheduleName>,
    Body(options): Body<BackfillOptions>,
) -> ApiResult<JsonResponse> {
    let BackfillOptions { from, to, parallel, dry_run, id } = options;
    let (id, parallel) = (id.unwrap_or_else(draw_schedule_id), parallel.unwrap_or(1));
    let request = BackfillRequest::Start(NewBackfill { id, from, to, parallel, dry_run });
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::backfill(name, request)).await?))
}

/// Cancels the backfill of a schedule, together with its unfinished runs.
#[cfg_attr(feature = "schema", utoipa::path(
    delete,
    path = "/v1/schedules/{name}/backfill",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The backfill", body = proto::backfill::BackfillPlan)),
))]
async fn cancel_backfill(caller: Caller, Named(name): Named<ScheduleName>) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::backfill(name, BackfillRequest::Cancel)).await?))
}
