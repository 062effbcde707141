//! Quotas on the waiting and running tasks of a kind.
//!
//! The database counts the waiting tasks. The fleet counts the running ones, because it also applies the
//! quotas per node.

use placement::{Fleet, Need};
use proto::api::{ApiError, ApiErrorKind};
use proto::hint::Hint;
use proto::operate::{Quota, SETTINGS_MAX};
use proto::task::Limit;
use task_store::Database;

use super::StartConditions;
use crate::describe::Explanation;

impl StartConditions {
    /// Sets whether accepted work waits for the quota of a kind, so that new submissions are rejected.
    pub(crate) fn reserve_quota(&mut self, kind: &str, is_reserved: bool) {
        if is_reserved {
            self.reserved_quotas.insert(kind.to_owned());
        } else {
            self.reserved_quotas.remove(kind);
        }
    }

    /// Checks that no accepted work waits for the quota of a kind.
    ///
    /// # Errors
    /// The step of a workflow waits for it.
    pub(crate) fn check_unreserved(&self, kind: &str) -> Result<(), ApiError> {
        if !self.reserved_quotas.contains(kind) {
            return Ok(());
        }
        let message = format!(
            "quota exceeded: steps of accepted workflows are waiting for the quota of kind {kind:?}; \
             nothing was queued. Try again later, or raise the quota (see taskd quota list)"
        );
        Err(ApiError::new(ApiErrorKind::Full, message))
    }
}

/// Checks that the kind has a quota, or that another quota can be added.
pub(crate) fn check_quota_count(db: &Database, kind: &str) -> Result<(), ApiError> {
    if db.settings().quota(kind).is_none() && db.settings().quotas().len() >= SETTINGS_MAX {
        return Err(ApiError::new(
            ApiErrorKind::Full,
            format!("the limit of {SETTINGS_MAX} quotas has been reached"),
        ));
    }
    Ok(())
}

/// Checks whether the quota of a kind allows another waiting task with a payload of this size.
///
/// # Errors
/// The quota is used up.
pub(crate) fn check_quota(db: &Database, kind: &str, payload_bytes: u64) -> Result<(), ApiError> {
    let queued = db.settings().quota(kind).and_then(|quota| quota.queued);
    check_usage(db, kind, queued, payload_bytes)
}

/// Checks whether the quota of a kind allows the payload of a waiting task to grow by `bytes`.
///
/// # Errors
/// The quota is used up.
pub(super) fn check_payload_quota(db: &Database, kind: &str, bytes: u64) -> Result<(), ApiError> {
    check_usage(db, kind, None, bytes)
}

fn check_usage(db: &Database, kind: &str, queued: Option<u64>, payload_bytes: u64) -> Result<(), ApiError> {
    let Some(Quota { bytes, .. }) = db.settings().quota(kind) else { return Ok(()) };
    let used = db.used(kind);
    let full = |what: String, more: &str| {
        let message = format!(
            "{what}; nothing was queued. Try again later, or raise the quota (see taskd quota \
             list): taskd quota set {kind} {more}"
        );
        Err(ApiError::new(ApiErrorKind::Full, message))
    };
    if let Some(max) = queued.filter(|max| used.queued >= *max) {
        return full(
            format!("quota exceeded: {} tasks of kind {kind:?} are waiting (limit {max})", used.queued),
            "--queued N",
        );
    }
    if let Some(max) = bytes.filter(|max| used.bytes.saturating_add(payload_bytes) > *max) {
        return full(
            format!(
                "quota exceeded: payloads of kind {kind:?} use {} of {max} bytes, and this \
                 payload needs {payload_bytes}",
                used.bytes
            ),
            "--bytes N",
        );
    }
    Ok(())
}

/// Returns the limit for running tasks of a kind if no further task of this kind may start.
pub(crate) fn kind_exhausted(fleet: &Fleet, kind: &str) -> Option<Limit> {
    let (running, quota) = fleet.of_kind(kind)?;
    let max = quota.running.filter(|max| running >= *max)?;
    Some(Limit { key: kind_key(kind), max })
}

/// Explains that the quota for tasks of this kind is used up. Returns `None` if it is not.
pub(crate) fn why_quota(fleet: &Fleet, need: &Need) -> Option<Explanation> {
    let kind = &need.kind;
    let (running, quota) = fleet.of_kind(kind)?;
    if let Some(max) = quota.running.filter(|max| running >= *max) {
        return Some(Explanation::new(
            format!("quota reached: {running} tasks of kind {kind:?} are running (limit {max})"),
            Hint::RaiseRunningQuota(kind.clone()),
        ));
    }
    let max = quota.per_node.filter(|_| fleet.kind_is_full_on_all(need))?;
    Some(Explanation::new(
        format!("per-node quota reached: every eligible node is running {max} tasks of kind {kind:?}"),
        Hint::RaisePerNodeQuota(kind.clone()),
    ))
}

/// Returns the key under which tasks wait for the quota of their kind. It contains a control character, so
/// that it never equals the key of a lock.
pub(crate) fn kind_key(kind: &str) -> String {
    format!("\u{1}kind {kind}")
}
