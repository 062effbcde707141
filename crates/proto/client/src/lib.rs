//! A client that accesses a cluster through any of its nodes. The CLI and applications that embed taskd use it.
//!
//! `crates/taskd/src/client.rs` documents retries and cancel safety, and lists the items that are public API.

pub mod certificate;
pub mod compare;
pub mod connection_file;
pub mod incidents;
pub mod maintenance;
pub mod net;
pub mod output;
pub mod search;
pub mod values;
pub mod workers;

mod archive;
mod audit;
mod changes;
mod command;
mod handle;
mod jobs;
mod operate;
#[cfg(test)]
mod retry_tests;
mod schedules;
mod submit;
mod task;
mod vips;

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clock::{Backoff, Jitter};
use proto::api::{
    self, ApiClient, ApiError, ApiErrorKind, ApiRequest, ApiResponse, Call, ListFilter, Method, TaskPage,
    Why, call,
};
use proto::level::{self, Feature, is_older};
use proto::runner::OutputChunk;
use proto::status::ClusterStatus;
use proto::task::TaskView;
use proto::{NodeId, TaskId};
use tarpc::client::RpcError;
use tokio::time::Instant;

pub use archive::ArchiveCalls;
pub use command::Command;
pub use handle::{Handle, ResultError, SubmitError};
pub use jobs::JobCalls;
pub use schedules::{Schedule, backfill, draw_schedule_id, repeat_run};
pub use submit::draw_id;
pub use task::{PayloadError, Task};

use crate::net::own_node::own_node;
use crate::net::{ConnectError, Identity, Peers, SharedNetwork, WithSockets, parse_client_address};

/// The timeout for connecting to one address, after which the client tries the next.
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);
/// Delays between attempts to connect, and between repetitions of a request.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(500));
/// The default timeout for a call.
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum time that a call spends connecting to a node. It is short, because callers can simply retry.
const REACH_WITHIN: Duration = Duration::from_millis(1_500);
/// The timeout for one node's response, after which the client tries another node.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Lower bound on the timeout of an attempt that is shortened to meet a target time. A working node responds well within it.
const ATTEMPT_MIN: Duration = Duration::from_secs(1);

/// The addresses of one or more nodes, parsed from a comma-separated list. Each address is either `HOST:PORT` or `unix:PATH` for
/// the Unix socket of a local node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(Vec<String>);

impl Addresses {
    /// Returns the address of the local node. This is the Unix socket `/run/taskd/taskd.sock` if a process of root or the
    /// current user is listening on it, and `127.0.0.1:10601` otherwise. Must be awaited within a Tokio runtime.
    pub async fn of_this_machine() -> Self {
        Self(vec![own_node(Path::new(net::DEFAULT_SOCKET)).await])
    }
}

/// The error returned when a string is not a valid list of addresses.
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

/// The error returned when a call fails.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No node could be reached, so the request was not executed.
    #[error("{0}")]
    Unreachable(Unreachable),
    /// A node responded with an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// No response arrived in time. The request may have been executed.
    #[error(
        "no response from {address} within {}; the request may or may not have been executed",
        humantime::format_duration(round(*within))
    )]
    NoAnswer {
        /// The address of the last node that was contacted.
        address: String,
        /// The time elapsed since the call started.
        within: Duration,
    },
}

/// The error returned when a client cannot reach any node.
#[derive(Debug)]
pub struct Unreachable {
    /// The last error for each address.
    pub failures: Vec<ConnectError>,
}

impl std::fmt::Display for Unreachable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot reach any node")?;
        for failure in &self.failures {
            write!(f, "\n  {failure}")?;
            if let Some(source) = std::error::Error::source(failure) {
                write!(f, ": {source}")?;
            }
        }
        f.write_str(
            "\nstart a node, or specify a running one with --addr HOST:PORT[,HOST:PORT] or TASKD_ADDR",
        )
    }
}

impl CallError {
    /// Returns the kind of error that the node responded with, or `None` if there was no response.
    pub fn kind(&self) -> Option<ApiErrorKind> {
        match self {
            Self::Api(error) => Some(error.kind),
            _ => None,
        }
    }
}

/// A client for a cluster. It connects to one of the given nodes and fails over to the others. Clones share
/// their connections.
#[derive(Clone, Debug)]
pub struct Client {
    peers: Peers,
    addresses: Arc<[String]>,
    /// Counter that selects the address in use. It advances when an address fails.
    current: Arc<AtomicUsize>,
    transfers: Arc<values::Route>,
}

