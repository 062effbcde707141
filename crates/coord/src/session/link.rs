//! Calls on a session, each with a deadline.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Instant, Jitter, SharedClock};
use failpoints::{Bug, Failpoints};
use lifecycle::{Mutex, StallDetector};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zookeeper_client as zk;

use super::connect::Opened;
use super::read_probe;
use super::state::Monitor;
use super::{CallError, CallFailure, ChildrenFollower, Ended, Generation, LinkState, Node, NodeFollower};
use super::{SessionId, Stat};
use crate::log::DirectWriter;
use crate::protection::{Access, NewNodes, Protection};
use crate::write::{Submissions, actor};
use crate::{ClientRuntime, Layout, Limit, Metrics, Op, OpResult, Options, Write, WriteError};

/// Backoff for retrying a call that ZooKeeper has failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// Returns the delays for one retry loop of `session`, which differ from those of other sessions.
pub(crate) const fn backoff(session: SessionId) -> Backoff {
    BACKOFF.jittered(Jitter::from_seed(session.0 as u64))
}

/// Holds the session's ZooKeeper client until the session is closed. Other code may keep a handle on the client only
/// for a moment, because the session cannot close while one exists.
#[derive(Clone, Debug)]
pub(crate) struct Slot(Arc<Mutex<Option<zk::Client>>>);

impl Slot {
    pub(crate) fn get(&self) -> Option<zk::Client> {
        self.0.lock().clone()
    }

    pub(super) fn take(&self) -> Option<zk::Client> {
        self.0.lock().take()
    }
}

/// Handle for calls on one ZooKeeper session; cheap to clone. Once the session has terminated, all calls fail with [`Ended`].
#[derive(Clone)]
pub struct Link {
    shared: Arc<Shared>,
    /// See [`accepting_late_responses`](Self::accepting_late_responses).
    accepts_late_responses: bool,
}

struct Shared {
    slot: Slot,
    session: SessionId,
    generation: Generation,
    session_timeout: Duration,
    call_deadline: Duration,
    root: String,
    mark: String,
    new_nodes: NewNodes,
    protection: Protection,
    clock: SharedClock,
    failpoints: Failpoints,
    stalls: StallDetector,
    metrics: Metrics,
    publish: watch::Sender<LinkState>,
    writes: Submissions,
    direct_writer: Option<Arc<dyn DirectWriter>>,
    /// The time until which probes may [skip the disk](read_probe).
    read_probes_until: Mutex<Instant>,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("session", &format_args!("{}", self.shared.session))
            .field("generation", &self.shared.generation)
            .field("state", &*self.shared.publish.borrow())
            .finish()
    }
}

