//! Connections to the runners, and the calls made over them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{StreamExt, TryStreamExt, stream};
use lifecycle::Mutex;
use placement::{Batch, Query, QueryError, QueryResponse, StartResult};
use proto::runner::{Presence, RunnerError, RunnerRpcClient, Start, StartBatch, StartReply};
use proto::task::TaskSpec;
use proto::{AttemptId, FencingToken, Grant, Incarnation, NodeId, TaskId};
use tarpc::context::{self, Context};

use crate::storage::{Authority, BodyFailure, Log};

/// Time limit for connecting to a runner.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// Time limit for a runner's response to a request to start attempts or to read output.
const START_DEADLINE: Duration = Duration::from_secs(5);

/// Time limit for a runner's responses to all requests of one [`Query`].
const QUERY_DEADLINE: Duration = Duration::from_secs(2);

/// Number of attempts for which a runner is probed at the same time, well below its limit of concurrent requests.
const PROBES_MAX: usize = 16;

/// Size of the request that probes a quarantined node, in bytes: more than one packet, even with jumbo frames.
const PADDING_BYTES: usize = 16 * 1024;

/// Error for a runner that could not be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConnectError(
    /// Reason why the connection failed, for messages.
    pub String,
);

/// Connects the dispatcher to runners. The implementation must run and stop the background tasks that the connections need.
pub trait Runners: Send + Sync + fmt::Debug {
    /// Connects to the runner of `node`, which listens on `address`. The caller limits the time that this may take.
    fn connect(
        &self,
        node: &NodeId,
        address: &str,
    ) -> BoxFuture<'static, Result<RunnerRpcClient, ConnectError>>;

    /// Reports a failed call, so that a pool can replace its connection to `address` if that is stuck.
    fn call_failed(&self, _address: &str) {}
}

/// Open connections to runners, by node.
#[derive(Debug)]
pub(crate) struct Clients {
    runners: Arc<dyn Runners>,
    up: Mutex<BTreeMap<NodeId, (String, RunnerRpcClient)>>,
}

/// Returns a call context whose deadline is `within` from now.
fn deadline(within: Duration) -> Context {
    let mut context = context::current();
    context.deadline = std::time::Instant::now() + within;
    context
}

impl Clients {
    pub(crate) fn new(runners: Arc<dyn Runners>) -> Self {
        Self { runners, up: Mutex::default() }
    }

    async fn get(&self, node: &NodeId, address: &str) -> Result<RunnerRpcClient, ConnectError> {
        let known = {
            let up = self.up.lock();
            up.get(node).filter(|(at, _)| at == address).map(|(_, client)| client.clone())
        };
        if let Some(client) = known {
            return Ok(client);
        }
        let client =
            tokio::time::timeout(CONNECT_DEADLINE, self.runners.connect(node, address)).await.map_err(
                |_| ConnectError(format!("timed out after {CONNECT_DEADLINE:?} connecting to {address}")),
            )??;
        let mut up = self.up.lock();
        up.insert(node.clone(), (address.to_owned(), client.clone()));
        Ok(client)
    }

