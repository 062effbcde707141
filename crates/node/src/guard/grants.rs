//! Checks the syncs and tasks of callers that act under a `work`, `submit` or `run` grant instead of a role.

use access::{Patterns, Role};
use proto::api::{ApiError, ApiErrorKind, ListFilter};
use proto::archive::{Grouping, TrendQuery};
use proto::bulk::{BulkAction, BulkOrder};
use proto::job::{self, JobName};
use proto::task::{Rules, TaskSpec};

use super::requests::Rights;

/// The maximum length of a kind or key that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 80;

/// The maximum length of a stored idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 256;

/// Checks that the `work` grant of the caller `who` covers all `kinds`.
pub(super) fn check_work(granted: &Patterns, who: &str, kinds: &[String]) -> Result<(), ApiError> {
    match kinds.iter().find(|kind| !granted.matches(kind)) {
        Some(kind) => Err(ApiError::forbidden(format!(
            "permission denied: {who} cannot run tasks of kind {:?}; its grant is work = {granted}",
            text::excerpt(kind, QUOTED_BYTES_MAX)
        ))),
        None => Ok(()),
    }
}

/// Checks that the caller `who` can submit a task. The user that a command runs as is checked separately.
pub(super) fn check_submission(rights: &Rights, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    let granted = &rights.grants;
    match &spec.rules().job {
        Some(job) => {
            check_job(rights, who, job)?;
            if rights.role >= Role::Submitter || is_plain_run(spec, job) {
                return Ok(());
            }
            Err(ApiError::forbidden(format!(
                "permission denied: {who} can set only the parameters, name and idempotency key of a run; \
                 omit the other options"
            )))
        }
        None if rights.role >= Role::Submitter => Ok(()),
        None if granted.submit.is_empty() => Err(ApiError::forbidden(format!(
            "permission denied: {who} can only start jobs; its grant is run = {}",
            granted.run
        ))),
        None if is_join(spec) => Ok(()),
        None => check_task(&granted.submit, who, spec),
    }
}

/// Checks that the caller `who` can add, resume or trigger a schedule with this task.
pub(super) fn check_scheduled(rights: &Rights, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    if rights.role >= Role::Submitter {
        check_submission(rights, who, spec)
    } else {
        check_task(&rights.grants.submit, who, spec)
    }
}

/// Checks that the caller `who` can retry its own task, which may date from a time when the caller had more rights.
pub(super) fn check_retry(rights: &Rights, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    match job_of(spec) {
        Some(job) => {
            check_job(rights, who, job)?;
            let has_hook = spec.rules().on_failure.as_ref().is_some_and(|command| !command.is_empty());
            if has_hook && rights.role == Role::Denied && spec.rules().step.is_none() {
                return Err(ApiError::forbidden(format!(
                    "permission denied: {who} cannot run shell commands, and the run has an on_failure \
                     command; start a new run"
                )));
            }
            Ok(())
        }
        None if rights.role == Role::Denied => check_submission(rights, who, spec),
        None => Ok(()),
    }
}

/// Checks that the caller `who` can start a job.
pub(super) fn check_job(rights: &Rights, who: &str, job: &JobName) -> Result<(), ApiError> {
    if rights.may_run(job) {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: {who} cannot run job {job}; ask an operator to run it, or to grant \
         run = [\"{job}\"] in the access rules"
    )))
}

/// Returns the job of a run or of one of its steps.
pub(super) fn job_of(spec: &TaskSpec) -> Option<&JobName> {
    let rules = spec.rules();
    rules.job.as_ref().or_else(|| rules.step.as_ref()?.job.as_ref())
}

/// Returns true if a run has only permitted options. The comparison also rejects options that later releases add.
fn is_plain_run(spec: &TaskSpec, job: &JobName) -> bool {
    let plain = TaskSpec {
        name: spec.name.clone(),
        idempotency_key: spec.idempotency_key.clone(),
        owner: spec.owner.clone(),
        rules: Some(Box::new(Rules { job: Some(job.clone()), ..Rules::default() })),
        ..TaskSpec::new(job::KIND, spec.payload.clone())
    };
    *spec == plain
}

