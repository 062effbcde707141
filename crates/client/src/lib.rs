//! Client of a cluster, through any of its nodes. The command line and programs that embed taskd use it.
//!
//! `crates/taskd/src/client.rs` documents retries and cancel safety, and lists the items that are public API.

pub mod compare;
pub mod net;

mod audit;
mod changes;
mod command;
mod handle;
mod operate;
mod schedules;
mod submit;
mod task;
mod vips;

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::api::{ApiClient, ApiError, ApiErrorKind, ListFilter, TaskPage, Via, Why};
use proto::level::is_older;
use proto::runner::OutputChunk;
use proto::status::ClusterStatus;
use proto::task::TaskView;
use proto::{NodeId, TaskId};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::Instant;

pub use command::Command;
pub use handle::{Handle, ResultError, SubmitError};
pub use schedules::{Schedule, draw_schedule_id};
pub use submit::draw_id;
pub use task::{PayloadError, Task};

use crate::net::own_node::own_node;
use crate::net::unix::WithSockets;
use crate::net::{ConnectError, Identity, Peers, SharedNetwork, Tcp, parse_client_address};

/// Timeout of connecting to one address. After it, the client tries the next address.
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);
/// First pause after no address could be connected to. The pause doubles up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(25);
/// Upper bound on the pause between attempts to connect.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Default timeout of a call.
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Upper bound on the time that a call tries to connect to a node. Short, because callers can simply try again.
const REACH_WITHIN: Duration = Duration::from_millis(1_500);
/// Timeout of one node's answer. After it, the client asks another node.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Addresses of one or more nodes, separated by commas: `HOST:PORT`, or `unix:PATH` for the Unix socket of a node on this
/// machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(Vec<String>);

impl Addresses {
    /// Returns the address of this machine's own node: that of its Unix socket, `/run/taskd/taskd.sock`, if root or the calling
    /// user listens there, otherwise `127.0.0.1:10601`. Has to be awaited inside of a tokio runtime.
    pub async fn of_this_machine() -> Self {
        Self(vec![own_node(Path::new(net::DEFAULT_SOCKET)).await])
    }
}

/// Error for text that is not a list of addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAddresses(String);

impl FromStr for Addresses {
    type Err = InvalidAddresses;

    fn from_str(text: &str) -> Result<Self, InvalidAddresses> {
        text.split(',')
            .map(|address| parse_client_address(address.trim()).map(str::to_owned))
            .collect::<Result<_, _>>()
            .map(Self)
            .map_err(InvalidAddresses)
    }
}

impl std::fmt::Display for Addresses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

/// Reasons why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No node could be reached, so the request was not executed.
    #[error("{0}")]
    Unreachable(Unreachable),
    /// A node answered with an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The answer did not come in time. The request may have been executed.
    #[error("no answer from {address} within {}: it is not known whether it was done", humantime::format_duration(round(*within)))]
    NoAnswer {
        /// Address of the node that was asked last.
        address: String,
        /// Time since the call began.
        within: Duration,
    },
}

/// Error of a client that could not reach any node.
#[derive(Debug)]
pub struct Unreachable {
    /// The last error for each address.
    pub failures: Vec<ConnectError>,
}

impl std::fmt::Display for Unreachable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no node can be reached")?;
        for failure in &self.failures {
            write!(f, "\n  {failure}")?;
            if let Some(source) = std::error::Error::source(failure) {
                write!(f, ": {source}")?;
            }
        }
        f.write_str("\nname a node that runs with --addr HOST:PORT[,HOST:PORT] or in TASKD_ADDR")
    }
}

impl CallError {
    /// Returns the kind of error that a node has answered with. `None` if the call failed without an answer.
    pub fn kind(&self) -> Option<ApiErrorKind> {
        match self {
            Self::Api(error) => Some(error.kind),
            _ => None,
        }
    }
}

/// Client of a cluster. It connects to any of the given nodes, and to another node if that fails. Share it by reference.
#[derive(Debug)]
pub struct Client {
    peers: Peers,
    addresses: Vec<String>,
    /// Counter that selects the address in use. It advances when an address fails.
    current: AtomicUsize,
}

