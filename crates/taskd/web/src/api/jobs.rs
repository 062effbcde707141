//! `/v1/jobs` and `/v1/runs`: stored jobs and their runs.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use axum::response::Response;
use client::draw_id;
use proto::TaskId;
use proto::api::{Submission, call};
use proto::gate::Signal;
use proto::job::{self, JobList, JobName, Resume, RunQuery};
use proto::task::{Rules, TaskSpec};
use serde::Deserialize;
use serde_json::Value;

use super::route::routes;
use super::workflows::{IdAndName, id_and_name, value_and_fields};
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN, submit};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Body, Named, QueryParams, Unread};

routes! {
    get "/v1/jobs" => list;
    get "/v1/jobs/{name}" => show;
    post "/v1/jobs/{name}/runs" => start, options(Submit);
    get "/v1/runs/{id}" => run;
    post "/v1/runs/{id}/cancel-without-cleanup" => cancel_without_cleanup, options(CancelWithoutCleanup);
    put "/v1/tasks/{id}/signals/{name}" => signal, options(Signal);
    post "/v1/runs/{id}/wake" => wake, options(Wake);
    post "/v1/runs/{id}/resume" => resume, options(ResumeRun);
}

/// Lists the jobs, sorted by name.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/jobs",
    responses((status = 200, description = "The jobs", body = JobList)),
))]
async fn list(caller: Caller) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&jobs(&caller, None).await?))
}

/// Returns a job with its parameters, steps and most recent runs.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/jobs/{name}",
    params(("name" = JobName, Path, description = "Name of the job", example = "backup")),
    responses((status = 200, description = "The job", body = job::JobView)),
))]
async fn show(caller: Caller, Named(name): Named<JobName>) -> ApiResult<JsonResponse> {
    let found = jobs(&caller, Some(name.clone())).await?;
    found
        .jobs
        .first()
        .map(JsonResponse::new)
        .ok_or_else(|| Problem::not_found(format!("job {name} not found")))
}

async fn jobs(caller: &Caller, name: Option<JobName>) -> ApiResult<JobList> {
    caller.call(READ_WITHIN, call::jobs(name)).await
}

/// The parameters and the identity of a new run.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewRun {
    /// Values of the parameters, by name. A value is a string, a number, a boolean, or an array of strings for a list.
    #[serde(default)]
    params: BTreeMap<String, Value>,
    /// Client-generated ID for the run: 32 hexadecimal digits. Makes the request safe to retry.
    id: Option<TaskId>,
    /// Key that prevents a repeated request from creating a second run.
    idempotency_key: Option<String>,
    /// Name for display and filtering.
    name: Option<String>,
    /// ID of an earlier run of the job. The new run has the same schedule and scheduled time (`TASKD_TICK`), if any.
    repeats: Option<TaskId>,
}

impl NewRun {
    /// Converts the request into a task. `key` is the value of the `Idempotency-Key` header.
    fn into_submission(self, job: JobName, key: Option<String>) -> ApiResult<Submission> {
        if key.is_some() && self.idempotency_key.is_some() && key != self.idempotency_key {
            return Err(Problem::invalid(
                "idempotency_key does not match the Idempotency-Key header: specify only one of them",
            ));
        }
        let mut params = serde_json::Map::new();
        for (name, value) in self.params {
            let text = param(value).map_err(|error| Problem::invalid(format!("params.{name}: {error}")))?;
            params.insert(name, text.into());
        }
        let spec = TaskSpec {
            name: self.name,
            idempotency_key: self.idempotency_key.or(key),
            rules: Some(Box::new(Rules { job: Some(job), repeats: self.repeats, ..Rules::default() })),
            ..TaskSpec::new(job::KIND, Value::Object(params).to_string().into_bytes())
        };
        Ok(Submission { id: self.id.unwrap_or_else(draw_id), spec })
    }
}

