//! `/v1/schedules`: cron schedules and their backfills.

use axum::Router;
use axum::routing::{get, post};
use client::{draw_id, draw_schedule_id, rpc};
use proto::backfill::{BackfillRequest, NewBackfill};
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, ScheduleView};
use proto::{ScheduleId, TaskId};
use serde::{Deserialize, Serialize};

use super::{Nothing, READ_WITHIN, Shown, WRITE_WITHIN, parse};
use crate::caller::Visitor;
use crate::problem::Answer;
use crate::read::{Asked, Body, Named, Unread};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/v1/schedules", get(list))
        .route("/v1/schedules/{name}", get(show).put(put).delete(remove))
        .route("/v1/schedules/{name}/backfill", post(backfill).delete(cancel_backfill))
        .route("/v1/schedules/{name}/pause", post(pause))
        .route("/v1/schedules/{name}/resume", post(resume))
        .route("/v1/schedules/{name}/trigger", post(trigger))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// The `next` value of the previous page.
    cursor: Option<ScheduleName>,
}

/// A page of schedules.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Schedules {
    /// Schedules sorted by name, without payloads.
    schedules: Vec<ScheduleView>,
    /// Cursor for the next page. Null on the last page.
    next: Option<ScheduleName>,
}

/// Lists schedules, sorted by name.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/schedules",
    params(Query),
    responses((status = 200, description = "The schedules", body = Schedules)),
))]
async fn list(visitor: Visitor, Asked(query): Asked<Query>) -> Answer<Shown> {
    let first = query.cursor.is_none();
    let page = visitor.ask(READ_WITHIN, rpc!(schedules(query.cursor))).await?;
    // Only the first page can be compared with the total to detect that it is also the last.
    let complete = first && page.schedules.len() as u64 >= page.total;
    let next = page.schedules.last().filter(|_| !complete).map(|last| last.name.clone());
    Ok(Shown::new(&Schedules { schedules: page.schedules, next }))
}

/// Returns a schedule and its most recent runs.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The schedule", body = ScheduleView)),
))]
async fn show(visitor: Visitor, Named(name): Named<ScheduleName>) -> Answer<Shown> {
    let schedule = visitor.ask(READ_WITHIN, rpc!(schedule(name))).await?;
    Ok(Shown::new(&schedule))
}

/// Result of a change to a schedule.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Changed {
    /// True if the request changed the schedule.
    changed: bool,
    /// The updated schedule, or its last state if it was removed.
    schedule: Box<ScheduleView>,
}

/// Creates or replaces a schedule.
#[cfg_attr(test, utoipa::path(
    put,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(
        content = ref("#/components/schemas/NewSchedule"),
        example = json!({"cron": "30 2 * * *", "zone": "Europe/Berlin", "task": {"command": ["true"]}}),
    ),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn put(visitor: Visitor, Named(name): Named<ScheduleName>, body: Unread) -> Answer<Shown> {
    let spec = body.json(parse::schedule).await?;
    let order = ScheduleOrder::Add { name, id: draw_schedule_id(), spec: Box::new(spec), replace: true };
    change(&visitor, order).await
}

/// Removes a schedule. Tasks that it has already created are not affected.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/v1/schedules/{name}",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The removed schedule", body = Changed)),
))]
async fn remove(visitor: Visitor, Named(name): Named<ScheduleName>) -> Answer<Shown> {
    change(&visitor, ScheduleOrder::Remove(name)).await
}

/// Pauses a schedule so that it creates no tasks.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/schedules/{name}/pause",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn pause(
    visitor: Visitor,
    Named(name): Named<ScheduleName>,
    Body(Nothing {}): Body<Nothing>,
) -> Answer<Shown> {
    change(&visitor, ScheduleOrder::Pause(name)).await
}

/// Resumes a schedule.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/schedules/{name}/resume",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated schedule", body = Changed)),
))]
async fn resume(
    visitor: Visitor,
    Named(name): Named<ScheduleName>,
    Body(Nothing {}): Body<Nothing>,
) -> Answer<Shown> {
    change(&visitor, ScheduleOrder::Resume(name)).await
}

async fn change(visitor: &Visitor, order: ScheduleOrder) -> Answer<Shown> {
    let ScheduleDone { changed, schedule, .. } = ask(visitor, order).await?;
    Ok(Shown::new(&Changed { changed, schedule }))
}

async fn ask(visitor: &Visitor, order: ScheduleOrder) -> Answer<ScheduleDone> {
    visitor.ask(WRITE_WITHIN, rpc!(schedule_order(order))).await
}

/// Options for triggering a schedule.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Trigger {
    /// Client-generated ID for the new task: 32 hexadecimal digits. Makes the request safe to retry.
    task: Option<TaskId>,
}

/// Result of triggering a schedule.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Triggered {
    /// ID of the new task.
    task: TaskId,
    /// The schedule.
    schedule: Box<ScheduleView>,
}

/// Runs a schedule's task immediately, in addition to its scheduled runs.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/schedules/{name}/trigger",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = Trigger, example = json!({})),
    responses((status = 200, description = "The new task", body = Triggered)),
))]
async fn trigger(
    visitor: Visitor,
    Named(name): Named<ScheduleName>,
    Body(Trigger { task }): Body<Trigger>,
) -> Answer<Shown> {
    let task = task.unwrap_or_else(draw_id);
    let done = ask(&visitor, ScheduleOrder::Trigger { name, task }).await?;
    Ok(Shown::new(&Triggered { task: done.task.unwrap_or(task), schedule: done.schedule }))
}

/// The range and the options of a backfill.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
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
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/schedules/{name}/backfill",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    request_body(content = BackfillOptions, example = json!({"from": "2026-01-01", "to": "2026-01-07", "dry_run": true})),
    responses((status = 200, description = "The backfill", body = proto::backfill::BackfillPlan)),
))]
async fn backfill(
    visitor: Visitor,
    Named(name): Named<ScheduleName>,
    Body(options): Body<BackfillOptions>,
) -> Answer<Shown> {
    let BackfillOptions { from, to, parallel, dry_run, id } = options;
    let (id, parallel) = (id.unwrap_or_else(draw_schedule_id), parallel.unwrap_or(1));
    let request = BackfillRequest::Start(NewBackfill { id, from, to, parallel, dry_run });
    Ok(Shown::new(&visitor.ask(WRITE_WITHIN, rpc!(backfill(name, request))).await?))
}

/// Cancels the backfill of a schedule, together with its unfinished runs.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/v1/schedules/{name}/backfill",
    params(("name" = ScheduleName, Path, description = "Name of the schedule", example = "nightly")),
    responses((status = 200, description = "The backfill", body = proto::backfill::BackfillPlan)),
))]
async fn cancel_backfill(visitor: Visitor, Named(name): Named<ScheduleName>) -> Answer<Shown> {
    Ok(Shown::new(&visitor.ask(WRITE_WITHIN, rpc!(backfill(name, BackfillRequest::Cancel))).await?))
}