impl Client {
    /// Creates a client of the nodes at `addresses`. It connects when the first call is made. Has to be created inside of a tokio
    /// runtime.
    pub fn new(addresses: Addresses) -> Self {
        Self::over(Tcp::shared(), addresses)
    }

    /// Creates a client that connects over `network` instead of the operating system's TCP. Unix sockets are always the operating
    /// system's.
    #[doc(hidden)]
    pub fn over(network: SharedNetwork, addresses: Addresses) -> Self {
        Self {
            peers: Peers::new(Arc::new(WithSockets(network)), Identity::client(), CONNECT_DEADLINE),
            addresses: addresses.0,
            current: AtomicUsize::new(0),
        }
    }

    /// Creates a client and connects it to one of `addresses`. Gives up after 10 s.
    ///
    /// # Errors
    /// No node can be reached.
    pub async fn connect(addresses: Addresses) -> Result<Self, CallError> {
        let client = Self::new(addresses);
        match client.reach(Instant::now() + CALL_DEADLINE).await {
            Ok(_) => Ok(client),
            Err(error) => {
                client.close().await;
                Err(error)
            }
        }
    }

    /// Closes all connections and waits until they are closed.
    pub async fn close(&self) {
        self.peers.close().await;
    }

    /// Returns a task by its id, or by the beginning of its id if no other task's id begins like that.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn show(&self, id: &str) -> Result<TaskView, CallError> {
        self.about(
            id,
            Repeat::Yes,
            |api, context, id| async move { api.show(context, Via::Client, id).await },
        )
        .await
    }

    /// Lists tasks, newest first, without payloads.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn list(&self, filter: ListFilter) -> Result<TaskPage, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, move |api, context| {
            let filter = filter.clone();
            async move { api.list(context, Via::Client, filter).await }
        })
        .await
    }

    /// Explains why a task is in its present state.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn why(&self, id: &str) -> Result<Why, CallError> {
        self.about(id, Repeat::Yes, |api, context, id| async move { api.why(context, Via::Client, id).await })
            .await
    }

    /// Requests that a task is cancelled. Its processes may still run for a moment. The task counts as cancelled when they have
    /// ended.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel(&self, id: &str) -> Result<TaskView, CallError> {
        self.about(
            id,
            Repeat::Yes,
            |api, context, id| async move { api.cancel(context, Via::Client, id).await },
        )
        .await
    }

    /// Runs a task again after it has ended without success.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn retry(&self, id: &str) -> Result<TaskView, CallError> {
        self.about(
            id,
            Repeat::No,
            |api, context, id| async move { api.retry(context, Via::Client, id).await },
        )
        .await
    }

    /// Runs a task again after it has ended without success, together with the tasks that were cancelled because they depended on
    /// it. Returns the ids of all these tasks, the given task first.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn retry_with_dependents(&self, id: &str) -> Result<Vec<TaskId>, CallError> {
        self.about(id, Repeat::No, |api, context, id| async move {
            api.retry_with_dependents(context, Via::Client, id).await
        })
        .await
    }

    /// Runs a task again even if its dependencies have finished with results that do not allow it to run. Returns the task's id,
    /// followed by those of the restored dependents if `with_dependents` is set.
    ///
    /// # Errors
    /// The leader or the contacted node runs a release before 0.3.0; see [`CallError`].
    pub async fn retry_ignoring_dependencies(
        &self,
        id: &str,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, CallError> {
        self.call_since("0.3.0", TimeLimits::short(), Repeat::No, |api, context| async move {
            api.retry_ignoring_dependencies(context, Via::Client, id.to_owned(), with_dependents).await
        })
        .await
    }

    /// Waits until at least one of several tasks has ended, or has changed since the revision that is given with its id. Returns
    /// the present state of all these tasks then, or after `patience`.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn watch(
        &self,
        tasks: Vec<(TaskId, u64)>,
        patience: Duration,
    ) -> Result<Vec<TaskView>, CallError> {
        let patience_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        self.call(TimeLimits::poll(patience), Repeat::Yes, move |api, context| {
            let tasks = tasks.clone();
            async move { api.watch(context, Via::Client, tasks, patience_ms).await }
        })
        .await
    }

    /// Reads a part of the output of an attempt at a task: up to `bytes_max` bytes, from `offset` on. Attempt 0 means the newest
    /// attempt.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn output(
        &self,
        id: &str,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, CallError> {
        self.about(id, Repeat::Yes, move |api, context, id| async move {
            api.output(context, Via::Client, id, attempt, offset, bytes_max).await
        })
        .await
    }

    /// Returns the cluster's status as one node sees it.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn status(&self) -> Result<ClusterStatus, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, |api, context| async move {
            api.status(context, Via::Client).await
        })
        .await
    }

    /// Asks the leader to hand its leadership over to the node `to`, or to the next candidate if `to` is `None`. Returns the next
    /// leader.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn handover(&self, to: Option<NodeId>) -> Result<NodeId, CallError> {
        self.call(TimeLimits::short(), Repeat::No, move |api, context| {
            let to = to.clone();
            async move { api.handover(context, Via::Client, to).await }
        })
        .await
    }

    /// Sets a node's priority in the leader election. The candidate with the highest priority leads.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_priority(&self, node: NodeId, priority: i32) -> Result<(), CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, move |api, context| {
            let node = node.clone();
            async move { api.set_priority(context, Via::Client, node, priority).await }
        })
        .await
    }

    async fn about<T, F>(
        &self,
        id: &str,
        repeat: Repeat,
        make: impl Fn(ApiClient, Context, String) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Result<T, ApiError>, RpcError>>,
    {
        self.call(TimeLimits::short(), repeat, |api, context| make(api, context, id.to_owned())).await
    }

    /// Sends a request to any node that can be reached. If the answer is lost and `repeat` permits it, sends the request again
    /// until the time limits are reached.
    async fn call<T, F>(
        &self,
        patience: TimeLimits,
        repeat: Repeat,
        make: impl Fn(ApiClient, Context) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Result<T, ApiError>, RpcError>>,
    {
        self.call_since("", patience, repeat, make).await
    }

    /// Sends a request like [`call`](Self::call), but only to nodes of the release `since` or later. Older nodes do not know the
    /// request and would close the connection.
    async fn call_since<T, F>(
        &self,
        since: &str,
        patience: TimeLimits,
        repeat: Repeat,
        make: impl Fn(ApiClient, Context) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Result<T, ApiError>, RpcError>>,
    {
        let begun = Instant::now();
        let (mut lost_at, mut too_old) = (None, 0);
        loop {
            let reach_by = if lost_at.is_some() { patience.deadline } else { patience.reach_by };
            let (address, api, release) = match self.reach(reach_by).await {
                Ok(reached) => reached,
                Err(error) => {
                    return Err(match lost_at {
                        Some(address) => CallError::NoAnswer { address, within: begun.elapsed() },
                        None => error,
                    });
                }
            };
            if is_older(&release, since) {
                self.next_address();
                too_old += 1;
                if too_old < self.addresses.len() {
                    continue;
                }
                return Err(match lost_at {
                    Some(address) => CallError::NoAnswer { address, within: begun.elapsed() },
                    None => ApiError::new(
                        ApiErrorKind::Conflict,
                        format!(
                            "nothing was done: the node at {address} runs taskd {release}, and this is known since {since}: \
                             upgrade that node first"
                        ),
                    )
                    .into(),
                });
            }
            let mut context = tarpc::context::current();
            // A call that may be repeated does not wait long for one node, since another may answer.
            let by = match repeat {
                Repeat::Yes => patience.deadline.min(Instant::now() + patience.attempt),
                Repeat::No => patience.deadline,
            };
            context.deadline = by.into_std();
            // tarpc enforces the deadline only once it has written the request. A request would wait for ever behind a full
            // socket, or if it was queued just as the connection ended.
            let response = tokio::time::timeout_at(by, make(api, context)).await;
            let response = response.unwrap_or(Err(RpcError::DeadlineExceeded));
            if matches!(&response, Ok(Err(error)) if error.kind == ApiErrorKind::NoLeader) {
                // This node may be the only one that is cut off from the leader or from ZooKeeper.
                self.next_address();
            }
            match response {
                // "Nothing was done" is true of this attempt, but not of an earlier one whose answer was lost.
                Ok(Err(error)) if error.kind == ApiErrorKind::NoLeader && lost_at.is_some() => {
                    return Err(CallError::NoAnswer { address, within: begun.elapsed() });
                }
                Ok(answer) => return Ok(answer?),
                Err(error) => {
                    tracing::debug!(address, %error, "a call was not answered");
                    self.peers.forget(&address);
                    self.next_address();
                    if matches!(repeat, Repeat::No) || Instant::now() >= patience.deadline {
                        return Err(CallError::NoAnswer { address, within: begun.elapsed() });
                    }
                    lost_at = Some(address);
                }
            }
        }
    }

    /// Connects to any of the nodes, starting with the address that worked last. Tries every address once, then all of them again
    /// until `deadline`.
    ///
    /// Gives up at once if every address has an error that cannot pass by itself, such as another program on the port.
    async fn reach(&self, deadline: Instant) -> Result<(String, ApiClient, Arc<str>), CallError> {
        let mut pause = PAUSE_FIRST;
        let mut known = None;
        loop {
            let mut failures = Vec::new();
            for _ in 0..self.addresses.len() {
                let address = &self.addresses[self.current.load(Ordering::Relaxed) % self.addresses.len()];
                // In the first round each address gets its full timeout, so that one that hangs does not use up the time of
                // the others.
                let until = if known.is_none() { Instant::now() + CONNECT_DEADLINE } else { deadline };
                match tokio::time::timeout_at(until, self.peers.api_and_release(address)).await {
                    Ok(Ok((api, release))) => return Ok((address.clone(), api, release)),
                    Ok(Err(error)) => failures.push(error),
                    Err(_) => match known {
                        None => failures.push(ConnectError::Deadline {
                            address: address.clone(),
                            within: CONNECT_DEADLINE,
                        }),
                        // This attempt was cut short by the deadline; the previous round's errors say more.
                        Some(failures) => return Err(CallError::Unreachable(Unreachable { failures })),
                    },
                }
                self.next_address();
            }
            let hopeless = failures.iter().all(|failure| {
                matches!(failure, ConnectError::Stranger { .. } | ConnectError::Closed { .. })
            });
            if hopeless || Instant::now() + pause >= deadline {
                return Err(CallError::Unreachable(Unreachable { failures }));
            }
            known = Some(failures);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn next_address(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }
}

/// Whether a request may be sent again after its answer was lost.
#[derive(Clone, Copy)]
enum Repeat {
    Yes,
    No,
}

/// Time limits of a request, including all attempts.
#[derive(Clone, Copy)]
struct TimeLimits {
    /// Time at which the whole call gives up.
    deadline: Instant,
    /// Time until which the client tries to connect to a node.
    reach_by: Instant,
    /// Timeout of one node's answer.
    attempt: Duration,
}

impl TimeLimits {
    /// Returns the limits for a request that a node answers at once.
    fn short() -> Self {
        let now = Instant::now();
        Self { deadline: now + CALL_DEADLINE, reach_by: now + REACH_WITHIN, attempt: ATTEMPT }
    }

    /// Returns the limits for a request that a node answers only when there is news, or after `patience`.
    fn poll(patience: Duration) -> Self {
        let now = Instant::now();
        Self {
            deadline: now + patience + CALL_DEADLINE,
            reach_by: now + REACH_WITHIN,
            attempt: patience + ATTEMPT,
        }
    }
}

/// Rounds a duration to milliseconds, for messages.
fn round(duration: Duration) -> Duration {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
