//! Keeps a node out of the election while a rollback is unresolved or its epoch is not on disk.

use election::{Event, Seen};
use proto::Epoch;
use proto::rollback::{AcceptRollback, RollbackAccepted};
use tokio::sync::oneshot;

use super::{Driver, TaskResult};
use crate::rollback::VerifyError;
use crate::view::Readiness;

impl Driver {
    /// Returns whether this node can lead, according to the daemon's reports, the node's marks and the members' TLS states.
    pub(super) fn readiness(&self) -> Readiness {
        let marks = self.marks.borrow();
        match (&marks.rollback, &marks.unrecorded) {
            (Some(rollback), _) => Readiness::NotReady { why: rollback.problem() },
            (None, Some(error)) => {
                Readiness::NotReady { why: format!("it cannot record the epoch ({error})") }
            }
            (None, None) => self.excluding.restrict(self.reported.readiness()),
        }
    }

    /// Notifies the election if the node's readiness has changed.
    pub(super) fn update_readiness(&mut self) {
        let ready = self.readiness() == Readiness::Ready;
        if std::mem::replace(&mut self.ready, ready) != ready {
            self.feed(Event::Ready(ready));
        }
    }

    pub(super) fn marks_changed(&mut self) {
        self.update_readiness();
        // The survey carries the rollback as an obstacle.
        if self.marks.borrow().rollback.is_some() {
            self.feed_seen(self.election.generation(), Seen::Stir);
        }
    }

    /// Returns whether the start of this node's term `epoch` is recorded, so that the node may act.
    pub(super) fn is_open(&self, epoch: Epoch) -> bool {
        self.marks.borrow().opened == Some(epoch)
    }

    pub(super) fn accept_rollback(
        &mut self,
        request: AcceptRollback,
        reply: oneshot::Sender<Result<RollbackAccepted, VerifyError>>,
    ) {
        let Some(calls) = self.calls() else {
            let _ = reply.send(Err(VerifyError::Disconnected));
            return;
        };
        self.spawn("rollback acceptance", async move {
            // Each call inside has its own deadline.
            let _ = reply.send(calls.verifier().accept(&request).await);
            TaskResult::Nothing
        });
    }
}
