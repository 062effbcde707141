//! Checks whether a caller other than an operator can cause a task to run.
//!
//! **Invariant:** stored tasks and schedules pass the same checks as new ones. The rights that their owner had when creating them
//! are irrelevant.
//!
//! A denial is a [forbidden](ApiError::is_forbidden) error that explains the missing right.

use proto::api::{ApiError, ApiErrorKind};
use proto::backfill::BackfillRequest;
use proto::job::{self, JobName};
use proto::permit::Permit;
use proto::schedule::{ScheduleName, ScheduleOrder};
use proto::task::{ExecPayload, Rules, TaskSpec};

use crate::EXEC;

/// The maximum length of the part of a task that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 80;

/// The maximum length of a parser's message in an error, in bytes.
const PARSER_MESSAGE_BYTES_MAX: usize = 256;

/// Checks that the caller can submit the task.
pub fn task(permit: &Permit, spec: &TaskSpec) -> Result<(), ApiError> {
    check_task(permit, spec).map_err(Denial::into_error)
}

fn check_task(permit: &Permit, spec: &TaskSpec) -> Result<(), Denial> {
    match &spec.rules().job {
        Some(name) => {
            check_job(permit, name)?;
            if !(permit.is_submitter || is_plain_run(spec, name)) {
                return deny_with_hint(
                    permit,
                    "can set only the parameters, name and idempotency key of a run",
                    "omit the other options",
                );
            }
        }
        None if permit.is_submitter => {}
        None if permit.submit.is_empty() && permit.run.is_empty() => {
            return deny(permit, "cannot submit tasks");
        }
        None if permit.submit.is_empty() => {
            return deny_with_hint(
                permit,
                "can only start jobs",
                &format!("its grant is run = {:?}", permit.run),
            );
        }
        None if is_join(spec) => {}
        None => check_granted(permit, spec)?,
    }
    check_user(permit, spec)
}

/// Checks that the caller can retry the task: it owns the task, and could submit it.
pub fn retry(permit: &Permit, spec: &TaskSpec) -> Result<(), ApiError> {
    if !owns(permit, spec) {
        return deny(permit, "does not own the task").map_err(Denial::into_error);
    }
    // A step is never retried directly. The leader's error names its run, whereas a denial could reveal the job's definition.
    if spec.rules().step.is_some() { Ok(()) } else { task(permit, spec) }
}

/// Checks that the caller can restore a cancelled dependent of its task. The error reveals nothing about another owner's task.
pub fn dependent(permit: &Permit, spec: &TaskSpec) -> Result<(), ApiError> {
    match task(permit, spec) {
        Ok(()) => Ok(()),
        Err(error) if owns(permit, spec) => {
            Err(ApiError::forbidden(format!("{error} (in a dependent task; nothing was changed)")))
        }
        Err(_) => deny_with_hint(
            permit,
            "cannot restore a dependent task of another owner",
            "retry without dependents, or ask an operator",
        )
        .map_err(Denial::into_error),
    }
}

/// Checks that the caller can add a schedule with this task.
pub fn schedule(permit: &Permit, spec: &TaskSpec) -> Result<(), ApiError> {
    check_schedule(permit, spec).map_err(Denial::into_error)
}

/// Returns the reason why the caller cannot add a schedule with this task, without a hint. Returns `None` if it can.
pub fn schedule_denial(permit: &Permit, spec: &TaskSpec) -> Option<String> {
    let (Denial::Forbidden { reason, .. } | Denial::Invalid(reason)) = check_schedule(permit, spec).err()?;
    Some(reason)
}

fn check_schedule(permit: &Permit, spec: &TaskSpec) -> Result<(), Denial> {
    if !permit.is_submitter {
        if permit.submit.is_empty() {
            return deny(permit, "cannot add schedules");
        }
        check_granted(permit, spec)?;
    }
    check_task(permit, spec)
}

