//! Forwards the calls that only the leader can serve, and waits for a leader if there is none.

use std::pin::pin;
use std::time::{Duration, Instant};

use clock::{Backoff, Jitter};
use futures::future::{Either, select};
use proto::api::{self, ApiClient, ApiError, ApiErrorKind, ApiRequest, ApiResponse, Call, CallKind, Via};
use proto::hello::Service;
use proto::output::StreamRequest;
use proto::permit::Action;
use proto::worker::{WAIT_MS_MAX, WaitRequest};
use tarpc::client::RpcError;
use tarpc::context::Context;

use super::ApiServer;

/// The part of a caller's deadline that is reserved for returning the response.
pub(super) const RETURN_TRIP: Duration = Duration::from_millis(100);

/// Upper bound on the time that a call waits for the cluster to have a leader, even if the caller's deadline is later. Long
/// enough for a failover.
const LEADERLESS_WAIT_MAX: Duration = Duration::from_secs(15);

/// The maximum time that a query waits for the cluster to have a leader. It is short, because an interactive user needs an
/// explanation soon. Syncs use it too, so that a worker can try another node before its lease expires.
const LEADERLESS_READ_MAX: Duration = Duration::from_secs(2);

/// The delays before a call is resent to a node that responded that it is not the leader. A change of leader cuts the delay
/// short.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(500));
/// Time that is reserved for the last attempt of a call.
const LAST_ATTEMPT: Duration = Duration::from_millis(50);

/// Time for which responses of a former leader may still be in transit after another node has taken over.
const LAST_RESPONSES: Duration = Duration::from_millis(500);

/// Upper bound on the time that a call of this kind waits for the cluster to have a leader.
const fn leader_timeout(kind: CallKind) -> Duration {
    match kind {
        CallKind::Read | CallKind::Sync | CallKind::Output => LEADERLESS_READ_MAX,
        CallKind::Watch
        | CallKind::Wait
        | CallKind::Stream
        | CallKind::Write
        | CallKind::Schedule
        | CallKind::Lead
        | CallKind::Vip
        | CallKind::Operate
        | CallKind::Config
        | CallKind::Notify
        | CallKind::Archive => LEADERLESS_WAIT_MAX,
    }
}

/// Returns the hint for a call whose response was lost after the leader may have executed it.
const fn lost_response_hint(kind: CallKind) -> &'static str {
    match kind {
        CallKind::Read | CallKind::Watch | CallKind::Wait | CallKind::Stream | CallKind::Output => {
            "try again"
        }
        CallKind::Sync => "the request may have been executed. Send a new one with a higher seq",
        CallKind::Write => {
            "the request may have been executed. Check with taskd task list before retrying; \
             resubmitting with the same ID is safe"
        }
        CallKind::Schedule => {
            "the request may have been executed. Check with taskd schedule list before retrying; \
             adding the same schedule again is safe"
        }
        CallKind::Operate => {
            "the request may have been executed. Check with taskd node list; repeating the \
             request is safe"
        }
        CallKind::Config => {
            "the request may have been executed. Check with taskd config history; applying the \
             same file again is safe"
        }
        CallKind::Lead => {
            "the request may have been executed. Check with taskd cluster status before retrying"
        }
        // The way to check the result depends on the command, so the caller adds that hint.
        CallKind::Vip => "the request may have been executed",
        CallKind::Notify => "the test message may have been sent",
        CallKind::Archive => "the request may have been executed; repeating it is safe",
    }
}

/// The leader's dispatcher: either in this process, or reached through an RPC client at an address.
pub(super) enum Leader {
    Here(dispatcher::Handle),
    There(ApiClient, String),
}

