//! Handle on a quorum for other components. Its methods never wait for a component.

use std::sync::Arc;
use std::time::Duration;

use election::{HandoverError, Reach};
use proto::level::UpgradeFinished;
use proto::rollback::{AcceptRollback, RollbackAccepted};
use proto::{Epoch, NodeId};
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::{PriorityError, RemoveNodeError, UpgradeError};
use crate::priority::PriorityChange;
use crate::rollback::VerifyError;
use crate::view::Member;
use crate::view::{Publisher, Readiness, View};

/// Upper bound on requests that wait to be processed.
const REQUESTS_MAX: usize = 64;

/// Handle for reading the state of the cluster, reporting that of this node, and making requests. Cheap to clone.
/// Requests wait until the quorum runs.
#[derive(Clone, Debug)]
pub struct Handle {
    view: watch::Receiver<Arc<View>>,
    reported: Arc<watch::Sender<ReportedState>>,
    requests: mpsc::Sender<Request>,
    /// Timeout for the response to a request.
    request_timeout: Duration,
}

/// The daemon's latest reports about this node. Only the newest values are retained, so that nothing queues up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportedState {
    pub(crate) readiness: Readiness,
    /// Reason why this node must abandon leadership immediately and not lead for now; `None` if it may lead.
    pub(crate) given_up: Option<String>,
    pub(crate) serving: Option<Epoch>,
    /// Term for which progress was reported, and the number of reports.
    pub(crate) progress: Option<(Epoch, u64)>,
    pub(crate) ended: Option<Epoch>,
    /// Reason for the latest request to resign. The number increases with each request, so that a repeated one is detected.
    pub(crate) resign: Option<(u64, String)>,
    /// Reason why the session must stay open at shutdown; `None` if it may be closed.
    pub(crate) keep: Option<String>,
    pub(crate) reach: Option<Reach>,
    pub(crate) slow_link: bool,
    pub(crate) majority_clock: Option<clock::Setting>,
}

impl ReportedState {
    pub(crate) const fn new(readiness: Readiness) -> Self {
        Self {
            readiness,
            given_up: None,
            serving: None,
            progress: None,
            ended: None,
            resign: None,
            keep: None,
            reach: None,
            slow_link: false,
            majority_clock: None,
        }
    }