/// Checks that the caller can apply `order` to an existing schedule whose task is `stored`.
pub fn schedule_order(permit: &Permit, order: &ScheduleOrder, stored: &TaskSpec) -> Result<(), ApiError> {
    if !owns(permit, stored) {
        return deny(permit, &format!("does not own schedule {}", order.name())).map_err(Denial::into_error);
    }
    match order {
        ScheduleOrder::Resume(_) | ScheduleOrder::Trigger { .. } => schedule(permit, stored),
        // A new definition is checked by the node that receives it.
        ScheduleOrder::Add { .. } | ScheduleOrder::Pause(_) | ScheduleOrder::Remove(_) => Ok(()),
    }
}

/// Checks that the caller can start or cancel a backfill of an existing schedule whose task is `stored`.
pub fn backfill(
    permit: &Permit,
    name: &ScheduleName,
    request: &BackfillRequest,
    stored: &TaskSpec,
) -> Result<(), ApiError> {
    match request {
        _ if !owns(permit, stored) => {
            deny(permit, &format!("does not own schedule {name}")).map_err(Denial::into_error)
        }
        BackfillRequest::Start(_) => schedule(permit, stored),
        BackfillRequest::Cancel => Ok(()),
    }
}

/// Checks that the caller can repeat a run of an existing schedule whose task is `stored`.
pub fn repeat_run(permit: &Permit, name: &ScheduleName, stored: &TaskSpec) -> Result<(), ApiError> {
    if !owns(permit, stored) {
        return deny(permit, &format!("does not own schedule {name}")).map_err(Denial::into_error);
    }
    schedule(permit, stored)
}

/// Checks that the caller can start the job. The submitter role does not suffice, because a job can run as any user.
pub fn job(permit: &Permit, job: &JobName) -> Result<(), ApiError> {
    check_job(permit, job).map_err(Denial::into_error)
}

fn check_job(permit: &Permit, job: &JobName) -> Result<(), Denial> {
    if covers(&permit.run, job.as_str()) {
        return Ok(());
    }
    let hint = format!("ask an operator to run it, or to grant run = [\"{job}\"] in the access rules");
    deny_with_hint(permit, &format!("cannot run job {job}"), &hint)
}

/// Checks the user that a command and its hook run as.
fn check_user(permit: &Permit, spec: &TaskSpec) -> Result<(), Denial> {
    // A stored task may lack its payload, but the leader has copied the user to its placement rules.
    let placed = spec.rules().placing.as_deref().and_then(|placement| placement.user.clone());
    let mut named: Vec<_> = placed.into_iter().collect();
    // The leader rejects a larger payload, and parsing it here would stall the runtime.
    if spec.kind == EXEC && (1..=proto::PAYLOAD_BYTES_MAX).contains(&spec.payload.len()) {
        let payload = serde_json::from_slice::<ExecPayload>(&spec.payload).map_err(|error| {
            let error = text::excerpt(&error.to_string(), PARSER_MESSAGE_BYTES_MAX);
            Denial::Invalid(format!("invalid exec payload: {error}"))
        })?;
        named.extend(payload.user);
    }
    let Some(user) = named.iter().find(|user| permit.default_user.as_ref() != Some(user)) else {
        return Ok(());
    };
    let user = text::excerpt(user, QUOTED_BYTES_MAX);
    deny_with_hint(permit, &format!("cannot run commands as {user}"), "only operators can, so omit --user")
}