/// Converts the value of a parameter into the string that the leader validates.
fn param(value: Value) -> Result<String, &'static str> {
    let item = |item: Value| match item {
        Value::String(text) if !text.is_empty() && !text.contains(',') => Ok(text),
        _ => Err("the items of a list must be non-empty strings without commas"),
    };
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(flag) => Ok(flag.to_string()),
        // A number this large may have been rounded during parsing.
        Value::Number(number) if number.is_f64() && number.as_f64().is_some_and(|it| it.abs() >= 9e15) => {
            Err("the number is too large: send it as a string")
        }
        Value::Number(number) => Ok(number.to_string()),
        Value::Array(items) => Ok(items.into_iter().map(item).collect::<Result<Vec<_>, _>>()?.join(",")),
        Value::Null | Value::Object(_) => {
            Err("expected a string, a number, a boolean or an array of strings")
        }
    }
}

/// Starts a run of a job.
///
/// The run is a task: use the task endpoints to wait for it, to cancel it, and to resume it with `retry`.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/jobs/{name}/runs",
    params(
        ("name" = JobName, Path, description = "Name of the job", example = "backup"),
        (
            "idempotency-key" = Option<String>,
            Header,
            description = "Key that prevents a repeated request from creating a second run",
        ),
    ),
    request_body(content = NewRun, example = json!({"params": {"volume": "v2"}})),
    responses(
        (status = 201, description = "The run was accepted", body = submit::Accepted),
        (status = 200, description = "The run was already submitted", body = submit::Accepted),
    ),
))]
async fn start(
    caller: Caller,
    Named(name): Named<JobName>,
    headers: HeaderMap,
    Body(run): Body<NewRun>,
) -> ApiResult<Response> {
    let run = run.into_submission(name, submit::key(&headers)?)?;
    submit::alone(&caller, Ok(run)).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// List up to 1,000 tasks of this step, and none of other steps. By default, each step lists up to 20 tasks, starting with the
    /// unsuccessful ones.
    step: Option<String>,
    /// Index of the first item to list, if `step` is set.
    #[serde(default)]
    offset: u32,
}

/// Returns a run with the states of its steps.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/runs/{id}",
    operation_id = "show",
    params(("id" = String, Path, description = "Run ID, or a prefix of at least 4 digits"), Query),
    responses((status = 200, description = "The run", body = job::RunView)),
))]
async fn run(
    caller: Caller,
    Named(id): Named<String>,
    QueryParams(query): QueryParams<Query>,
) -> ApiResult<JsonResponse> {
    let query = RunQuery { step: query.step, offset: query.offset, omits_steps: false };
    let run = caller.call(READ_WITHIN, call::run(id, query)).await?;
    Ok(JsonResponse::new(&run))
}

/// Cancels a run together with its cleanups. Requires the operator role.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/runs/{id}/cancel-without-cleanup",
    params(("id" = String, Path, description = "Run ID, or a prefix of at least 4 digits")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated run", body = proto::task::TaskView)),
))]
async fn cancel_without_cleanup(
    caller: Caller,
    Named(id): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::cancel_without_cleanup(id)).await?))
}

/// The content of a signal.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewSignal {
    /// Result of the step that waits for the signal: any JSON, up to 4 KiB.
    #[serde(default)]
    #[expect(dead_code, reason = "the handler takes the value as text, which preserves its digits")]
    value: Option<Value>,
    /// Fail the step instead of approving it.
    #[serde(default)]
    reject: bool,
}

/// Approves or rejects a step of a run, or sends a signal to a workflow.
///
/// An identical repetition succeeds, and any other one is a conflict.
#[cfg_attr(feature = "schema", utoipa::path(
    put,
    path = "/v1/tasks/{id}/signals/{name}",
    operation_id = "signal",
    params(
        ("id" = String, Path, description = "ID of the run or of its waiting step, or a prefix of at least 4 digits"),
        ("name" = String, Path, description = "Name of the signal", example = "release"),
        (
            "idempotency-key" = Option<String>,
            Header,
            description = "Key that identifies a repetition even after the workflow has read the signal and restarted",
        ),
    ),
    request_body(content = NewSignal, example = json!({"value": {"ticket": 4711}})),
    responses((status = 200, description = "The stored signal", body = proto::gate::SignalReceipt)),
))]
async fn signal(
    caller: Caller,
    path: IdAndName,
    headers: HeaderMap,
    body: Unread,
) -> ApiResult<JsonResponse> {
    let (id, name) = id_and_name(path)?;
    let key = submit::key(&headers)?;
    let signal = body.json(move |json| {
        let (value, NewSignal { reject, .. }) = value_and_fields(json)?;
        Ok(Signal { name, value, reject, by: None, key })
    });
    let signal = signal.await?;
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::signal(id, signal)).await?))
}