    /// Drops the clients of nodes that have left. Otherwise only a failed call drops a client.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.up.lock().retain(|node, _| is_member(node));
    }

    /// Drops a node's client after a failure. The next call obtains one again, which may use the same connection.
    pub(crate) fn drop_client(&self, node: &NodeId) {
        let dropped = self.up.lock().remove(node);
        if let Some((address, _)) = dropped {
            self.runners.call_failed(&address);
        }
    }

    /// Sends a batch of starts to a runner. Large payloads, which are stored outside of the tasks' records, are read first. With
    /// `probe`, attempts that the runner already has are not sent, and get the reply [`StartReply::Busy`].
    pub(crate) async fn start(
        &self,
        token: FencingToken,
        lease: &dyn Authority,
        log: &dyn Log,
        batch: Batch,
        probe: bool,
    ) -> StartResult {
        let Batch { node, address, incarnation, grant, starts } = batch;
        let mut known = BTreeSet::new();
        if probe {
            let attempts = starts.iter().map(|(start, _)| start.attempt).collect();
            match self.known(&node, &address, attempts).await {
                Ok(attempts) => known = attempts,
                Err(error) => return StartResult::Unreachable(error),
            }
        }
        let mut ready = Vec::with_capacity(starts.len());
        let mut unsent = Vec::with_capacity(starts.len());
        let unknown = starts.iter().filter(|(start, _)| !known.contains(&start.attempt));
        let reads: Vec<_> = unknown.filter_map(|(_, body)| Some(log.get_body(body.clone()?))).collect();
        let mut payloads = join_all(reads).await.into_iter();
        for (mut start, body) in starts {
            if known.contains(&start.attempt) {
                unsent.push(Some(StartReply::Busy));
                continue;
            }
            if let Some(payload) = body.and_then(|_| payloads.next()) {
                match payload {
                    Ok(bytes) => start.spec.payload = bytes.into(),
                    Err(error @ BodyFailure::Missing) => {
                        unsent.push(Some(StartReply::Refused { reason: error.to_string() }));
                        continue;
                    }
                    Err(error) => {
                        return StartResult::NotSent(format!("cannot read the task's payload: {error}"));
                    }
                }
            }
            unsent.push(None);
            ready.push(start);
        }
        let client = match self.get(&node, &address).await {
            Ok(client) => client,
            Err(error) => return StartResult::Unreachable(error.to_string()),
        };
        if !lease.permits("start") {
            return StartResult::NotSent("the leader's lease had expired".to_owned());
        }
        let request = StartBatch { token, incarnation, grant, starts: ready };
        let call = client.start(deadline(START_DEADLINE), request);
        match tokio::time::timeout(START_DEADLINE, call).await {
            Ok(Ok(Ok(replies))) => {
                let mut replies = replies.into_iter();
                StartResult::Replies(
                    unsent.into_iter().map_while(|reply| reply.or_else(|| replies.next())).collect(),
                )
            }
            Ok(Ok(Err(rejection))) => StartResult::Rejected(rejection),
            Ok(Err(error)) => {
                self.drop_client(&node);
                StartResult::Uncertain(error.to_string())
            }
            Err(_) => {
                self.drop_client(&node);
                StartResult::Uncertain(format!("no response within {START_DEADLINE:?}"))
            }
        }
    }

    /// Returns the attempts that a runner runs or retains. An empty read of output is the only query without side effects.
    async fn known(
        &self,
        node: &NodeId,
        address: &str,
        attempts: Vec<AttemptId>,
    ) -> Result<BTreeSet<AttemptId>, String> {
        let client = self.get(node, address).await.map_err(|error| error.to_string())?;
        let probes = stream::iter(attempts).map(|attempt| {
            let client = client.clone();
            async move {
                let response = client.output(deadline(QUERY_DEADLINE), attempt, 0, 0).await;
                response.map(|response| (response != Err(RunnerError::NoSuchAttempt)).then_some(attempt))
            }
        });
        let responses = probes.buffer_unordered(PROBES_MAX).try_collect::<Vec<_>>();
        match tokio::time::timeout(QUERY_DEADLINE, responses).await {
            Ok(Ok(known)) => Ok(known.into_iter().flatten().collect()),
            Ok(Err(error)) => {
                self.drop_client(node);
                Err(error.to_string())
            }
            Err(_) => {
                self.drop_client(node);
                Err(format!("no response within {QUERY_DEADLINE:?}"))
            }
        }
    }

    /// Requests that a runner terminate or report on some attempts, and then fetches its inventory.
    pub(crate) async fn query(
        &self,
        token: FencingToken,
        query: &Query,
    ) -> Result<QueryResponse, QueryFailure> {
        let client = self
            .get(&query.node, &query.address)
            .await
            .map_err(|error| QueryFailure::Other(QueryError::Transport(error.to_string())))?;
        if query.probe {
            let response = client.start(deadline(START_DEADLINE), padding(token));
            let response = tokio::time::timeout(START_DEADLINE, response).await;
            // The runner's rejection shows that the whole request has arrived.
            let response = response.unwrap_or(Err(tarpc::client::RpcError::DeadlineExceeded)).map(|_| Ok(()));
            self.checked(&query.node, response)?;
        }
        let whole = async {
            let mut presences = Vec::with_capacity(query.cancel.len() + query.confirm.len());
            if !query.cancel.is_empty() {
                let response = client.cancel(deadline(QUERY_DEADLINE), token, query.cancel.clone()).await;
                pair(&mut presences, &query.cancel, self.checked(&query.node, response)?)?;
            }
            if !query.confirm.is_empty() {
                let response = client.confirm(deadline(QUERY_DEADLINE), token, query.confirm.clone()).await;
                pair(&mut presences, &query.confirm, self.checked(&query.node, response)?)?;
            }
            let response = client.inventory(deadline(QUERY_DEADLINE), token).await;
            let inventory = self.checked(&query.node, response)?;
            Ok(QueryResponse { presences, inventory })
        };
        tokio::time::timeout(QUERY_DEADLINE, whole).await.unwrap_or_else(|_| {
            self.drop_client(&query.node);
            Err(QueryFailure::Other(QueryError::Timeout(QUERY_DEADLINE)))
        })
    }

    fn checked<T>(
        &self,
        node: &NodeId,
        response: Result<Result<T, RunnerError>, tarpc::client::RpcError>,
    ) -> Result<T, QueryFailure> {
        match response {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(RunnerError::StaleToken { seen })) => Err(QueryFailure::Stale(seen)),
            Ok(Err(rejection)) => Err(QueryFailure::Other(QueryError::Rejected(rejection))),
            Err(error) => {
                self.drop_client(node);
                Err(QueryFailure::Other(QueryError::Transport(error.to_string())))
            }
        }
    }

    /// Reads part of an attempt's output from its node.
    pub(crate) async fn output(
        &self,
        node: &NodeId,
        address: &str,
        attempt: AttemptId,
        offset: u64,
        bytes_max: u32,
    ) -> Result<Result<proto::runner::OutputChunk, RunnerError>, String> {
        let client = self.get(node, address).await.map_err(|error| error.to_string())?;
        let call = client.output(deadline(START_DEADLINE), attempt, offset, bytes_max);
        match tokio::time::timeout(START_DEADLINE, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                self.drop_client(node);
                Err(error.to_string())
            }
            Err(_) => Err(format!("no response within {START_DEADLINE:?}")),
        }
    }
}

/// Returns a large request to start an attempt that runners of every release reject, because no runner has its incarnation or grant.
fn padding(token: FencingToken) -> StartBatch {
    let attempt = AttemptId { task: TaskId::from_u128(0), number: 0 };
    let start = Start {
        attempt,
        spec: TaskSpec::new("noop", vec![b' '; PADDING_BYTES]),
        checkpoint: None,
        context: None,
    };
    StartBatch { token, incarnation: Incarnation::from_u128(0), grant: Grant::default(), starts: vec![start] }
}

/// The reason why a query of a runner failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueryFailure {
    /// The runner has seen a later leader, so this leader has been replaced.
    Stale(proto::Epoch),
    Other(QueryError),
}

fn pair(
    into: &mut Vec<(AttemptId, Presence)>,
    attempts: &[AttemptId],
    presences: Vec<Presence>,
) -> Result<(), QueryFailure> {
    if attempts.len() != presences.len() {
        return Err(QueryFailure::Other(QueryError::ResultCount));
    }
    into.extend(attempts.iter().copied().zip(presences));
    Ok(())
}
