//! Executes the election's effects.

use std::future::Future;

use election::{Effect, Seen};
use tokio::time::timeout;

use super::{Driver, TaskResult};
use crate::calls::Calls;

impl Driver {
    pub(super) fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Join { generation } => self.join_again(generation),
            Effect::Survey => {
                self.call(Seen::SurveyFailed, |calls| async move { calls.survey().await });
            }
            Effect::Register { clock_off } => {
                // A registration that timed out may still have been committed. The next survey shows whether it was.
                self.call(Seen::Registered, move |calls| async move { calls.register(clock_off).await });
            }
            Effect::Withdraw => {
                self.call(Seen::WithdrawFailed, |calls| async move { calls.withdraw().await });
            }
            Effect::Claim { expect } => {
                let Some(calls) = self.calls() else { return };
                let (generation, within) = (self.election.generation(), self.options.effect_deadline());
                self.spawn("leadership claim", async move {
                    calls.options.coord.failpoints.hold("quorum.claim").await;
                    let requested_at = calls.options.clock.now();
                    let claimed = timeout(within, calls.claim(expect)).await;
                    let (seen, sent) = claimed.unwrap_or((Seen::ClaimFailed { unknown: true }, requested_at));
                    TaskResult::Claimed(generation, seen, sent)
                });
            }
            Effect::StartLease { epoch } => self.start_lease(epoch),
            Effect::DropLease { epoch } => self.drop_lease(epoch),
            Effect::CheckResume { epoch } => {
                let failed = Seen::ResumeChecked { epoch, unchanged: None };
                self.call(failed, move |calls| async move { calls.check_resume(epoch).await });
            }
            Effect::Release { epoch, how } => {
                let failed = Seen::ReleaseFailed { epoch };
                self.call(failed, move |calls| async move {
                    calls.options.coord.failpoints.hold("quorum.release").await;
                    calls.release(epoch, how).await
                });
            }
            Effect::WriteTerms { epoch, change } => {
                let failed = Seen::TermsWritten { ok: false };
                self.call(failed, move |calls| async move { calls.write_terms(epoch, change).await });
            }
            Effect::Audit => self.audit(),
            Effect::HandoverDone { ticket, outcome } => {
                if let Some(reply) = self.replies.remove(&ticket) {
                    // The caller may have stopped waiting.
                    let _ = reply.send(outcome);
                }
            }
            Effect::Leave => self.left = true,
        }
    }

    fn call<F: Future<Output = Seen> + Send + 'static>(
        &mut self,
        failed: Seen,
        work: impl FnOnce(Calls) -> F,
    ) {
        let generation = self.election.generation();
        let within = self.options.effect_deadline();
        // Without a session there is no response, and the election's own deadline applies.
        let Some(work) = self.calls().map(work) else { return };
        self.spawn("ZooKeeper request", async move {
            let seen = timeout(within, work).await.unwrap_or(failed);
            TaskResult::Seen(generation, seen)
        });
    }
}
