//! Recovery from a rollback: records the operator's acceptance, and resumes the cluster once earlier attempts have terminated.

use coord::Op;
use proto::millis;
use proto::rollback::{AcceptRollback, RollbackAccepted};

use super::history::{History, TermStart};
use super::verify::{Stored, Verifier, VerifyError};
use crate::calls::CONTENDED_MAX;

/// Upper bound on the increments of the epoch in one transaction, which keeps it far below ZooKeeper's size limit.
const INCREMENTS_MAX: u64 = 250;

impl Verifier<'_> {
    /// Accepts the pending rollback, if there is one. The nodes then [resume](Self::resume_if_due) automatically.
    pub(crate) async fn accept(&self, request: &AcceptRollback) -> Result<RollbackAccepted, VerifyError> {
        let mut result = RollbackAccepted::default();
        for _ in 0..CONTENDED_MAX {
            let stored = self.compare().await?;
            let mut history = stored.history.clone();
            let Some(incident) = &mut history.rollback else { return Ok(result) };
            result.evidence = Some(incident.evidence.clone());
            if incident.accepted && (incident.ignores_tolerance || !request.ignore_tolerance) {
                let resumes_at = self.options.marks.rollback().and_then(|rollback| rollback.resumes_at);
                result.resumes_in_ms = resumes_at.map_or(0, |at| millis(at.since(self.options.clock.now())));
                result.tolerance_ms = millis(incident.tolerance()).min(result.resumes_in_ms);
                return Ok(result);
            }
            incident.accepted = true;
            incident.ignores_tolerance = request.ignore_tolerance;
            match self.commit(&stored, &history, Vec::new()).await {
                Ok(()) => tracing::warn!(
                    ignore_tolerance = request.ignore_tolerance,
                    "an operator has accepted the rollback of the cluster's state"
                ),
                Err(VerifyError::Contended) => {}
                Err(error) => return Err(error),
            }
        }
        Err(VerifyError::Contended)
    }

    /// Raises the epoch and permits elections again, if a rollback is accepted and all earlier attempts have terminated. Several
    /// nodes may do this concurrently, and any node can continue after an interruption.
    pub(super) async fn resume_if_due(&self, mut stored: Stored) -> Result<(), VerifyError> {
        loop {
            let resumes_at = self.options.marks.rollback().and_then(|rollback| rollback.resumes_at);
            let is_due = resumes_at.is_some_and(|at| at <= self.options.clock.now());
            let Some(incident) =
                stored.history.rollback.as_ref().filter(|incident| incident.accepted && is_due)
            else {
                return Ok(());
            };
            // The epoch is the version of a znode, so each increment is a write.
            let missing = incident.next_epoch().0.saturating_sub(stored.now.epoch.0);
            if missing > 0 {
                let increment = Op::Set { path: self.layout.epoch(), data: Vec::new(), version: None };
                let increments = (0..missing.min(INCREMENTS_MAX)).map(|_| increment.clone()).collect();
                self.commit(&stored, &stored.history, increments).await?;
            } else {
                let history = History::resumed(TermStart { at: stored.now, by: self.options.incarnation });
                let unblock = Op::Delete { path: self.layout.leader(), version: None };
                self.commit(&stored, &history, vec![unblock]).await?;
                tracing::info!(epoch = %stored.now.epoch, "resuming the cluster after the rollback");
            }
            stored = self.compare().await?;
        }
    }
}
