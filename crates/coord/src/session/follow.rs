//! Followers: streams of a node's states. Each uses one-shot watches, re-armed after every event, and calls `sync` and reads
//! again after every reconnect.
//!
//! A watch event only signals that something changed. A follower reports what it reads afterward, so changes that come faster
//! than the reads are reported as one.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use clock::Backoff;
use failpoints::Bug;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::{Semaphore, watch};
use zookeeper_client as zk;

use super::link::{backoff, connected};
use super::{CallError, CallFailure, Ended, Link, LinkState, Node, Stat};

/// The number of reads that a [`FollowerGroup`] has in progress. A server responds in order, so it also bounds the number of reads
/// that delay the session's next lease probe.
const GROUP_READS_MAX: usize = 8;

/// Creates followers for a set of znodes that grows with the cluster. They take turns to read, and share one `sync` per connection.
#[derive(Debug)]
pub struct FollowerGroup {
    link: Link,
    shared: Arc<GroupState>,
}

#[derive(Debug)]
struct GroupState {
    reads: Semaphore,
    /// The number of the latest connection on which a follower has called `sync`, or 0. Connections are numbered from 1.
    synced: AtomicU64,
}

impl FollowerGroup {
    /// Creates an empty group on the session of `link`.
    pub fn new(link: &Link) -> Self {
        let shared = GroupState { reads: Semaphore::new(GROUP_READS_MAX), synced: AtomicU64::new(0) };
        Self { link: link.clone(), shared: Arc::new(shared) }
    }

    /// Like [`Link::follow_node`], except that the first state is only as recent as the session's earlier reads.
    pub fn follow_node(&self, path: String) -> NodeFollower {
        let mut follower = NodeFollower::new(&self.link, path);
        follower.core.group = Some(Arc::clone(&self.shared));
        follower
    }
}

/// Reports the current state of one znode, and each later change.
#[derive(Debug)]
pub struct NodeFollower {
    core: Core,
    seen: Option<Option<Node>>,
}

impl NodeFollower {
    pub(super) fn new(link: &Link, path: String) -> Self {
        Self { core: Core::new(link, path), seen: None }
    }

    /// Path of the followed node.
    pub fn path(&self) -> &str {
        &self.core.path
    }

    /// Returns the current state of the node at the first call. Later calls wait until the state differs from the one returned
    /// before. `None` if the node does not exist.
    ///
    /// # Errors
    /// Fails once the session has terminated.
    ///
    /// # Cancel safety
    /// Safe: the next call reports the changes that this one has missed.
    pub async fn next(&mut self) -> Result<Option<Node>, Ended> {
        loop {
            self.core.due().await?;
            let Some(node) = self.core.read().await? else { continue };
            // The transaction IDs also reveal a node that was deleted and recreated with the same content.
            let mark = |node: &Option<Node>| node.as_ref().map(|node| (node.stat.czxid, node.stat.mzxid));
            if self.seen.as_ref().map(mark) != Some(mark(&node)) {
                self.seen = Some(node.clone());
                return Ok(node);
            }
        }
    }
}

/// Reports the names of a ZooKeeper node's children, and each later change of this list.
#[derive(Debug)]
pub struct ChildrenFollower {
    core: Core,
    /// The parent's `pzxid` and number of children. After 2³¹ creations, only deletions update `pzxid`.
    seen: Option<(i64, usize)>,
}

impl ChildrenFollower {
    pub(super) fn new(link: &Link, path: String) -> Self {
        Self { core: Core::new(link, path), seen: None }
    }

    /// Returns the sorted names of the current children at the first call. Later calls wait until the children have changed.
    /// Empty if the parent does not exist. A child that was deleted and created again counts as a change.
    ///
    /// # Errors
    /// Fails once the session has terminated.
    ///
    /// # Cancel safety
    /// Safe: the next call reports the changes that this one has missed.
    pub async fn next(&mut self) -> Result<Vec<String>, Ended> {
        loop {
            self.core.due().await?;
            let Some((names, changed_by)) = self.core.list().await? else { continue };
            if self.seen != Some((changed_by, names.len())) {
                self.seen = Some((changed_by, names.len()));
                return Ok(names);
            }
        }
    }
}

struct Core {
    link: Link,
    path: String,
    state: watch::Receiver<LinkState>,
    /// Number of the connection on which `sync` was called. After a reconnect, it has to be called again before the
    /// next read.
    synced: Option<u64>,
    armed: Option<BoxFuture<'static, ()>>,
    /// True if changes are no longer noticed, because the failpoint [`Bug::WatchNotRearmed`] simulates this fault.
    ignores_events: bool,
    backoff: Backoff,
    group: Option<Arc<GroupState>>,
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("path", &self.path)
            .field("armed", &self.armed.is_some())
            .finish_non_exhaustive()
    }
}

impl Core {
    fn new(link: &Link, path: String) -> Self {
        let state = link.state();
        let backoff = backoff(link.session_id());
        let link = link.accepting_late_responses();
        Self { link, path, state, synced: None, armed: None, ignores_events: false, backoff, group: None }
    }