/// Checks that a caller without a role lists only the runs of a job or the steps of a run. Conditions such as `name` are rejected,
/// because the cursor of a page would reveal whether the runs of other owners match them.
pub(super) fn check_list(who: &str, filter: &ListFilter) -> Result<(), ApiError> {
    let has_text = filter.name.is_some() || filter.name_prefix.is_some() || !filter.labels.is_empty();
    let is_scoped = filter.job.is_some() || filter.run.is_some();
    if is_scoped && !has_text && filter.node.is_none() && filter.schedule.is_none() {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: {who} can list only its own runs and their steps; filter by job or by run, \
         and not by name, node, label or schedule"
    )))
}

/// Limits the trends that a caller without a role requests to those of its jobs.
pub(super) fn limit_trends(rights: &Rights, who: &str, query: &mut TrendQuery) -> Result<(), ApiError> {
    let granted = &rights.grants;
    let is_by_job = *query.by.get_or_insert(Grouping::Job) == Grouping::Job;
    if is_by_job && query.name.as_deref().is_none_or(|job| granted.may_run(job)) {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: {who} can see only the trends of its jobs; its grant is run = {}",
        granted.run
    )))
}

/// Checks that the `submit` grant of the caller `who` covers a task.
fn check_task(granted: &Patterns, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    let rules = spec.rules();
    let denied = |what: String| Err(ApiError::forbidden(format!("permission denied: {who} {what}")));
    if rules.job.is_some() || rules.fan_out.is_some() || rules.step.is_some() {
        return denied(
            "cannot schedule jobs or run tasks on all nodes without the submitter role".to_owned(),
        );
    }
    if !granted.matches(&spec.kind) {
        let kind = text::excerpt(&spec.kind, QUOTED_BYTES_MAX);
        return denied(format!("cannot submit tasks of kind {kind:?}; its grant is submit = {granted}"));
    }
    if !rules.worker {
        return denied("can submit only worker tasks; set the option worker".to_owned());
    }
    if rules.on_failure.as_ref().is_some_and(|command| !command.is_empty()) {
        return denied("cannot run shell commands; omit the option on_failure".to_owned());
    }
    // These keys are shared by the whole cluster, so a task could otherwise delay the tasks of other kinds.
    let is_granted = |key: &str| granted.matches(key.split(['/', ':']).next().unwrap_or(key));
    match shared_keys(rules).find(|key| !is_granted(key)) {
        Some(key) => {
            let key = text::excerpt(key, QUOTED_BYTES_MAX);
            denied(format!(
                "cannot use the key {key:?}; lock, limit and rate keys must match its grant submit = \
                 {granted}, for example \"{}/{key}\"",
                spec.kind
            ))
        }
        None => Ok(()),
    }
}

/// Checks that a bulk retry is limited to a kind that the `submit` grant of the caller `who` covers.
pub(super) fn check_bulk(granted: &Patterns, who: &str, order: &BulkOrder) -> Result<(), ApiError> {
    let is_granted = order.filter.kind.as_deref().is_some_and(|kind| granted.matches(kind));
    if is_granted || order.action == BulkAction::Cancel {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: {who} can retry tasks in bulk only with a filter for a kind in its grant \
         submit = {granted}"
    )))
}

fn shared_keys(rules: &Rules) -> impl Iterator<Item = &str> {
    let rate_key = rules.keys.as_ref().and_then(|keys| keys.rate_key.as_deref());
    rules.limits.iter().map(|limit| limit.key.as_str()).chain(rate_key)
}

/// Returns true if the task only waits for other tasks, like the joins that `task_spec::graph` inserts.
fn is_join(spec: &TaskSpec) -> bool {
    let rules = spec.rules();
    spec.kind == "noop"
        && spec.payload.is_empty()
        && spec.labels.is_empty()
        && !rules.after.is_empty()
        && *rules == Rules { after: rules.after.clone(), ..Rules::default() }
}

/// Prefixes the task's idempotency key with the caller `who`, so that it cannot match or preempt the key of another caller.
pub(super) fn scope_key(who: &str, spec: &mut TaskSpec) -> Result<(), ApiError> {
    // The leader rejects an empty key.
    let Some(key) = spec.idempotency_key.as_mut().filter(|key| !key.is_empty()) else { return Ok(()) };
    let max = KEY_BYTES_MAX.saturating_sub(who.len() + 1);
    if key.len() > max {
        let message =
            format!("the idempotency key is too long ({} bytes, maximum {max} for {who})", key.len());
        return Err(ApiError::new(ApiErrorKind::Invalid, message));
    }
    // The name in `who` cannot contain a colon, so the prefixes of two callers never overlap.
    *key = format!("{who}:{key}");
    Ok(())
}