    /// Returns whether this node can lead, and if not, why.
    pub(crate) fn readiness(&self) -> Readiness {
        match &self.given_up {
            Some(why) => Readiness::NotReady { why: why.clone() },
            None => self.readiness.clone(),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Request {
    Handover { to: Option<NodeId>, reply: oneshot::Sender<Result<NodeId, HandoverError>> },
    ChangePriority { node: NodeId, change: PriorityChange, reply: oneshot::Sender<Result<(), PriorityError>> },
    Members { reply: oneshot::Sender<Result<Vec<Member>, ()>> },
    FinishUpgrade { without: Vec<NodeId>, reply: oneshot::Sender<Result<UpgradeFinished, UpgradeError>> },
    RemoveNode { node: NodeId, reply: oneshot::Sender<Result<(), RemoveNodeError>> },
    AcceptRollback { request: AcceptRollback, reply: oneshot::Sender<Result<RollbackAccepted, VerifyError>> },
    Refresh,
}

/// Receiving ends of the channels on which a [`Handle`] reports and requests.
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(crate) reported: watch::Receiver<ReportedState>,
    pub(crate) requests: mpsc::Receiver<Request>,
}

impl Handle {
    pub(crate) fn new(publisher: &Publisher, request_timeout: Duration) -> (Self, Inbox) {
        let readiness = Readiness::NotReady { why: "the node is starting".into() };
        let (reported, inbox_reported) = watch::channel(ReportedState::new(readiness));
        let (requests, inbox_requests) = mpsc::channel(REQUESTS_MAX);
        let handle =
            Self { view: publisher.subscribe(), reported: Arc::new(reported), requests, request_timeout };
        (handle, Inbox { reported: inbox_reported, requests: inbox_requests })
    }

    /// Returns a receiver for this node's view of the cluster.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Returns whether this node no longer takes part in the cluster. Unless it was stopped, its background loop has failed. The
    /// session then stays open until the process exits, so that no other node takes over work that may still be running here.
    pub fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }

    /// Reports whether this node can lead. If it cannot, it is no longer a candidate, and it resigns if it leads.
    pub fn set_ready(&self, readiness: Readiness) {
        self.update_reported(|reported| reported.readiness = readiness);
    }

    /// Publishes this node's report about its connections for the election, or withdraws the report.
    pub fn report(&self, reach: Option<Reach>) {
        self.update_reported(|reported| reported.reach = reach);
    }

    /// Sets whether this node's link to ZooKeeper is too slow for a leader. While it is, the node delays its claims.
    pub fn set_slow_link(&self, is_slow: bool) {
        self.update_reported(|reported| reported.slow_link = is_slow);
    }

    /// Sets the time on which a majority of the nodes agree. While there is one, it replaces ZooKeeper's
    /// clock as the reference for this node's clock.
    pub fn set_majority_clock(&self, majority: Option<clock::Setting>) {
        self.update_reported(|reported| reported.majority_clock = majority);
    }

    /// Abandons leadership immediately. This node does not lead again until [`take_back`](Self::take_back) is called. Intended
    /// for a blocked thread, which prevents the node from stopping its work as the leader.
    ///
    /// Another node may become the leader while that work is still running, so *the caller must first drop the lease flag*.
    pub fn give_up(&self, why: impl Into<String>) {
        let why = why.into();
        self.update_reported(|reported| reported.given_up = Some(why));
    }

    /// Permits this node to lead again after [`give_up`](Self::give_up).
    pub fn take_back(&self) {
        self.update_reported(|reported| reported.given_up = None);
    }

    /// Reports that this node is still preparing to serve in the term `epoch`, and has made progress since the last report. This
    /// extends the deadline by which it must [serve](Self::serving), up to a limit.
    pub fn progress(&self, epoch: Epoch) {
        self.update_reported(|reported| {
            let count = reported.progress.map_or(0, |(_, count)| count);
            reported.progress = Some((epoch, count + 1));
        });
    }

    /// Reports that this node has started serving as the leader of the term `epoch`. It must do so in time, or else it resigns.
    pub fn serving(&self, epoch: Epoch) {
        self.update_reported(|reported| reported.serving = reported.serving.max(Some(epoch)));
    }

    /// Reports that all of this node's work as the leader of the term `epoch` has stopped. The next term can begin only after
    /// this report, or after a deadline.
    pub fn effects_ended(&self, epoch: Epoch) {
        self.update_reported(|reported| reported.ended = reported.ended.max(Some(epoch)));
    }

    /// Makes this node resign as the leader because it cannot do its work. The term counts as failed, so the node may
    /// not lead again for a while.
    pub fn request_resign(&self, reason: impl Into<String>) {
        let reason = reason.into();
        self.update_reported(|reported| {
            let count = reported.resign.as_ref().map_or(0, |(count, _)| *count);
            reported.resign = Some((count + 1, reason));
        });
    }

    /// Makes the node leave its ZooKeeper session open when it stops. Call this if work that must not run on two nodes
    /// concurrently could not be terminated. Leadership is still released.
    pub fn keep_session(&self, why: impl Into<String>) {
        let why = why.into();
        self.update_reported(|reported| reported.keep = Some(why));
    }

    /// Hands leadership over to the node `to`, or to the next candidate. Returns the new leader.
    ///
    /// # Errors
    ///
    /// See [`HandoverError`]: the request was rejected, or no node took over in time.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn handover(&self, to: Option<NodeId>) -> Result<NodeId, HandoverError> {
        let timeout = HandoverError::TimedOut;
        self.call(|reply| Request::Handover { to, reply }, HandoverError::Stopped, timeout).await
    }