    /// Waits until the node has to be read: at the start, after ZooKeeper has reported a change, and after a reconnect.
    async fn due(&mut self) -> Result<(), Ended> {
        loop {
            let connection = connected(&mut self.state).await?;
            // With the failpoint active, a watch that was lost with its connection goes unnoticed.
            let ignores_reconnect =
                self.link.failpoints().injects(Bug::WatchNotRearmed) && self.synced.is_some();
            if self.synced != Some(connection) && !ignores_reconnect {
                self.armed = None;
                return Ok(());
            }
            let Some(armed) = &mut self.armed else { return Ok(()) };
            tokio::select! {
                () = armed => {
                    self.armed = None;
                    self.ignores_events = self.link.failpoints().injects(Bug::WatchNotRearmed);
                    return Ok(());
                }
                // An error means that the session has terminated, which the next iteration reports.
                _ = self.state.changed() => {}
            }
        }
    }

    /// Calls `sync` if the connection is new, so that reads do not return old data. Returns `false` if that failed and
    /// has to be repeated.
    async fn synced(&mut self) -> Result<bool, Ended> {
        let connection = connected(&mut self.state).await?;
        if self.group.as_ref().is_some_and(|group| group.synced.load(Ordering::Relaxed) == connection) {
            self.synced = Some(connection);
        }
        if self.synced == Some(connection) {
            return Ok(true);
        }
        let synced = self.link.sync(&self.path).await;
        let done = self.settle(synced).await?.is_some();
        if done {
            self.synced = Some(connection);
            if let Some(group) = &self.group {
                group.synced.fetch_max(connection, Ordering::Relaxed);
            }
        }
        Ok(done)
    }

    /// Returns the value of a successful call; `None` if the call failed and has to be repeated.
    async fn settle<T>(&mut self, result: Result<T, CallError>) -> Result<Option<T>, Ended> {
        match result {
            Ok(value) => {
                self.backoff.reset();
                Ok(Some(value))
            }
            Err(CallError { failure: CallFailure::Ended(ended), .. }) => Err(ended),
            Err(error @ CallError { failure: CallFailure::Deadline(_), .. }) => {
                tracing::debug!(%error, "watch failed; retrying");
                Ok(None)
            }
            Err(error) => {
                tracing::warn!(%error, "watch failed; retrying");
                tokio::time::sleep(self.backoff.next_delay()).await;
                Ok(None)
            }
        }
    }

    async fn read(&mut self) -> Result<Option<Option<Node>>, Ended> {
        let group = self.group.clone();
        let _turn = OptionFuture::from(group.as_ref().map(|group| group.reads.acquire())).await;
        if !self.synced().await? {
            return Ok(None);
        }
        let result = self.link.call("watch", &self.path, |client, path| async move {
            loop {
                match client.get_and_watch_data(&path).await {
                    Ok((data, stat, watcher)) => {
                        return Ok((Some(Node { data, stat: stat.into() }), watcher));
                    }
                    Err(zk::Error::NoNode) => {}
                    Err(error) => return Err(error),
                }
                if let (None, watcher) = client.check_and_watch_stat(&path).await? {
                    return Ok((None, watcher));
                }
            }
        });
        let result = result.await;
        Ok(self.settle(result).await?.map(|(node, watcher)| {
            self.arm(watcher);
            node
        }))
    }

    async fn list(&mut self) -> Result<Option<(Vec<String>, i64)>, Ended> {
        if !self.synced().await? {
            return Ok(None);
        }
        let result = self.link.call("watch the children of", &self.path, |client, path| async move {
            loop {
                match client.get_and_watch_children(&path).await {
                    Ok((mut names, stat, watcher)) => {
                        names.sort_unstable();
                        return Ok((names, Stat::from(stat).pzxid, watcher));
                    }
                    Err(zk::Error::NoNode) => {}
                    Err(error) => return Err(error),
                }
                if let (None, watcher) = client.check_and_watch_stat(&path).await? {
                    return Ok((Vec::new(), 0, watcher));
                }
            }
        });
        let result = result.await;
        Ok(self.settle(result).await?.map(|(names, changed_by, watcher)| {
            self.arm(watcher);
            (names, changed_by)
        }))
    }

    fn arm(&mut self, watcher: zk::OneshotWatcher) {
        if self.ignores_events {
            self.armed = Some(Box::pin(std::future::pending()));
            return;
        }
        // The event's content is not needed, since a read follows. Dropping the future removes the watch.
        let (state, mut changed) = (self.link.state(), Box::pin(watcher.changed()));
        self.armed = Some(Box::pin(std::future::poll_fn(move |context| {
            // The watcher panics if the client's tasks were dropped before it received an event. That happens only after the
            // session's termination is published, which this borrow delays until the poll returns.
            let state = state.borrow();
            if state.ended().is_some() { Poll::Pending } else { changed.as_mut().poll(context).map(drop) }
        })));
    }
}