impl ApiServer {
    /// Has the leader execute a request, in this process or on another node. Retries if the called node
    /// responds that it is not the leader, which is safe because such a node has changed nothing.
    pub(super) async fn at_leader(
        &self,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ApiError> {
        let kind = kind_of(&request)?;
        let via = api::via(&request);
        self.check_release(&context, kind, &request).await?;
        // A worker retries with a new sequence number and its current state.
        if kind == CallKind::Sync {
            let leader = self.leader(&context, via, kind).await?;
            return self.attempt(leader, context, request).await;
        }
        let mut retries = Retries::new(kind);
        loop {
            let leader = self.leader(&context, via, kind).await?;
            let error =
                match self.attempt(leader, context, remainder(&request, retries.begun.elapsed())).await {
                    Err(error) if error.kind == ApiErrorKind::NoLeader && via == Via::Client => error,
                    response => return response,
                };
            retries.wait(self, &context, error).await?;
        }
    }

    /// Like [`at_leader`](Self::at_leader), for a handler that uses the result.
    pub(super) async fn call_leader<T>(
        &self,
        context: Context,
        via: Via,
        mut call: Call<T>,
    ) -> Result<T, ApiError> {
        api::set_via(&mut call.request, via);
        (call.result)(self.at_leader(context, call.request).await?)
    }

    async fn attempt(
        &self,
        leader: Leader,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ApiError> {
        into_result(match leader {
            Leader::Here(live) => self.execute(live, context, request).await?,
            Leader::There(client, address) => {
                Box::pin(self.forward(&client, &address, context, request)).await?
            }
        })
    }

    /// Returns the leader. If the cluster has none, waits for one, but not beyond the caller's deadline.
    pub(super) async fn leader(
        &self,
        context: &Context,
        via: Via,
        kind: CallKind,
    ) -> Result<Leader, ApiError> {
        let now = Instant::now();
        let left = context.deadline.saturating_duration_since(now).saturating_sub(RETURN_TRIP);
        let give_up = now + left.min(leader_timeout(kind));
        let mut node_state = self.node_state.clone();
        loop {
            let mut cause = None;
            if let Some(handle) = node_state.dispatcher() {
                return Ok(Leader::Here(handle.restricted_to(self.permit.clone())));
            }
            match (via, node_state.leader_address()) {
                (Via::Peer, _) => {
                    let deposed = format!("node {} is not the leader", self.options.node);
                    if node_state.quorum().is_none_or(|quorum| !leads(&quorum)) {
                        return Err(ApiError::new(ApiErrorKind::NoLeader, deposed));
                    }
                    cause = Some(deposed);
                }
                (Via::Client, Some(address)) if address != self.options.address => {
                    let peers = &self.options.peers;
                    let client = match kind {
                        CallKind::Sync => Box::pin(client::net::api_for_syncs(peers, &address)).await,
                        CallKind::Wait => Box::pin(client::net::api_for_waits(peers, &address)).await,
                        CallKind::Output => Box::pin(client::net::api_for_output(peers, &address)).await,
                        CallKind::Stream => Box::pin(client::net::api_for_streams(peers, &address)).await,
                        _ => Box::pin(peers.api(&address)).await,
                    };
                    match client {
                        Ok(client) => return Ok(Leader::There(client, address)),
                        Err(error) => {
                            cause = Some(format!("the leader at {address} is not responding: {error}"));
                        }
                    }
                }
                (Via::Client, _) => {}
            }
            let left = give_up.saturating_duration_since(Instant::now());
            if left.is_zero() {
                // Computed only here, because it examines every member and many calls may be waiting.
                let cause = cause.unwrap_or_else(|| self.options.status.why_no_leader());
                return Err(nothing_done(kind, &cause));
            }
            // An unresponsive leader may be replaced before this node's view changes, so the wait is short.
            drop(tokio::time::timeout(left.min(Duration::from_millis(200)), node_state.changed()).await);
        }
    }

    /// Sends a request to the leader at `address`. If that leader has become unreachable, the wait ends when
    /// another node takes over, not at the caller's deadline.
    async fn forward(
        &self,
        client: &ApiClient,
        address: &str,
        context: Context,
        mut request: ApiRequest,
    ) -> Result<ApiResponse, ApiError> {
        let kind = kind_of(&request)?;
        api::set_via(&mut request, Via::Peer);
        let call = api::channel(client).call(context, request);
        let response = match select(pin!(call), pin!(self.leader_replaced(address, kind))).await {
            Either::Left((response, _)) => response,
            Either::Right((error, _)) => return Err(error),
        };
        if response.is_err() {
            // A request that is stuck in the connection would block all later ones.
            client::net::evict_if_silent(&self.options.peers, Service::Api, address);
        }
        relay(response.map(Ok), kind)
    }

    /// Waits until another node has replaced the leader at `address`, and returns the error for a call that is still pending.
    async fn leader_replaced(&self, address: &str, kind: CallKind) -> ApiError {
        if kind == CallKind::Lead {
            // The response to a handover follows the change of leader.
            return std::future::pending().await;
        }
        let mut node_state = self.node_state.clone();
        while node_state.leader_address().is_none_or(|leader| leader == address) {
            node_state.changed().await;
        }
        // The new leader can repeat what the former one might still respond about live output.
        if !matches!(kind, CallKind::Stream | CallKind::Output) {
            tokio::time::sleep(LAST_RESPONSES).await;
        }
        let replaced = "the leader was replaced before it responded";
        match kind {
            // This kind makes the caller repeat the call, which is safe for reads.
            CallKind::Read | CallKind::Watch | CallKind::Wait | CallKind::Stream | CallKind::Output => {
                ApiError::new(ApiErrorKind::NoLeader, replaced)
            }
            _ => ApiError::new(ApiErrorKind::Unknown, format!("{replaced}; {}", lost_response_hint(kind))),
        }
    }
}

fn kind_of(request: &ApiRequest) -> Result<CallKind, ApiError> {
    if let ApiRequest::Restricted { action, .. } = request {
        return Ok(kind_of_action(action));
    }
    let message = "internal error: the request is not declared for the leader; this is a bug in taskd";
    api::declaration(request).leader.ok_or_else(|| ApiError::new(ApiErrorKind::Internal, message))
}

pub(super) const fn kind_of_action(action: &Action) -> CallKind {
    match action {
        Action::ScheduleOrder(_) | Action::Backfill(..) | Action::RepeatRun(..) => CallKind::Schedule,
        _ => CallKind::Write,
    }
}

/// Copies a request for an attempt. A wait for results or streams lasts only for the time that remains of it.
fn remainder(request: &ApiRequest, elapsed: Duration) -> ApiRequest {
    let mut copy = api::duplicate(request);
    if let ApiRequest::Wait { request: WaitRequest { wait_ms, .. }, .. }
    | ApiRequest::ReadStreams { request: StreamRequest { wait_ms, .. }, .. } = &mut copy
    {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        *wait_ms = WAIT_MS_MAX.min(*wait_ms).saturating_sub(elapsed_ms);
    }
    copy
}

/// Returns a successful response, or else its error.
pub(super) fn into_result(response: ApiResponse) -> Result<ApiResponse, ApiError> {
    match api::failure(&response) {
        Some(error) => Err(error.clone()),
        None => Ok(response),
    }
}

/// Returns the error for a call that found no leader and therefore changed nothing.
fn nothing_done(kind: CallKind, cause: &str) -> ApiError {
    let end = match kind {
        CallKind::Write => "nothing was queued or changed. Try again, or run taskd cluster status",
        CallKind::Notify => "nothing was sent. Try again, or run taskd cluster status",
        CallKind::Sync
        | CallKind::Output
        | CallKind::Lead
        | CallKind::Vip
        | CallKind::Schedule
        | CallKind::Operate
        | CallKind::Archive
        | CallKind::Config => "nothing was changed. Try again, or run taskd cluster status",
        CallKind::Read | CallKind::Watch | CallKind::Wait | CallKind::Stream => {
            "tasks cannot be shown until a leader is available. See taskd cluster status"
        }
    };
    ApiError::new(ApiErrorKind::NoLeader, format!("{cause}; {end}"))
}

/// The pauses between the attempts of one call to reach the leader.
struct Retries {
    kind: CallKind,
    begun: Instant,
    backoff: Backoff,
    /// The leader's address after the previous pause.
    leader: Option<String>,
}

impl Retries {
    fn new(kind: CallKind) -> Self {
        Self { kind, begun: Instant::now(), backoff: BACKOFF.jittered(Jitter::random()), leader: None }
    }

    /// Pauses after an attempt that failed with `error`. Fails immediately if no time remains for another attempt.
    async fn wait(&mut self, server: &ApiServer, context: &Context, error: ApiError) -> Result<(), ApiError> {
        let left = context.deadline.saturating_duration_since(Instant::now()).saturating_sub(RETURN_TRIP);
        let left = left.min(leader_timeout(self.kind).saturating_sub(self.begun.elapsed()));
        if left <= LAST_ATTEMPT {
            // During an outage, a former leader's response does not name the cause.
            let cause = server.options.status.why_disconnected().unwrap_or(error.message);
            return Err(nothing_done(self.kind, &cause));
        }
        let mut node_state = server.node_state.clone();
        let new_leader = async {
            while node_state.leader_address() == self.leader {
                node_state.changed().await;
            }
        };
        let delay = self.backoff.next_delay().min(left - LAST_ATTEMPT);
        if tokio::time::timeout(delay, new_leader).await.is_ok() {
            self.leader = node_state.leader_address();
            self.backoff.reset();
        }
        Ok(())
    }
}

fn leads(quorum: &quorum::Handle) -> bool {
    !matches!(quorum.view().borrow().role, quorum::Role::Follower)
}

/// Returns the leader's response to a forwarded call. A transport error becomes an [`ApiError`].
pub(super) fn relay<T>(result: Result<Result<T, ApiError>, RpcError>, kind: CallKind) -> Result<T, ApiError> {
    let lost = match result {
        Ok(result) => return result,
        Err(RpcError::DeadlineExceeded) => "timed out waiting for the leader".to_owned(),
        Err(error) => format!("lost the connection to the leader ({error})"),
    };
    Err(ApiError::new(ApiErrorKind::Unknown, format!("{lost}; {}", lost_response_hint(kind))))
}
