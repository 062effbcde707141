//! Validation of the options for jobs, for workflows, for fan-out, for timing and for failure callbacks.

use super::{LostPolicy, Retries, Rules, TaskSpec};
use crate::job::{self, ITEMS_MAX, MalformedParams, PARAMS_MAX, PAYLOAD_BYTES_MAX};

/// The longest stop grace, in milliseconds. It bounds the time for which a cancelled attempt occupies its slot.
const STOP_GRACE_MS_MAX: u64 = 3_600_000;

/// The longest disconnect tolerance that a node can permit, in milliseconds (30 days).
const TOLERANCE_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// The reason why [`check_run_options`] rejects a task.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRunOptions {
    /// `on_failure_kind` is not a valid kind. Contains the message of [`check_kind`](crate::operate::check_kind).
    #[error("{0}")]
    CallbackKind(String),
    /// An option is out of range, or conflicts with another one. Contains the rule that the task violates.
    #[error("{0}")]
    Rule(&'static str),
    /// The payload of a run exceeds [`PAYLOAD_BYTES_MAX`].
    #[error(
        "{what} must not exceed {PAYLOAD_BYTES_MAX} bytes (got {bytes}): put the data on shared storage and pass its path"
    )]
    PayloadTooLarge {
        /// The meaning of the payload for this type of run.
        what: &'static str,
        /// The size of the payload.
        bytes: usize,
    },
    /// A workflow has the named option, which applies to attempts.
    #[error("cannot use {0} with a workflow: set this in its steps")]
    NotForWorkflow(&'static str),
    /// A task that runs a job has the named option, which applies to attempts.
    #[error("cannot use {0} when running a job: set this in the job's steps")]
    NotForJob(&'static str),
    /// A task that runs a job has a kind of its own.
    #[error("cannot combine a job with a command or another kind")]
    JobWithKind,
    /// The payload of a task that runs a job does not consist of parameters.
    #[error(transparent)]
    Params(#[from] MalformedParams),
    /// A task that runs a job has more than [`PARAMS_MAX`] parameters.
    #[error("too many parameters (maximum {PARAMS_MAX})")]
    TooManyParams,
}

/// Validates the options `job`, `workflow`, `all_nodes`, `parallel`, `stop_on_failure`, `jitter`, `stop_grace`, `warn_after`,
/// `fifo`, `on_failure_kind`, `disconnect_tolerance` and those for polling.
/// `has_items` is true for a step that runs for each item of a list.
///
/// # Errors
/// Returns the first invalid value or combination.
pub fn check_run_options(spec: &TaskSpec, has_items: bool) -> Result<(), InvalidRunOptions> {
    let rules = spec.rules();
    let fan_out = rules.fan_out.unwrap_or_default();
    let is_unique = rules.keys.as_ref().is_some_and(|keys| keys.unique.is_some());
    let out_of_range = |ms: Option<u64>, max| ms.is_some_and(|ms| !(1..=max).contains(&ms));
    let is_tolerant = rules.disconnect_tolerance_ms.is_some();
    let callback = rules.on_failure_kind.as_deref();
    callback.map_or(Ok(()), crate::operate::check_kind).map_err(InvalidRunOptions::CallbackKind)?;
    if let Some(message) = super::poll::problem(spec) {
        return Err(InvalidRunOptions::Rule(message));
    }
    let problems = [
        (rules.step.is_some(), "step can be set only on tasks created by a run"),
        (rules.repeats.is_some() && rules.job.is_none(), "only a run of a job can repeat another run"),
        (rules.jitter_ms > Some(Rules::DELAY_MS_MAX), "the jitter must not exceed 10 years"),
        (rules.stop_grace_ms > Some(STOP_GRACE_MS_MAX), "the stop grace must not exceed 1h"),
        (
            out_of_range(rules.warn_after_ms, Rules::DELAY_MS_MAX),
            "warn_after is out of range: expected 1ms to 10 years",
        ),
        (
            out_of_range(fan_out.parallel.map(u64::from), ITEMS_MAX as u64),
            "parallel is out of range: expected 1 to 10000",
        ),
        (
            out_of_range(rules.disconnect_tolerance_ms, TOLERANCE_MS_MAX),
            "disconnect_tolerance is out of range: expected 1ms to 30 days",
        ),
        (
            is_tolerant && spec.on_lost == LostPolicy::RequeueNow,
            "cannot combine disconnect_tolerance with on_lost requeue-now",
        ),
        (
            callback.is_some() && !rules.worker,
            "on_failure_kind applies to worker tasks; use on_failure instead",
        ),
        (
            callback.is_some_and(|kind| kind == spec.kind || kind == "exec"),
            "on_failure_kind must be another kind that workers run",
        ),
        (rules.workflow && !rules.worker, "a workflow runs on workers: set the option worker"),
        (rules.fifo && !rules.worker, "fifo applies to worker tasks: set the option worker"),
        (fan_out.all_nodes && has_items, "cannot combine all_nodes with for_each"),
        (fan_out.all_nodes && rules.worker, "all_nodes applies to nodes, not to workers"),
        (fan_out.all_nodes && is_unique, "cannot combine all_nodes with a unique key"),
        (
            (fan_out.parallel.is_some() || fan_out.stop_on_failure) && !fan_out.all_nodes && !has_items,
            "parallel and stop_on_failure require all_nodes, or for_each in a step",
        ),
    ];
    if let Some(&(_, message)) = problems.iter().find(|(applies, _)| *applies) {
        return Err(InvalidRunOptions::Rule(message));
    }
    let bytes = spec.payload.len();
    if job::is_run(spec) && !rules.workflow && bytes > PAYLOAD_BYTES_MAX {
        let what = if rules.job.is_some() {
            "the parameters of a run"
        } else {
            "the command or payload of a task on all nodes"
        };
        return Err(InvalidRunOptions::PayloadTooLarge { what, bytes });
    }
    match rules.job {
        Some(_) => check_job_call(spec),
        None if rules.workflow => check_workflow(spec),
        None => Ok(()),
    }
}

/// Rejects the options that apply to attempts, which a workflow does not have.
fn check_workflow(spec: &TaskSpec) -> Result<(), InvalidRunOptions> {
    let rules = spec.rules();
    let options = [
        (spec.retries != Retries::default() || !rules.permanent_exit_codes.is_empty(), "retry options"),
        (spec.on_lost != LostPolicy::default(), "on_lost"),
        (rules.placing.as_ref().is_some_and(|placement| placement.slots != 1), "slots"),
        (rules.progress_timeout_ms.is_some(), "progress_timeout"),
        (rules.stop_grace_ms.is_some(), "stop_grace"),
        (rules.disconnect_tolerance_ms.is_some(), "disconnect_tolerance"),
        (rules.keys.as_ref().is_some_and(|keys| keys.rate.is_some()), "rate"),
        (rules.fifo, "fifo"),
    ];
    match options.iter().find(|(is_set, _)| *is_set) {
        Some(&(_, option)) => Err(InvalidRunOptions::NotForWorkflow(option)),
        None => Ok(()),
    }
}

/// Rejects the options that apply to attempts, which a run does not have.
fn check_job_call(spec: &TaskSpec) -> Result<(), InvalidRunOptions> {
    let rules = spec.rules();
    if spec.kind != job::KIND {
        return Err(InvalidRunOptions::JobWithKind);
    }
    let options = [
        (spec.retries != Retries::default() || !rules.permanent_exit_codes.is_empty(), "retry options"),
        (spec.on_lost != LostPolicy::default(), "on_lost"),
        (!spec.labels.is_empty() || rules.placing.is_some(), "placement options"),
        (rules.progress_timeout_ms.is_some(), "progress_timeout"),
        (rules.stop_grace_ms.is_some(), "stop_grace"),
        (rules.disconnect_tolerance_ms.is_some(), "disconnect_tolerance"),
        (rules.worker, "worker"),
        (rules.keys.is_some(), "rate, fair or unique"),
        (rules.fan_out.is_some(), "all_nodes"),
    ];
    if let Some(&(_, option)) = options.iter().find(|(is_set, _)| *is_set) {
        return Err(InvalidRunOptions::NotForJob(option));
    }
    match job::params(&spec.payload)?.len() {
        count if count > PARAMS_MAX => Err(InvalidRunOptions::TooManyParams),
        _ => Ok(()),
    }
}