impl Client {
    /// Creates a client for the nodes at `addresses`. The client connects on the first call. Must be called within a Tokio
    /// runtime.
    ///
    /// Connections to other machines use the certificate in `TASKD_CERT` or `~/.config/taskd/client.pem`, if
    /// there is one, and fall back to plaintext if the TLS handshake fails. To rule that out, use
    /// [`with_certificate`](Self::with_certificate).
    pub fn new(addresses: Addresses) -> Self {
        Self::over(certificate::optional(&addresses), addresses)
    }

    /// Creates a client that requires TLS for all TCP connections. `bundle` is a PEM file with the private
    /// key, the certificate and the CA. It is read again for each connection.
    ///
    /// # Errors
    /// The bundle cannot be loaded.
    pub fn with_certificate(addresses: Addresses, bundle: impl AsRef<Path>) -> std::io::Result<Self> {
        certificate::client_with_bundle(addresses, bundle.as_ref()).map_err(std::io::Error::other)
    }

    /// Creates a client that connects over `network` instead of the operating system's TCP stack. Unix sockets always use the
    /// operating system.
    #[doc(hidden)]
    pub fn over(network: SharedNetwork, addresses: Addresses) -> Self {
        Self {
            peers: Peers::new(Arc::new(WithSockets(network)), Identity::client(), CONNECT_DEADLINE),
            addresses: addresses.0.into(),
            current: Arc::default(),
            transfers: Arc::default(),
        }
    }

    /// Creates a client and connects it to one of `addresses`.
    ///
    /// # Errors
    /// Returns an error if no node can be reached within 10 seconds.
    pub async fn connect(addresses: Addresses) -> Result<Self, CallError> {
        let client = Self::new(addresses);
        match client.reach(Method::Status, Instant::now() + CALL_DEADLINE).await {
            Ok(_) => Ok(client),
            Err(error) => {
                client.close().await;
                Err(error)
            }
        }
    }

    /// Closes all connections, also for clones, and waits for them to shut down.
    pub async fn close(&self) {
        self.peers.close().await;
    }

