//! The rows of the `tasks` stream.

use std::collections::BTreeMap;
use std::ops::Not;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::TaskId;
use proto::archive::FinishedTask;
use proto::history::Steps;
use proto::job::{self, JobName, RunView, StepView};
use proto::operate::Annotation;
use proto::progress::Progress;
use proto::schedule::{NominalTime, Origin};
use proto::task::{
    Attempt, AttemptEnd, Dependency, ExecPayload, LostPolicy, Retries, Rules, TaskSpec, TaskState, TaskView,
};
use proto::worker::TaskError;
use proto::workflow::WorkflowView;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use super::output;

/// The columns that are derived from a task for queries. They are ignored when a row is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Columns<'a> {
    /// The job of a run or of a step.
    pub(crate) job: Option<&'a str>,
    pub(crate) is_run: bool,
    /// The run that created the task.
    pub(crate) run: Option<TaskId>,
    pub(crate) step: Option<&'a str>,
    pub(crate) schedule: Option<&'a str>,
    /// The node or worker of the last attempt.
    pub(crate) node: Option<&'a str>,
    /// The start of the last attempt, or the time at which a run started or was last resumed.
    pub(crate) started_ms: Option<u64>,
    /// The time from `started_ms` to the end of the attempt or run.
    pub(crate) duration_ms: Option<u64>,
    pub(crate) exit_code: Option<i32>,
    pub(crate) cpu_ms: Option<u64>,
    pub(crate) peak_memory_bytes: Option<u64>,
}

impl<'a> Columns<'a> {
    pub(crate) fn of(task: &'a TaskView) -> Self {
        let rules = task.spec.rules();
        let step = rules.step.as_deref();
        let last = task.attempts.last();
        let usage = last.and_then(|attempt| attempt.usage.as_deref());
        let started_ms = last.map(|last| last.started_ms.unwrap_or(last.assigned_ms)).or(task.run_started_ms);
        let ended_ms = last.and_then(|last| last.ended_ms).or(task.finished_ms);
        Self {
            job: rules.job.as_ref().or(step.and_then(|step| step.job.as_ref())).map(JobName::as_str),
            is_run: job::is_run(&task.spec),
            run: step.map(|step| step.run),
            step: step.map(|step| step.step.as_str()),
            schedule: task.spec.origin.as_ref().map(|origin| origin.schedule.as_str()),
            node: last.map(|last| last.node.as_str()),
            started_ms,
            duration_ms: started_ms.zip(ended_ms).map(|(started, ended)| ended.saturating_sub(started)),
            exit_code: last.and_then(|last| last.end.as_ref()).and_then(AttemptEnd::exit_code),
            cpu_ms: usage.map(|usage| usage.cpu_ms),
            peak_memory_bytes: usage.map(|usage| usage.peak_memory_bytes),
        }
    }
}

/// Returns `true` if the task belongs in a bulk file, which the size limit deletes first.
///
/// A revised task never does: deleting its record would expose the outdated one.
pub(crate) fn is_bulk(finished: &FinishedTask) -> bool {
    let TaskView { state, spec, .. } = &finished.task;
    matches!(state, TaskState::Succeeded | TaskState::Cancelled)
        && !finished.is_revised
        && spec.origin.is_none()
        && spec.rules().step.is_none()
        && !job::is_run(spec)
}

/// Removes what must not be archived, and marks the task as archived.
pub(super) fn scrub(finished: &mut FinishedTask) {
    let task = &mut finished.task;
    task.archived = true;
    task.checkpoint = None;
    if task.spec.kind == "exec" {
        task.spec.payload = scrub_command(&task.spec.payload).unwrap_or_default();
    }
    if let Some(run) = &mut finished.run {
        run.task = outline(task);
    }
}

fn scrub_command(payload: &[u8]) -> Option<Vec<u8>> {
    let mut command: ExecPayload = serde_json::from_slice(payload).ok()?;
    command.env.values_mut().for_each(String::clear);
    command.stdin = None;
    serde_json::to_vec(&command).ok()
}

/// Returns a run as [`RunView::task`] holds it.
fn outline(run: &TaskView) -> TaskView {
    let mut run = run.clone();
    (run.spec.payload, run.result) = (Vec::new(), None);
    run
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A row as it is written. It borrows from the task, because copying would take longer than encoding.
#[derive(Serialize)]
struct Written<'a> {
    id: TaskId,
    revision: u64,
    state: TaskState,
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<&'a str>,
    #[serde(skip_serializing_if = "Not::not")]
    is_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<TaskId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    submitted_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_ms: Option<u64>,
    finished_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    duration_ms: Option<u64>,
    attempt_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_memory_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a str>,
    #[serde(skip_serializing_if = "Not::not")]
    is_result_lost: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<&'a TaskError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a TaskError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_line: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged: Option<&'a Annotation>,
    #[serde(skip_serializing_if = "Not::not")]
    is_revised: bool,
    #[serde(skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    retries: Retries,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    on_lost: LostPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<&'a Rules>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<&'a Origin>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nominal: Option<&'a NominalTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_before_ms: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    waits_for: &'a [Dependency],
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<&'a Progress>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    attempts: &'a [Attempt],
    #[serde(skip_serializing_if = "Option::is_none")]
    transitions: Option<&'a Steps>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_started_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    params: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    round: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<&'a [StepView]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    workflow: Option<&'a WorkflowView>,
}