/// Checks that the caller's `submit` grant covers a task.
fn check_granted(permit: &Permit, spec: &TaskSpec) -> Result<(), Denial> {
    let granted = &permit.submit;
    let matches = |kind: &str| kind != EXEC && covers(granted, kind);
    let rules = spec.rules();
    if rules.job.is_some() || rules.fan_out.is_some() || rules.step.is_some() {
        return deny(permit, "cannot schedule jobs or run tasks on all nodes without the submitter role");
    }
    let mut kinds = [spec.kind.as_str()].into_iter().chain(rules.on_failure_kind.as_deref());
    if let Some(kind) = kinds.find(|kind| !matches(kind)) {
        let kind = text::excerpt(kind, QUOTED_BYTES_MAX);
        let hint = format!("its grant is submit = {granted:?}");
        return deny_with_hint(permit, &format!("cannot submit tasks of kind {kind:?}"), &hint);
    }
    if !rules.worker {
        return deny_with_hint(permit, "can submit only worker tasks", "set the option worker");
    }
    if rules.on_failure.as_ref().is_some_and(|command| !command.is_empty()) {
        return deny_with_hint(permit, "cannot run shell commands", "omit the option on_failure");
    }
    // These keys are shared by the whole cluster, so a task could otherwise delay the tasks of other kinds.
    let is_granted = |key: &str| matches(key.split(['/', ':']).next().unwrap_or(key));
    match shared_keys(rules).find(|key| !is_granted(key)) {
        Some(key) => {
            let key = text::excerpt(key, QUOTED_BYTES_MAX);
            let hint = format!(
                "lock, limit and rate keys must match its grant submit = {granted:?}, for example \"{}/{key}\"",
                spec.kind
            );
            deny_with_hint(permit, &format!("cannot use the key {key:?}"), &hint)
        }
        None => Ok(()),
    }
}

/// Returns true if a run has only permitted options. The comparison also rejects options that later releases add.
fn is_plain_run(spec: &TaskSpec, job: &JobName) -> bool {
    // A stored repetition has the locks and the timeout of its schedule. A submission has no origin yet.
    let inherited = Some(spec).filter(|it| it.origin.is_some() && it.rules().repeats.is_some());
    let plain = TaskSpec {
        run_timeout_ms: inherited.and_then(|it| it.run_timeout_ms),
        name: spec.name.clone(),
        idempotency_key: spec.idempotency_key.clone(),
        origin: spec.origin.clone(),
        nominal: spec.nominal.clone(),
        owner: spec.owner.clone(),
        rules: Some(Box::new(Rules {
            job: Some(job.clone()),
            repeats: spec.rules().repeats,
            limits: inherited.map(|it| it.rules().limits.clone()).unwrap_or_default(),
            ..Rules::default()
        })),
        ..TaskSpec::new(job::KIND, spec.payload.clone())
    };
    *spec == plain
}

fn shared_keys(rules: &Rules) -> impl Iterator<Item = &str> {
    let rate_key = rules.keys.as_ref().and_then(|keys| keys.rate_key.as_deref());
    rules.limits.iter().map(|limit| limit.key.as_str()).chain(rate_key)
}

/// Returns true if the task only waits for other tasks, like the joins that [`crate::graph`] inserts.
fn is_join(spec: &TaskSpec) -> bool {
    let rules = spec.rules();
    spec.kind == "noop"
        && spec.payload.is_empty()
        && spec.labels.is_empty()
        && !rules.after.is_empty()
        && *rules == Rules { after: rules.after.clone(), ..Rules::default() }
}

fn covers(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| text::matches_pattern(pattern, name))
}

fn owns(permit: &Permit, spec: &TaskSpec) -> bool {
    spec.owner.as_deref() == Some(&permit.who)
}

/// A failed check.
enum Denial {
    /// The caller lacks a right.
    Forbidden { reason: String, hint: Option<String> },
    /// The task is malformed, so the rights that it needs are unknown.
    Invalid(String),
}

impl Denial {
    fn into_error(self) -> ApiError {
        match self {
            Self::Forbidden { reason, hint } => {
                let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
                ApiError::forbidden(format!("permission denied: {reason}{hint}"))
            }
            Self::Invalid(reason) => ApiError::new(ApiErrorKind::Invalid, reason),
        }
    }
}

fn deny(permit: &Permit, reason: &str) -> Result<(), Denial> {
    Err(Denial::Forbidden { reason: format!("{} {reason}", permit.who), hint: None })
}

fn deny_with_hint(permit: &Permit, reason: &str, hint: &str) -> Result<(), Denial> {
    Err(Denial::Forbidden { reason: format!("{} {reason}", permit.who), hint: Some(hint.to_owned()) })
}