    /// Returns the task with the given ID or unique ID prefix.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn show(&self, id: &str) -> Result<TaskView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::show(id.to_owned())).await
    }

    /// Lists tasks, newest first, without payloads.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn list(&self, filter: ListFilter) -> Result<TaskPage, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::list(filter)).await
    }

    /// Explains why a task is in its current state.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn why(&self, id: &str) -> Result<Why, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::why(id.to_owned())).await
    }

    /// Requests cancellation of a task. Its processes may keep running briefly, and the task becomes cancelled only after they
    /// have exited.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn cancel(&self, id: &str) -> Result<TaskView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::cancel(id.to_owned())).await
    }

    /// Requeues a task that finished unsuccessfully.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn retry(&self, id: &str) -> Result<TaskView, CallError> {
        self.call(TimeLimits::short(), Repeat::No, call::retry(id.to_owned())).await
    }

    /// Requeues a task that finished unsuccessfully, along with the tasks that were cancelled because they depended on it.
    /// Returns the IDs of all these tasks, starting with the given task.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn retry_with_dependents(&self, id: &str) -> Result<Vec<TaskId>, CallError> {
        self.call(TimeLimits::short(), Repeat::No, call::retry_with_dependents(id.to_owned())).await
    }

    /// Requeues a task even if its dependencies finished with results that do not allow it to run. Returns the ID of the task,
    /// followed by the IDs of the restored dependents if `with_dependents` is set.
    ///
    /// # Errors
    /// Returns an error if the leader or the contacted node runs a release before 0.3.0. See [`CallError`] for other errors.
    pub async fn retry_ignoring_dependencies(
        &self,
        id: &str,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, CallError> {
        self.call(
            TimeLimits::short(),
            Repeat::No,
            call::retry_ignoring_dependencies(id.to_owned(), with_dependents),
        )
        .await
    }

    /// Waits until at least one of the tasks has finished or has changed since the revision given with its ID, or until
    /// `timeout` elapses. Returns the current state of all the tasks.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn watch(
        &self,
        tasks: Vec<(TaskId, u64)>,
        timeout: Duration,
    ) -> Result<Vec<TaskView>, CallError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        self.call(TimeLimits::poll(timeout), Repeat::Yes, call::watch(tasks, timeout_ms)).await
    }

    /// Reads up to `bytes_max` bytes of an attempt's output, starting at `offset`. Attempt 0 selects the latest attempt.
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
        self.call(TimeLimits::short(), Repeat::Yes, call::output(id.to_owned(), attempt, offset, bytes_max))
            .await
    }

    /// Returns the status of the cluster, as observed by one node.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn status(&self) -> Result<ClusterStatus, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::status()).await
    }

    /// Transfers leadership to the node `to`, or to the next candidate if `to` is `None`. Returns the new leader.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn handover(&self, to: Option<NodeId>) -> Result<NodeId, CallError> {
        self.call(TimeLimits::short(), Repeat::No, call::handover(to)).await
    }

    /// Sets the election priority of a node. The candidate with the highest priority is elected.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_priority(&self, node: NodeId, priority: i32) -> Result<(), CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::set_priority(node, priority)).await
    }

    /// Sends a request to any reachable node. If the response is lost and `repeat` permits it, retries until the time limits are
    /// reached.
    async fn call<T>(&self, timeout: TimeLimits, repeat: Repeat, call: Call<T>) -> Result<T, CallError> {
        self.call_with(timeout, repeat, || Call {
            request: api::duplicate(&call.request),
            result: call.result,
        })
        .await
    }

    /// Like [`call`](Self::call), but creates the request for each attempt, which saves a copy of a large one.
    async fn call_with<T>(
        &self,
        timeout: TimeLimits,
        repeat: Repeat,
        create: impl Fn() -> Call<T> + Sync,
    ) -> Result<T, CallError> {
        let Call { request, result } = create();
        Ok(result(Box::pin(self.send(timeout, repeat, request, &|| create().request)).await?)?)
    }

    /// Implements [`call`](Self::call) for all RPCs. Skips the nodes whose release is too old for the request.
    async fn send(
        &self,
        timeout: TimeLimits,
        repeat: Repeat,
        mut request: ApiRequest,
        recreate: &(dyn Fn() -> ApiRequest + Sync),
    ) -> Result<ApiResponse, CallError> {
        let method = Method::of(&request);
        let since = required_release(&request);
        let begun = Instant::now();
        let (mut lost_at, mut too_old) = (None, 0);
        let mut backoff = backoff();
        loop {
            let reach_by = if lost_at.is_some() { timeout.deadline } else { timeout.reach_by };
            let Reached { turn, address, api, release } = match self.reach(method, reach_by).await {
                Ok(reached) => reached,
                Err(error) => {
                    return Err(match lost_at {
                        Some(address) => CallError::NoAnswer { address, within: begun.elapsed() },
                        None => error,
                    });
                }
            };
            if let Some(since) = since.as_ref().filter(|since| is_older(&release, since)) {
                self.next_address(turn);
                too_old += 1;
                if too_old < self.addresses.len() {
                    continue;
                }
                return Err(match lost_at {
                    Some(address) => CallError::NoAnswer { address, within: begun.elapsed() },
                    None => ApiError::new(
                        ApiErrorKind::Conflict,
                        format!(
                            "the request was not sent: it requires taskd {since} or later, but the \
                             node at {address} runs {release}; upgrade that node first"
                        ),
                    )
                    .into(),
                });
            }
            let sent = Instant::now();
            let mut context = tarpc::context::current();
            // A repeatable call does not wait long for one node, since another may respond.
            let by = match repeat {
                Repeat::Yes => timeout.attempt_deadline(sent),
                Repeat::No => timeout.deadline,
            };
            context.deadline = by.into_std();
            // tarpc enforces the deadline only after it has written the request. Without this timeout, a request would wait
            // forever behind a full socket, or if it was queued just as the connection closed.
            let response = api::channel(&api).call(context, request);
            let response = tokio::time::timeout_at(by, response).await;
            let response = response.unwrap_or(Err(RpcError::DeadlineExceeded));
            let error = response.as_ref().ok().and_then(api::failure);
            let is_leaderless = error.is_some_and(|error| error.kind == ApiErrorKind::NoLeader);
            if is_leaderless {
                // This node may be the only one that is cut off from the leader or from ZooKeeper.
                self.next_address(turn);
            }
            match response {
                // This attempt had no effect, but an earlier one whose response was lost may have been executed.
                Ok(_) if is_leaderless && lost_at.is_some() => {
                    return Err(CallError::NoAnswer { address, within: begun.elapsed() });
                }
                Ok(response) => return Ok(response),
                Err(error) => {
                    tracing::debug!(address, %error, "no response to a request");
                    net::evict_if_silent(&self.peers, proto::hello::Service::Api, &address);
                    self.next_address(turn);
                    // Back off, or a node that closes every connection would receive handshakes in a tight loop. The duration of
                    // the attempt counts toward the delay, so a timeout is retried immediately.
                    let retry_at = Instant::now().max(sent + backoff.next_delay());
                    if matches!(repeat, Repeat::No) || retry_at >= timeout.deadline {
                        return Err(CallError::NoAnswer { address, within: begun.elapsed() });
                    }
                    tokio::time::sleep_until(retry_at).await;
                    lost_at = Some(address);
                    request = recreate();
                }
            }
        }
    }

    /// Connects to any of the nodes, starting with the address that worked last. Tries every address once, then all of them again
    /// until `deadline`.
    ///
    /// Fails immediately if every address has a permanent error, such as a different server on the port or a
    /// rejected token.
    async fn reach(&self, method: Method, deadline: Instant) -> Result<Reached, CallError> {
        let mut backoff = backoff();
        let mut known = None;
        loop {
            let mut failures = Vec::new();
            for _ in 0..self.addresses.len() {
                let turn = self.current.load(Ordering::Relaxed);
                let address = &self.addresses[turn % self.addresses.len()];
                // In the first round each address gets its full timeout, so that one that hangs does not use up the time of
                // the others.
                let until = if known.is_none() { Instant::now() + CONNECT_DEADLINE } else { deadline };
                match tokio::time::timeout_at(until, self.peers.api_for(method, address)).await {
                    Ok(Ok((api, release))) => {
                        return Ok(Reached { turn, address: address.clone(), api, release });
                    }
                    Ok(Err(error)) => failures.push(error),
                    Err(_) => match known {
                        None => failures.push(ConnectError::Deadline {
                            address: address.clone(),
                            within: CONNECT_DEADLINE,
                        }),
                        // The deadline cut this attempt short, so the previous round's errors are more informative.
                        Some(failures) => return Err(CallError::Unreachable(Unreachable { failures })),
                    },
                }
                self.next_address(turn);
            }
            if let Some(denials) = failures.iter().map(net::upgrade::denial).collect::<Option<Vec<_>>>() {
                return Err(ApiError::forbidden(denials.join("; ")).into());
            }
            let hopeless = failures.iter().all(|failure| {
                matches!(failure, ConnectError::Stranger { .. } | ConnectError::Closed { .. })
            });
            let pause = backoff.next_delay();
            if hopeless || Instant::now() + pause >= deadline {
                return Err(CallError::Unreachable(Unreachable { failures }));
            }
            known = Some(failures);
            tokio::time::sleep(pause).await;
        }
    }

    /// Switches to the address after the one that failed in `turn`. Concurrent calls that fail together switch only once, so that
    /// they neither skip a working node nor return to the failed one.
    fn next_address(&self, turn: usize) {
        self.current.fetch_max(turn.saturating_add(1), Ordering::Relaxed);
    }
}

