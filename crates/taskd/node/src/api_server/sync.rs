//! The syncs of workers: forwards them to the leader, and renews a lease with promises while no leader responds.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, Via, call};
use proto::failsafe::Subject;
use proto::worker::{SYNC_WAIT_MS_MAX, Session, SyncRequest, SyncResponse, hosted_session};
use proto::{AttemptId, NodeId};
use tarpc::context::Context;
use tokio::time::{Instant, timeout_at};

use super::ApiServer;

/// Divisor of the lease for the time that a leader has to respond, in addition to the request's own wait. The SDKs time out
/// after a quarter of the lease, which leaves time to collect the promises.
const TIMEOUTS_PER_LEASE: u32 = 10;

/// The lower bound of that time. A renewal by promises never responds sooner, because workers repeat a request immediately.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The upper bound of that time. The SDKs time out after at most 5 s, and the promises can take 2 s.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

impl ApiServer {
    /// Returns the link of the worker inside this node, which needs no authorization.
    pub(super) fn worker_link(self) -> worker::Link {
        Box::new(move |mut request, timeout| {
            // A node that is excluded because of its TLS settings receives no tasks.
            if self
                .node_state
                .view()
                .is_none_or(|view| !view.exclusions.is_known || view.exclusions.own.is_some())
            {
                request.slots = 0;
            }
            let server = self.clone();
            let session = hosted_session(&self.options.node, self.options.incarnation);
            let deadline = Instant::now() + timeout;
            let mut context = tarpc::context::current();
            context.deadline = deadline.into_std();
            Box::pin(async move {
                let response =
                    timeout_at(deadline, server.sync(context, Via::Client, session, request)).await;
                Ok(response
                    .map_err(|_| ApiError::new(ApiErrorKind::Unknown, "the leader did not respond"))??)
            })
        })
    }

    /// Returns the leader's response to a sync. If none arrives in time and the worker has attempts, returns only a lease that
    /// all nodes have promised.
    pub(super) async fn sync(
        &self,
        context: Context,
        via: Via,
        session: Session,
        request: SyncRequest,
    ) -> Result<SyncResponse, ApiError> {
        let (fence, has_roster) = {
            let ledger = self.options.failsafe.ledger().lock();
            (ledger.settings().fence, ledger.roster().is_some())
        };
        let has_attempts = !request.holding.is_empty() || !request.ends.is_empty();
        let may_renew = via == Via::Client && has_roster && has_attempts && request.check().is_ok();
        let worker = may_renew.then(|| dispatcher::worker_name(&session, &request.name)).flatten();
        let wait = Duration::from_millis(request.wait_ms.min(SYNC_WAIT_MS_MAX));
        let holding = request.holding.clone();
        let mut forwarded = Box::pin(self.call_leader(context, via, call::worker_sync(session, request)));
        let Some(worker) = worker else { return forwarded.await };

        let due = Instant::now() + (fence / TIMEOUTS_PER_LEASE).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let leader = self.node_state.leader_address();
        let renewal = self.renew_by_promises(worker, holding);
        match timeout_at(due + wait, &mut forwarded).await {
            // After an ordinary change of leader, the worker must retry without delay.
            Ok(Err(error)) if has_no_response(&error) => {
                match timeout_at(due, self.next_leader(leader)).await {
                    Ok(()) => Err(error),
                    Err(_) => renewal.await.ok_or(error),
                }
            }
            Ok(response) => response,
            Err(_) => tokio::select! {
                biased;
                response = &mut forwarded => match response {
                    Err(error) if has_no_response(&error) => renewal.await.ok_or(error),
                    response => response,
                },
                // A renewal discards the leader's response, so a leader that is merely slow must not cause one.
                () = self.disconnected() => match renewal.await {
                    Some(response) => Ok(response),
                    None => forwarded.await,
                },
            },
        }
    }

    /// Waits until a leader at an address other than `former` is known.
    async fn next_leader(&self, former: Option<String>) {
        let mut node_state = self.node_state.clone();
        while node_state.leader_address().is_none_or(|leader| Some(leader) == former) {
            node_state.changed().await;
        }
    }

    /// Waits until this node has no connection to ZooKeeper.
    async fn disconnected(&self) {
        let mut node_state = self.node_state.clone();
        while node_state.view().is_some_and(|view| view.link.connection().is_some()) {
            node_state.changed().await;
        }
    }

    /// Returns a response that only renews the worker's lease, or `None` if any node has not promised.
    async fn renew_by_promises(&self, worker: NodeId, holding: Vec<AttemptId>) -> Option<SyncResponse> {
        let promisers = self.options.failsafe.access().promisers;
        let until =
            promisers.request_promises(vec![Subject::Attempts(worker.clone())], holding).await.pop()?.ok()?;
        // The worker counts from when it sent the request, which is earlier than now.
        let lease_ms = u64::try_from(until.since(self.options.clock.now()).as_millis()).ok()?;
        (lease_ms > 0).then(|| SyncResponse {
            worker: worker.to_string(),
            lease_ms,
            // No leader has stored the request's reports, so the worker has to repeat them.
            registered: true,
            ..SyncResponse::default()
        })
    }
}

/// Returns true if the error means that no leader has responded, as opposed to a leader's rejection.
fn has_no_response(error: &ApiError) -> bool {
    matches!(error.kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown)
}