/// Writes a task that has been scrubbed.
pub(super) fn write(to: &mut Vec<u8>, finished: &FinishedTask) -> serde_json::Result<()> {
    let FinishedTask { task, run, failure, is_result_lost, is_revised } = finished;
    let (spec, columns) = (&task.spec, Columns::of(task));
    let payload = str::from_utf8(&spec.payload).ok();
    let row = Written {
        id: task.id,
        revision: task.revision,
        state: task.state,
        kind: &spec.kind,
        name: spec.name.as_deref(),
        owner: spec.owner.as_deref(),
        job: columns.job,
        is_run: columns.is_run,
        run: columns.run,
        step: columns.step,
        schedule: columns.schedule,
        node: columns.node,
        submitted_ms: task.submitted_ms,
        started_ms: columns.started_ms,
        finished_ms: task.finished_ms,
        duration_ms: columns.duration_ms,
        attempt_count: task.attempt_count,
        exit_code: columns.exit_code,
        cpu_ms: columns.cpu_ms,
        peak_memory_bytes: columns.peak_memory_bytes,
        payload: payload.filter(|text| !text.is_empty()),
        payload_base64: payload.is_none().then(|| STANDARD.encode(&spec.payload)),
        result: task.result.as_deref(),
        is_result_lost: *is_result_lost,
        failure: failure.as_deref(),
        error: task.error.as_deref(),
        note: task.note.as_deref(),
        output_line: task.output_line.as_deref(),
        acknowledged: task.acknowledged.as_deref(),
        is_revised: *is_revised,
        priority: spec.priority,
        labels: &spec.labels,
        retries: spec.retries,
        run_timeout_ms: spec.run_timeout_ms,
        on_lost: spec.on_lost,
        idempotency_key: spec.idempotency_key.as_deref(),
        rules: spec.rules.as_deref(),
        origin: spec.origin.as_deref(),
        nominal: spec.nominal.as_deref(),
        not_before_ms: task.not_before_ms,
        waits_for: &task.waits_for,
        progress: task.progress.as_ref(),
        attempts: &task.attempts,
        transitions: (!is_default(&task.steps)).then_some(&task.steps),
        run_started_ms: task.run_started_ms,
        params: run.as_ref().map(|run| &run.params),
        round: run.as_ref().map(|run| run.round),
        steps: run.as_ref().map(|run| run.steps.as_slice()),
        workflow: run.as_ref().and_then(|run| run.workflow.as_deref()),
    };
    serde_json::to_writer(to, &row)
}

/// A row as it is read, without the derived [`Columns`].
#[derive(Deserialize)]
struct Read {
    id: TaskId,
    revision: u64,
    state: TaskState,
    kind: String,
    name: Option<String>,
    owner: Option<Box<str>>,
    submitted_ms: u64,
    finished_ms: Option<u64>,
    #[serde(default)]
    attempt_count: u32,
    payload: Option<String>,
    payload_base64: Option<String>,
    result: Option<String>,
    #[serde(default)]
    is_result_lost: bool,
    failure: Option<Box<TaskError>>,
    error: Option<Box<TaskError>>,
    note: Option<String>,
    output_line: Option<String>,
    acknowledged: Option<Box<Annotation>>,
    #[serde(default)]
    is_revised: bool,
    #[serde(default)]
    priority: i32,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    retries: Retries,
    run_timeout_ms: Option<u64>,
    #[serde(default)]
    on_lost: LostPolicy,
    idempotency_key: Option<String>,
    rules: Option<Box<Rules>>,
    origin: Option<Box<Origin>>,
    nominal: Option<Box<NominalTime>>,
    not_before_ms: Option<u64>,
    #[serde(default)]
    waits_for: Vec<Dependency>,
    progress: Option<Progress>,
    #[serde(default)]
    attempts: Vec<Attempt>,
    #[serde(default)]
    transitions: Steps,
    run_started_ms: Option<u64>,
    #[serde(default)]
    params: BTreeMap<String, String>,
    #[serde(default)]
    round: u32,
    steps: Option<Vec<StepView>>,
    workflow: Option<Box<WorkflowView>>,
}

pub(super) fn read(line: &str) -> serde_json::Result<FinishedTask> {
    let row: Read = serde_json::from_str(line)?;
    if !row.state.is_final() {
        return Err(serde_json::Error::custom("the task has not finished"));
    }
    let spec = TaskSpec {
        kind: row.kind,
        payload: output::bytes(row.payload, row.payload_base64)?,
        name: row.name,
        priority: row.priority,
        labels: row.labels,
        retries: row.retries,
        run_timeout_ms: row.run_timeout_ms,
        on_lost: row.on_lost,
        idempotency_key: row.idempotency_key,
        rules: row.rules,
        origin: row.origin,
        nominal: row.nominal,
        owner: row.owner,
    };
    let task = TaskView {
        id: row.id,
        revision: row.revision,
        spec,
        state: row.state,
        submitted_ms: row.submitted_ms,
        finished_ms: row.finished_ms,
        not_before_ms: row.not_before_ms,
        waits_for: row.waits_for,
        note: row.note,
        output_line: row.output_line,
        attempt_count: row.attempt_count,
        attempts: row.attempts,
        progress: row.progress,
        checkpoint: None,
        steps: row.transitions,
        result: row.result,
        error: row.error,
        run_started_ms: row.run_started_ms,
        params: Default::default(),
        acknowledged: row.acknowledged,
        archived: true,
        preview: None,
        workflow: None,
    };
    let (params, round, workflow) = (row.params, row.round, row.workflow);
    let run =
        row.steps.map(|steps| Box::new(RunView { task: outline(&task), params, round, steps, workflow }));
    Ok(FinishedTask {
        task,
        run,
        failure: row.failure,
        is_result_lost: row.is_result_lost,
        is_revised: row.is_revised,
    })
}