/// Starts the background tasks of a session: one watches its connection, the other executes writes.
pub(super) fn start(
    options: &Options,
    clock: SharedClock,
    runtime: &ClientRuntime,
    opened: &Opened,
    closing: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> Link {
    let client = &opened.client;
    let session = SessionId(client.session_id().0);
    let session_timeout = client.session_timeout();
    let new_nodes = NewNodes::of(options);
    let slot = Slot(Arc::new(Mutex::new(Some(client.clone()))));
    let since = clock.now();
    let (publish, _) = watch::channel(LinkState::Connected { since, connection: 1 });
    let (writes, queue) = Submissions::channel();
    let link = Link {
        shared: Arc::new(Shared {
            slot: slot.clone(),
            session,
            generation: runtime.next_generation(),
            session_timeout,
            call_deadline: options.call_deadline,
            root: options.root.clone(),
            mark: format!("{}/probes/session-{session}", options.root),
            new_nodes: new_nodes.clone(),
            protection: options.protection.clone(),
            clock: clock.clone(),
            failpoints: options.failpoints.clone(),
            stalls: options.stalls.clone(),
            metrics: options.metrics.clone(),
            publish: publish.clone(),
            writes,
            direct_writer: runtime.direct_writer(),
            read_probes_until: Mutex::default(),
        }),
        accepts_late_responses: false,
    };
    let monitor = Monitor {
        client: client.state_watcher(),
        session,
        slot,
        mark: link.shared.mark.clone(),
        new_nodes,
        clock,
        failpoints: options.failpoints.clone(),
        state: publish,
        // If a busy machine delays this timer beyond the client's own deadline, `Server::not_literal` ensures that the client
        // stops retrying.
        give_up: options.reconnect_within(session_timeout),
        closing: closing.clone(),
        release: opened.release.clone(),
    };
    tasks.spawn(options.stalls.watch("session monitor", lifecycle::boxed(monitor.run())));
    tasks.spawn(options.stalls.watch("session writer", lifecycle::boxed(actor::run(link.clone(), queue))));
    link
}

impl Link {
    /// The session's id, chosen by the server.
    pub fn session_id(&self) -> SessionId {
        self.shared.session
    }

    /// Sequence number of this session among those that this process has opened.
    pub fn generation(&self) -> Generation {
        self.shared.generation
    }

    /// The session timeout that the servers have granted.
    pub fn session_timeout(&self) -> Duration {
        self.shared.session_timeout
    }

    /// Upper bound on the duration of a call on this link. Also a reasonable time limit for [`write`](Self::write).
    pub fn call_deadline(&self) -> Duration {
        self.shared.call_deadline
    }

    /// Returns a watch channel for the connection state.
    pub fn state(&self) -> watch::Receiver<LinkState> {
        self.shared.publish.subscribe()
    }

    /// Ensures that the next read returns everything that was committed before this call. Does not prove that the session is
    /// alive, because even a partitioned server may respond.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn sync(&self, path: &str) -> Result<(), CallError> {
        self.call("sync", path, |client, path| async move { client.sync(&path).await }).await
    }

    /// Reads a node. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn get(&self, path: &str) -> Result<Option<Node>, CallError> {
        self.call("read", path, |client, path| async move {
            match client.get_data(&path).await {
                Ok((data, stat)) => Ok(Some(Node { data, stat: stat.into() })),
                Err(zk::Error::NoNode) => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Returns whether the server of this session may be standalone. Each member of an ensemble has the member list, but servers
    /// before ZooKeeper 3.5 do not expose it.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn may_be_standalone(&self) -> Result<bool, CallError> {
        self.call("read", "/zookeeper/config", |client, _| async move {
            match client.get_config().await {
                Ok((members, _)) => Ok(members.is_empty()),
                Err(zk::Error::NoNode | zk::Error::NoAuth) => Ok(true),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Returns the sorted names of a node's children.
    ///
    /// # Errors
    /// See [`CallFailure`]; `NoNode` if the node does not exist.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn children(&self, path: &str) -> Result<Vec<String>, CallError> {
        self.call("list", path, |client, path| async move {
            let mut names = client.list_children(&path).await?;
            names.sort_unstable();
            Ok(names)
        })
        .await
    }

    /// Reads a node's metadata. Returns `None` if the node does not exist.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn exists(&self, path: &str) -> Result<Option<Stat>, CallError> {
        self.call("check the existence of", path, |client, path| async move {
            Ok(client.check_stat(&path).await?.map(Stat::from))
        })
        .await
    }

    /// Returns the sorted paths of the ephemeral nodes below `root` that belong to this session.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn own_ephemerals(&self, root: &str) -> Result<Vec<String>, CallError> {
        let mut paths = self
            .call("list this session's ephemeral znodes under", root, |client, path| async move {
                client.list_ephemerals(&path).await
            })
            .await?;
        paths.retain(|path| *path != self.shared.mark);
        paths.sort_unstable();
        Ok(paths)
    }

    /// Creates a persistent node and its parents, unless they exist.
    ///
    /// Every client may access the parents above taskd's root, even if this session has credentials, because other applications
    /// may need them as well.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe: created nodes stay, and a repeated call finds them.
    pub async fn ensure(&self, path: &str) -> Result<(), CallError> {
        self.call("create", path, |client, path| async move {
            if client.check_stat(&path).await?.is_some() {
                return Ok(());
            }
            self.make(&client, &path).await
        })
        .await
    }

    /// Makes one attempt to create a persistent node and its parents.
    async fn make(&self, client: &zk::Client, path: &str) -> Result<(), zk::Error> {
        let root = &self.shared.root;
        let open = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
        let above = root.rfind('/').map_or("", |end| &root[..end]);
        if !above.is_empty() && path.starts_with(root.as_str()) && client.check_stat(above).await?.is_none() {
            client.mkdir(above, &open).await?;
        }
        client.mkdir(path, &zk::CreateMode::Persistent.with_acls(self.acls())).await
    }

    /// Returns the time of the ZooKeeper server's clock, in milliseconds since 1970. To get it, this writes to the node
    /// at `path`, which loses its data, and is created if it is missing.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn server_time_ms(&self, path: &str) -> Result<i64, CallError> {
        self.call("write to", path, |client, path| async move {
            match client.set_data(&path, &[], None).await {
                Err(zk::Error::NoNode) => {
                    self.make(&client, &path).await?;
                    Ok(client.set_data(&path, &[], None).await?.mtime)
                }
                written => Ok(written?.mtime),
            }
        })
        .await
    }

    /// Reads the node at `path`. If it does not exist, creates it with `data` first. If several clients do this concurrently, all
    /// of them read the data of the first.
    ///
    /// # Errors
    /// See [`CallFailure`]; `NoNode` if the parent does not exist.
    ///
    /// # Cancel safety
    /// Safe: a created node stays, and a repeated call reads it.
    pub async fn create_or_get(&self, path: &str, data: &[u8]) -> Result<Node, CallError> {
        let acls = self.acls();
        let data = data.to_vec();
        self.call("create or read", path, move |client, path| {
            let data = data.clone();
            async move {
                match client.get_data(&path).await {
                    Ok((data, stat)) => return Ok(Node { data, stat: stat.into() }),
                    Err(zk::Error::NoNode) => {}
                    Err(error) => return Err(error),
                }
                match client.create(&path, &data, &zk::CreateMode::Persistent.with_acls(acls)).await {
                    Ok(_) | Err(zk::Error::NodeExists) => {}
                    Err(error) => return Err(error),
                }
                let (data, stat) = client.get_data(&path).await?;
                Ok(Node { data, stat: stat.into() })
            }
        })
        .await
    }

    /// Access to the nodes that this session creates if it has credentials.
    pub fn protection(&self) -> &Protection {
        &self.shared.protection
    }

    /// Determines whether the cluster is open to all clients, so that new nodes get the same access. Call this whenever
    /// `<root>/cluster` has changed.
    ///
    /// # Errors
    /// See [`CallFailure`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn learn_access(&self) -> Result<Access, CallError> {
        let path = Layout::new(self.shared.root.clone()).cluster();
        let read_access =
            |client: zk::Client, path: String| async move { Access::of_cluster(client.get_acl(&path).await) };
        let access = self.call("read the ACL of", &path, read_access).await?;
        self.shared.protection.learn(access);
        Ok(access)
    }

    /// Returns a follower that reports the current state of a node, and each later change.
    pub fn follow_node(&self, path: impl Into<String>) -> NodeFollower {
        NodeFollower::new(self, path.into())
    }

    /// Returns a follower that reports the names of a node's children, and each later change.
    pub fn follow_children(&self, path: impl Into<String>) -> ChildrenFollower {
        ChildrenFollower::new(self, path.into())
    }

    /// Commits all of `write.ops` or none. If the connection breaks before the response arrives, reads the data to determine
    /// whether the write was applied, and repeats it if not.
    ///
    /// Writes are sent in the order in which this method was called, whichever of the futures is polled first.
    ///
    /// # Errors
    /// See [`WriteError`]. `Unknown` means that `within` has passed. The write may still be applied later; [`Write::undo`]
    /// determines what happens then.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the write. As after a timeout, it may still be applied, subject to [`Write::undo`].
    pub fn write(
        &self,
        write: Write,
        within: Duration,
    ) -> impl Future<Output = Result<Vec<OpResult>, WriteError>> + Send + 'static {
        self.shared.writes.submit(write, within, self.state())
    }

    /// Returns a link whose calls outlast their deadline for as long as the connection lasts. Intended for callers that would
    /// repeat a call after a timeout.
    ///
    /// A server responds in order, so a repeated request can only add to its queue and finish later than the first. The wait is
    /// still bounded, because the client drops an unresponsive connection.
    pub(crate) fn accepting_late_responses(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), accepts_late_responses: true }
    }

    pub(crate) fn stalls(&self) -> &StallDetector {
        &self.shared.stalls
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    pub(crate) fn failpoints(&self) -> &Failpoints {
        &self.shared.failpoints
    }

    pub(crate) fn acls(&self) -> zk::Acls<'static> {
        self.shared.new_nodes.acls()
    }

    pub(crate) fn protects_new_nodes(&self) -> bool {
        self.shared.new_nodes.are_protected()
    }

    pub(crate) fn direct_writer(&self) -> Option<&dyn DirectWriter> {
        self.shared.direct_writer.as_deref()
    }

    /// Returns a handle on the ZooKeeper client. Keep it for a single call at most, because the session cannot close
    /// while a handle exists.
    pub(crate) fn client(&self) -> Result<zk::Client, Ended> {
        self.shared.slot.get().ok_or_else(|| self.ended())
    }

    pub(super) fn take_client(&self) -> Option<zk::Client> {
        self.shared.slot.take()
    }

    /// Records an event of the session in the history that tests check.
    pub(super) fn note(&self, what: &'static str) {
        let Shared { session, clock, failpoints, .. } = &*self.shared;
        // This also runs in destructors, so it avoids unnecessary operations that could fail.
        if !failpoints.keeps_history() {
            return;
        }
        failpoints.record(clock.now(), || format!("{what} session id={session}"));
    }

    pub(super) fn publish_closed(&self) {
        self.shared.publish.send_if_modified(|state| {
            let open = state.ended().is_none();
            if open {
                *state = LinkState::Ended(Ended::Closed);
            }
            open
        });
    }

    fn ended(&self) -> Ended {
        // If no termination has been published yet, the client was taken because the session is being closed.
        self.shared.publish.borrow().ended().unwrap_or(Ended::Closed)
    }

    /// Commits idempotent ops, without waiting for other writes in the queue. Used to renew leases. With the
    /// embedded keeper, most calls only [read](read_probe).
    ///
    /// Returns the time at which the request was sent. Returns `None` if that does not prove that the session was alive: there
    /// was no connection, or it broke in the meantime.
    pub(crate) async fn probe(&self, ops: &[Op]) -> Result<Option<Instant>, WriteError> {
        if self.shared.publish.borrow().connection().is_none() {
            return Ok(None);
        }
        let client = self.client().map_err(WriteError::Ended)?;
        // A new watcher reports only later changes, so any change seen below happened between request and response.
        let mut state = client.state_watcher();
        let sent = self.shared.clock.now();
        if self.shared.failpoints.injects(Bug::ReadProbe) {
            // With the failpoint active, a successful read is accepted as proof.
            let path = ops.last().map_or("/", Op::path);
            return Ok(client.check_stat(path).await.ok().map(|_| sent));
        }
        let mut proof = || futures::FutureExt::now_or_never(state.changed()).is_none().then_some(sent);
        let may_read = self.direct_writer().is_some() && sent < *self.shared.read_probes_until.lock();
        // If the read fails, the write determines the cause.
        if may_read && read_probe::checks_succeed(&client, ops).await == Ok(true) {
            return Ok(proof());
        }
        match actor::commit(&client, ops, self.acls()).await {
            Ok(_) => {
                *self.shared.read_probes_until.lock() = sent + read_probe::WRITE_INTERVAL;
                Ok(proof())
            }
            Err(actor::SubmitError::Rejected { op, reason }) => Err(WriteError::Rejected { op, reason }),
            Err(actor::SubmitError::Lost | actor::SubmitError::Unanswered) => Ok(None),
            // The client detects the termination of a session before the link publishes it.
            Err(actor::SubmitError::Ended) => Err(WriteError::Ended(over(self.state()).await)),
        }
    }

    /// Retries a ZooKeeper call until it receives a response, the session terminates or the deadline passes. Only for idempotent
    /// calls. Makes no attempt while disconnected, so that requests do not accumulate in the ZooKeeper client.
    pub(crate) async fn call<T, F>(
        &self,
        operation: &'static str,
        path: &str,
        attempt: impl Fn(zk::Client, String) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, zk::Error>>,
    {
        let deadline = self.shared.call_deadline;
        let result = tokio::select! {
            biased;
            result = self.attempts(path, attempt) => result,
            () = self.call_expired() => Err(CallFailure::Deadline(deadline)),
        };
        result.map_err(|failure| CallError { operation, path: path.to_owned(), failure })
    }

    /// Waits until a call that begins now has timed out.
    async fn call_expired(&self) {
        tokio::time::sleep(self.shared.call_deadline).await;
        let mut state = self.state();
        let connection = state.borrow().connection();
        if let Some(connection) = connection.filter(|_| self.accepts_late_responses) {
            another(&mut state, connection).await;
        }
    }

    async fn attempts<T, F>(
        &self,
        path: &str,
        attempt: impl Fn(zk::Client, String) -> F,
    ) -> Result<T, CallFailure>
    where
        F: Future<Output = Result<T, zk::Error>>,
    {
        let mut state = self.state();
        loop {
            let connection = connected(&mut state).await.map_err(CallFailure::Ended)?;
            let client = self.client().map_err(CallFailure::Ended)?;
            let result = tokio::select! {
                result = attempt(client, path.to_owned()) => result,
                ended = over(state.clone()) => return Err(CallFailure::Ended(ended)),
            };
            match result {
                Ok(value) => return Ok(value),
                // The client reports a connection timeout or reset as a custom error.
                Err(zk::Error::ConnectionLoss | zk::Error::Custom(_)) => {
                    let deadline = self.shared.call_deadline;
                    let noticed = tokio::time::timeout(deadline, another(&mut state, connection)).await;
                    noticed.map_err(|_| CallFailure::Deadline(deadline))?;
                }
                Err(zk::Error::NoNode) => return Err(CallFailure::NoNode),
                Err(zk::Error::NoAuth) => return Err(CallFailure::NoAuth),
                Err(zk::Error::SessionExpired | zk::Error::ClientClosed | zk::Error::AuthFailed) => {
                    return Err(CallFailure::Ended(over(state).await));
                }
                Err(other) => return Err(CallFailure::Other(Limit::explain(&other))),
            }
        }
    }
}