    /// Sets a node's priority for leading; the highest leads. If a node with a higher priority than the leader's can
    /// lead, it takes over after a while.
    ///
    /// # Errors
    ///
    /// See [`PriorityError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn set_priority(&self, node: NodeId, priority: i32) -> Result<(), PriorityError> {
        self.change_priority(node, PriorityChange::Priority(priority)).await
    }

    /// Records whether a node is in maintenance. Such a node has the lowest election priority.
    ///
    /// # Errors
    ///
    /// See [`PriorityError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn set_maintenance(&self, node: NodeId, in_maintenance: bool) -> Result<(), PriorityError> {
        self.change_priority(node, PriorityChange::Maintenance(in_maintenance)).await
    }

    async fn change_priority(&self, node: NodeId, change: PriorityChange) -> Result<(), PriorityError> {
        let timeout = PriorityError::Unknown("the request timed out".into());
        self.call(|reply| Request::ChangePriority { node, change, reply }, PriorityError::Stopped, timeout)
            .await
    }

    /// Reads the current members from ZooKeeper. If that fails, returns those of the [view](Self::view).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn members(&self) -> Vec<Member> {
        let current = self.call(|reply| Request::Members { reply }, (), ()).await;
        current.unwrap_or_else(|()| self.view().borrow().members.clone())
    }

    /// Enables the features of a new release by raising the cluster's [level](proto::level). Rejected while any member runs an
    /// older release.
    ///
    /// Nodes of an older release that have left within the last day also count, because they may return. `without` names those to
    /// ignore. Repeating the request is safe.
    ///
    /// # Errors
    ///
    /// See [`UpgradeError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn finish_upgrade(&self, without: Vec<NodeId>) -> Result<UpgradeFinished, UpgradeError> {
        let timeout = UpgradeError::Unknown("the request timed out".into());
        self.call(|reply| Request::FinishUpgrade { without, reply }, UpgradeError::Stopped, timeout).await
    }

    /// Accepts the loss of data after a [`Rollback`](crate::Rollback). The nodes then resume automatically, once all earlier
    /// attempts have terminated. Changes nothing if no rollback is pending, and repeating the request is safe.
    ///
    /// # Errors
    ///
    /// See [`VerifyError`]. The acceptance may still have been committed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn accept_rollback(&self, request: AcceptRollback) -> Result<RollbackAccepted, VerifyError> {
        let timeout = coord::WriteError::Unknown.into();
        self.call(|reply| Request::AcceptRollback { request, reply }, VerifyError::Disconnected, timeout)
            .await
    }

    /// Removes a node that has left the cluster from the list of known nodes. If the request is repeated, it fails but
    /// does no harm.
    ///
    /// # Errors
    ///
    /// See [`RemoveNodeError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), RemoveNodeError> {
        let timeout = RemoveNodeError::Unknown("the request timed out".into());
        self.call(|reply| Request::RemoveNode { node, reply }, RemoveNodeError::Stopped, timeout).await
    }

    /// Requests that members, candidates and priorities are read again soon. The new state appears in the
    /// [view](Self::view).
    pub fn refresh(&self) {
        // If the queue is full, a refresh follows from the requests in it, or the driver has stopped reading.
        let _ = self.requests.try_send(Request::Refresh);
    }

    /// Sends a request and waits for its result. Fails with `stopped` if the driver has exited, or with `timeout`.
    async fn call<T, E>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Request,
        stopped: E,
        timeout: E,
    ) -> Result<T, E> {
        let exchange = async {
            let (reply, response) = oneshot::channel();
            self.requests.send(request(reply)).await.ok()?;
            response.await.ok()
        };
        tokio::time::timeout(self.request_timeout, exchange).await.map_err(|_| timeout)?.ok_or(stopped)?
    }

    fn update_reported(&self, change: impl FnOnce(&mut ReportedState)) {
        self.reported.send_if_modified(|reported| {
            let before = reported.clone();
            change(reported);
            *reported != before
        });
    }
}
