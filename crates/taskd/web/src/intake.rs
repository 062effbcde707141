//! Bounds the deliveries of webhooks whose senders are not yet authenticated.
//!
//! A signature covers the body, so any client can make the node read one. A new delivery displaces the oldest
//! if all slots are in use. Stalled senders therefore hold a bounded share of the connections and of the
//! memory, and cannot lock out a sender that completes its request.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lifecycle::Mutex;
use listener::Budget;
use tokio_util::sync::CancellationToken;

use crate::problem::{ApiResult, Problem};

/// Upper bound on the unauthenticated deliveries in progress: a quarter of the HTTP port's connections.
const DELIVERIES_MAX: usize = 64;

/// Time within which a delivery has to arrive and be verified. GitHub and GitLab wait no longer.
const WITHIN: Duration = Duration::from_secs(10);

/// The slots for unauthenticated deliveries on a node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intake {
    /// The deliveries in progress, oldest first.
    open: Arc<Mutex<VecDeque<Weak<CancellationToken>>>>,
    /// The budget for verifying large bodies, which no other request waits for.
    pub(crate) budget: Budget,
}

impl Intake {
    /// Runs `work` in a slot.
    ///
    /// # Errors
    /// `work` fails, takes too long, or is displaced.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
        let slot = self.take_slot();
        match slot.run_until_cancelled(tokio::time::timeout(WITHIN, work)).await {
            Some(Ok(result)) => result,
            Some(Err(_)) => {
                let detail = format!("timed out reading the delivery (the limit is {}s)", WITHIN.as_secs());
                Err(Problem::new(axum::http::StatusCode::REQUEST_TIMEOUT, "invalid", detail))
            }
            None => Err(Problem::full("too many deliveries are in progress on this node: retry later")),
        }
    }

    fn take_slot(&self) -> Arc<CancellationToken> {
        let mut open = self.open.lock();
        open.retain(|slot| slot.strong_count() > 0);
        if open.len() >= DELIVERIES_MAX
            && let Some(oldest) = open.pop_front().and_then(|slot| slot.upgrade())
        {
            oldest.cancel();
        }
        let slot = Arc::default();
        open.push_back(Arc::downgrade(&slot));
        slot
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join_all, pending};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_deliveries_are_displaced_or_time_out() {
        let intake = Intake::default();
        let mut stalled: Vec<_> =
            (0..DELIVERIES_MAX).map(|_| Box::pin(intake.run::<()>(pending()))).collect();
        for delivery in &mut stalled {
            assert!(futures::poll!(delivery).is_pending());
        }
        for _ in 0..3 {
            assert_eq!(intake.run(async { Ok(()) }).await, Ok(()));
        }
        let statuses: Vec<_> =
            join_all(stalled).await.into_iter().map(|it| it.unwrap_err().status()).collect();
        assert_eq!(statuses, [vec![429], vec![408; DELIVERIES_MAX - 1]].concat());
    }
}