/// Waits until the session is connected, and returns the number of the connection.
pub(crate) async fn connected(state: &mut watch::Receiver<LinkState>) -> Result<u64, Ended> {
    let settled = state.wait_for(|state| !matches!(state, LinkState::Disconnected { .. })).await;
    match settled.as_deref() {
        Ok(LinkState::Connected { connection, .. }) => Ok(*connection),
        Ok(LinkState::Ended(ended)) => Err(*ended),
        // Every link holds a sender, so the channel is open. If it were not, the session would have terminated.
        Ok(LinkState::Disconnected { .. }) | Err(_) => Err(Ended::Closed),
    }
}

/// Waits until the session has terminated, and returns the reason.
pub(crate) async fn over(mut state: watch::Receiver<LinkState>) -> Ended {
    let ended = state.wait_for(|state| state.ended().is_some()).await;
    ended.as_deref().ok().and_then(|state| state.ended()).unwrap_or(Ended::Closed)
}

/// Waits until the connection with the number `connection` is known to be lost. Needed because the ZooKeeper client reports the
/// loss to its callers before [`LinkState`] shows it.
pub(crate) async fn another(state: &mut watch::Receiver<LinkState>, connection: u64) {
    // An error means that the session has terminated, which the caller notices next.
    let _ = state.wait_for(|state| state.connection() != Some(connection)).await;
}
