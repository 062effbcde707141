//! Changes of quotas. [`quotas`] enforces them.

use ordered::CollectMap as _;
use placement::Now;
use proto::api::ApiError;
use proto::operate::{Annotation, Quota, check_kind};
use task_store::Settings;

use super::Engine;
use crate::errors::invalid;
use crate::start_conditions::quotas;

impl Engine {
    /// Checks whether the quota of a kind allows another waiting task with a payload of this size.
    ///
    /// # Errors
    /// The quota is used up.
    pub fn check_quota(&self, kind: &str, payload_bytes: u64) -> Result<(), ApiError> {
        quotas::check_quota(&self.db, kind, payload_bytes)
    }

    /// Changes the limits that `quota` sets. A limit of zero running tasks pauses the kind, and any other one resumes it.
    pub(super) fn set_quota(&mut self, now: Now, kind: &str, mut quota: Quota) -> Result<bool, ApiError> {
        check_kind(kind).map_err(invalid)?;
        if quota.per_node == Some(0) {
            return Err(invalid(format!(
                "a quota must allow at least 1 running task per node; to stop tasks from starting, run taskd \
                 kind pause {kind}"
            )));
        }
        quotas::check_quota_count(&self.db, kind)?;
        self.db.check_storage_key(task_store::quota_key(kind))?;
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

    /// Changes the quotas of these kinds, and lets tasks start that waited for them.
    pub fn change_quotas(&mut self, kinds: &[&str], change: impl FnOnce(&mut Settings)) {
        self.db.change_settings(change);
        self.quotas_changed();
        for kind in kinds {
            self.recheck_lock(&quotas::kind_key(kind));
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
}
