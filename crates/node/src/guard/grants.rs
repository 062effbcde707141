//! Checks the syncs and tasks of callers that act under a `work` or `submit` grant instead of a role.

use access::Patterns;
use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::{BulkAction, BulkOrder};
use proto::task::{Rules, TaskSpec};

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

/// Checks that the `submit` grant of the caller `who` covers a task.
pub(super) fn check_task(granted: &Patterns, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    let rules = spec.rules();
    let denied = |what: String| Err(ApiError::forbidden(format!("permission denied: {who} {what}")));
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
pub(super) fn is_join(spec: &TaskSpec) -> bool {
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