/// A connection to one of a client's nodes.
struct Reached {
    /// The value of [`Client::current`] that selected the address.
    turn: usize,
    address: String,
    api: ApiClient,
    release: Arc<str>,
}

/// Returns the oldest release that supports a request and its arguments, or `None` if every release does.
fn required_release(request: &ApiRequest) -> Option<String> {
    let of_arguments = api::feature(request).map_or(level::FIRST, Feature::level);
    let level = api::declaration(request).since.level().max(of_arguments);
    (level > level::FIRST).then(|| format!("0.{level}.0"))
}

/// Returns the delays for one retry loop. They are jittered, because the clients of a node all lose it at the same time.
fn backoff() -> Backoff {
    BACKOFF.jittered(Jitter::random())
}

/// Whether a request may be resent after its response was lost.
#[derive(Clone, Copy)]
enum Repeat {
    Yes,
    No,
}

/// Time limits of a request, including all attempts.
#[derive(Clone, Copy)]
struct TimeLimits {
    /// The deadline of the whole call.
    deadline: Instant,
    /// Time until which the client tries to connect to a node.
    reach_by: Instant,
    /// The timeout for one node's response.
    attempt: Duration,
    /// Time by which the request should succeed if any node can serve it. Attempts get shorter as it approaches.
    target: Option<Instant>,
}

impl TimeLimits {
    /// Returns the deadline of an attempt that begins at `now`. Before the target time, one node gets at most half of the
    /// remaining time, so that an unresponsive node leaves time to try another.
    fn attempt_deadline(&self, now: Instant) -> Instant {
        let left = self.target.and_then(|target| target.checked_duration_since(now));
        let attempt = left.map_or(self.attempt, |left| self.attempt.min(ATTEMPT_MIN.max(left / 2)));
        self.deadline.min(now + attempt)
    }

    /// Returns the limits for a request to which a node responds immediately.
    fn short() -> Self {
        let now = Instant::now();
        Self { deadline: now + CALL_DEADLINE, reach_by: now + REACH_WITHIN, attempt: ATTEMPT, target: None }
    }

    /// Returns the limits for a long poll, to which a node responds on a change or after `timeout`.
    fn poll(timeout: Duration) -> Self {
        let now = Instant::now();
        Self {
            deadline: now + timeout + CALL_DEADLINE,
            reach_by: now + REACH_WITHIN,
            attempt: timeout + ATTEMPT,
            target: None,
        }
    }
}

/// Truncates a duration to milliseconds, for messages.
fn round(duration: Duration) -> Duration {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
