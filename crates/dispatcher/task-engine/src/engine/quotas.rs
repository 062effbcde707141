//! Quotas on the waiting and running tasks of a kind.

use ordered::CollectMap as _;
use placement::Now;
use proto::api::{ApiError, ApiErrorKind};
use proto::operate::{Annotation, Quota, SETTINGS_MAX, check_kind};
use proto::task::Limit;
use proto::{AttemptId, NodeId};
use task_store::Settings;

use super::Engine;
use crate::errors::invalid;

impl Engine {
    /// Changes the limits that `quota` sets. A limit of zero running tasks pauses the kind, and any other one resumes it.
    pub(super) fn set_quota(&mut self, now: Now, kind: &str, mut quota: Quota) -> Result<bool, ApiError> {
        check_kind(kind).map_err(invalid)?;
        if quota.per_node == Some(0) {
            return Err(invalid(format!(
                "a quota must allow at least 1 running task per node; to stop tasks from starting, run taskd \
                 kind pause {kind}"
            )));
        }
        self.check_quota_count(kind)?;
        let mut changed = false;
        if quota.running.is_some() {
            let pause = quota.running.take_if(|max| *max == 0).map(|_| Annotation::default());
            changed = self.set_kind_pause(now, kind, pause)?;
        }
        let before = self.db.settings().unpaused_quota(kind).unwrap_or_default();
        let quota = before.with(quota);
        if before == quota && self.db.settings().quota(kind).is_some() {
            return Ok(changed);
        }
        self.change_quotas(&[kind], |settings| settings.set_quota(kind, Some(quota)));
        Ok(true)
    }

    /// Checks that the kind has a quota, or that another quota can be added.
    pub(super) fn check_quota_count(&self, kind: &str) -> Result<(), ApiError> {
        if self.db.settings().quota(kind).is_none() && self.db.settings().quotas().len() >= SETTINGS_MAX {
            return Err(ApiError::new(
                ApiErrorKind::Full,
                format!("the limit of {SETTINGS_MAX} quotas has been reached"),
            ));
        }
        Ok(())
    }

    /// Changes the quotas of these kinds, and lets tasks start that waited for them.
    pub fn change_quotas(&mut self, kinds: &[&str], change: impl FnOnce(&mut Settings)) {
        self.db.change_settings(change);
        self.quotas_changed();
        for kind in kinds {
            self.recheck_lock(&kind_key(kind));
        }
        self.dispatch_due = true;
    }

    /// Applies changed quotas, and recalculates their usage.
    pub(super) fn quotas_changed(&mut self) {
        self.db.recount_usage();
        let quotas = self.db.settings().quotas().map(|(kind, quota)| (kind.to_owned(), quota)).collect_map();
        self.fleet.set_quotas(quotas);
        for (attempt, open) in self.attempts.iter() {
            if let Some(task) = self.db.get(attempt.task) {
                self.fleet.began(&task.spec.kind, None, &open.node);
            }
        }
    }

    /// Checks whether the quota of a kind allows another waiting task with a payload of this size.
    ///
    /// # Errors
    /// The quota is used up.
    pub fn check_quota(&self, kind: &str, payload_bytes: u64) -> Result<(), ApiError> {
        let queued = self.db.settings().quota(kind).and_then(|quota| quota.queued);
        self.check_usage(kind, queued, payload_bytes)
    }

    /// Checks that no accepted work waits for the quota of a kind.
    ///
    /// # Errors
    /// The step of a workflow waits for it.
    pub(super) fn check_unreserved(&self, kind: &str) -> Result<(), ApiError> {
        if !self.reserved_quotas.contains(kind) {
            return Ok(());
        }
        let message = format!(
            "quota exceeded: steps of accepted workflows are waiting for the quota of kind {kind:?}; nothing was queued. \
             Try again later, or raise the quota (see taskd quota list)"
        );
        Err(ApiError::new(ApiErrorKind::Full, message))
    }

    /// Checks whether the quota of a kind allows the payload of a waiting task to grow by `bytes`.
    ///
    /// # Errors
    /// The quota is used up.
    pub(super) fn check_payload_quota(&self, kind: &str, bytes: u64) -> Result<(), ApiError> {
        self.check_usage(kind, None, bytes)
    }

    fn check_usage(&self, kind: &str, queued: Option<u64>, payload_bytes: u64) -> Result<(), ApiError> {
        let Some(Quota { bytes, .. }) = self.db.settings().quota(kind) else { return Ok(()) };
        let used = self.db.used(kind);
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
    pub(super) fn kind_exhausted(&self, kind: &str) -> Option<Limit> {
        let (running, quota) = self.fleet.of_kind(kind)?;
        let max = quota.running.filter(|max| running >= *max)?;
        Some(Limit { key: kind_key(kind), max })
    }

    /// Counts a new attempt, for the quota of its kind and for the spreading of tasks over nodes.
    pub(super) fn count_attempt(&mut self, attempt: AttemptId, node: &NodeId) {
        if let Some(task) = self.db.get(attempt.task) {
            self.fleet.began(&task.spec.kind, task.spread(), node);
        }
    }

    /// Stops counting a finished attempt, and releases the tasks that waited for the quota of its kind.
    pub(super) fn uncount_attempt(&mut self, attempt: AttemptId, node: &NodeId) {
        if let Some(task) = self.db.get(attempt.task) {
            let limited = self.fleet.ended(&task.spec.kind, task.spread(), node);
            if limited {
                let key = kind_key(&task.spec.kind);
                self.dispatch_due |= self.queue.release(&key);
            }
        }
    }
}

/// Returns the key under which tasks wait for the quota of their kind. It contains a control character, so that it never equals
/// the key of a lock.
fn kind_key(kind: &str) -> String {
    format!("\u{1}kind {kind}")
}
