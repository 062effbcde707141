//! Checks the syncs and queries of callers that act under a grant instead of a role.

use std::cell::LazyCell;

use access::{Patterns, Role};
use proto::api::{ApiError, ApiErrorKind, ListFilter, Need};
use proto::archive::{Grouping, TrendQuery};
use proto::bulk::{BulkAction, BulkOrder};
use proto::job::JobName;
use proto::permit::Permit;
use proto::task::TaskSpec;
use proto::worker::{RelayReport, WorkerEnd};
use task_spec::authorize;

use super::rights::Rights;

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

/// Checks that the caller `who` can relay an outbox, and removes the kinds whose backlog it may not read.
pub(super) fn limit_relay(rights: &Rights, who: &str, relay: &mut RelayReport) -> Result<(), ApiError> {
    if !rights.may_relay() {
        return Err(ApiError::forbidden(format!(
            "permission denied: {who} cannot relay an outbox; ask an operator for a grant such as submit = [\"shop.*\"]"
        )));
    }
    if rights.role < Role::Submitter {
        relay.kinds.retain(|kind| rights.grants.submit.matches(kind));
    }
    Ok(())
}

/// Checks that the caller `who` can upload a large value for a task of this kind, or for the end of an
/// attempt. Both determine whose share of the space the value uses.
pub(super) fn check_upload(
    rights: &Rights,
    who: &str,
    kind: Option<&str>,
    names_attempt: bool,
) -> Result<(), ApiError> {
    let granted = &rights.grants;
    if names_attempt && !rights.can_meet(Need::Work) {
        return Err(ApiError::forbidden(format!(
            "permission denied: {who} cannot upload a value for an attempt, because it has no work grant"
        )));
    }
    let is_granted = |kind: &str| {
        rights.role >= Role::Submitter
            || granted.submit.matches(kind)
            || names_attempt && granted.work.matches(kind)
    };
    match kind.filter(|kind| !is_granted(kind)) {
        Some(kind) => Err(ApiError::forbidden(format!(
            "permission denied: {who} cannot upload a value for tasks of kind {:?}; its grant is {granted}",
            text::excerpt(kind, QUOTED_BYTES_MAX)
        ))),
        None => Ok(()),
    }
}

/// Replaces each decision that has a step which the worker could not submit itself. A denial fails only that attempt, because
/// the request also renews the worker's lease.
pub(super) fn check_decisions(permit: impl FnOnce() -> Permit, ends: &mut [WorkerEnd]) {
    let permit = LazyCell::new(permit);
    for decided in ends.iter_mut().filter_map(|end| end.decided.as_deref_mut()) {
        let denial = decided.iter().flat_map(|decision| decision.tasks()).find_map(|(name, task)| {
            let error = authorize::task(&permit, task).err()?;
            Some(format!("step {}: {}", text::excerpt(name, QUOTED_BYTES_MAX), error.message))
        });
        if let Some(denial) = denial {
            *decided = Err(denial);
        }
    }
}

/// Returns the job of a run or of one of its steps.
pub(super) fn job_of(spec: &TaskSpec) -> Option<&JobName> {
    proto::output::OutputAccess::job_of(spec)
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
    if is_by_job && query.name.as_deref().is_none_or(|job| rights.sees_job(job)) {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: {who} can see only the trends of its jobs; its grant is {granted}"
    )))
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