/// The sleep to end.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct WakeOptions {
    /// Name of the step. Required if the run has several sleeps.
    step: Option<String>,
}

/// Ends a sleep of a run or a workflow early. Requires the operator role.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/runs/{id}/wake",
    params(("id" = String, Path, description = "ID of the run or of its sleeping step, or a prefix of at least 4 digits")),
    request_body(content = WakeOptions, example = json!({"step": "trial"})),
    responses((status = 200, description = "The task of the sleep", body = proto::task::TaskView)),
))]
async fn wake(
    caller: Caller,
    Named(id): Named<String>,
    Body(WakeOptions { step }): Body<WakeOptions>,
) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::wake(id, step)).await?))
}

/// Options for resuming a run.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct ResumeOptions {
    /// Steps to repeat even if they have succeeded, together with the steps that depend on them.
    #[serde(default)]
    from: Vec<String>,
    /// Continue with the job's current definition instead of the run's own.
    #[serde(default)]
    current_definition: bool,
    /// Repeat all steps, on newly selected nodes and with an empty workspace.
    #[serde(default)]
    start_over: bool,
    /// Treat the pending cleanups as done.
    #[serde(default)]
    skip_cleanup: bool,
    /// Continue a workflow although later steps or its cleanups may have compensated for the failure.
    #[serde(default)]
    force: bool,
    /// Return the plan without resuming the run.
    #[serde(default)]
    dry_run: bool,
}

/// Resumes a run from chosen steps or with the job's current definition, or forces the retry of a workflow. Requires the operator role.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/runs/{id}/resume",
    operation_id = "resume_run",
    params(("id" = String, Path, description = "Run ID, or a prefix of at least 4 digits")),
    request_body(content = ResumeOptions, example = json!({"dry_run": true})),
    responses((status = 200, description = "The steps that the resumed run executes", body = job::ResumePlan)),
))]
async fn resume(
    caller: Caller,
    Named(id): Named<String>,
    Body(options): Body<ResumeOptions>,
) -> ApiResult<JsonResponse> {
    let ResumeOptions { from, current_definition, start_over, skip_cleanup, force, dry_run } = options;
    let options = Resume { from, current_definition, start_over, skip_cleanup, force, dry_run };
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::resume_run(id, options)).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_become_strings() {
        for (value, expected) in [
            (r#""-a b""#, Ok("-a b")),
            ("-7", Ok("-7")),
            ("1.5", Ok("1.5")),
            ("true", Ok("true")),
            (r#"["a", "b c"]"#, Ok("a,b c")),
            ("[]", Ok("")),
            (r#"["a,b"]"#, Err("without commas")),
            ("[1]", Err("strings")),
            ("123456789012345678901234567890", Err("too large")),
            ("null", Err("expected a string")),
            ("{}", Err("expected a string")),
        ] {
            let body = format!(r#"{{"params": {{"p": {value}}}}}"#);
            let run: NewRun = crate::read::read(serde_json::from_str(&body).unwrap()).unwrap();
            match (run.into_submission("backup".parse().unwrap(), None), expected) {
                (Ok(run), expected) => {
                    assert_eq!(
                        Ok(job::params(&run.spec.payload).unwrap()["p"].as_str()),
                        expected,
                        "{value}"
                    );
                }
                (Err(Problem { detail, .. }), expected) => {
                    let is_expected = expected.is_err_and(|text| detail.contains(text));
                    assert!(is_expected && detail.starts_with("params.p: "), "{value}: {detail}");
                }
            }
        }
    }
}
