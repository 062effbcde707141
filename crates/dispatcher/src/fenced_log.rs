//! The production storage: the fenced log in ZooKeeper, over its own data session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clock::SharedClock;
use coord::log::{
    AppendError, BodyError, CommitError, LogFailure, LogFollower, LogHandle, LogOptions, Replayed, TaskLog,
};
use coord::{ClientRuntime, Layout, LeaseFlag, Link, LinkState, Session, Term};
use failpoints::Failpoints;
use futures::FutureExt;
use futures::future::BoxFuture;
use lifecycle::Progress;
use proto::status::LogStatus;
use task_store::Database;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::config::Options;
use crate::standby::{Standby, StandbyDatabase};
use crate::storage::{
    Authority, BodyFailure, BodyRef, Change, CloseError, Commit, Failure, Log, OpenError, Opened, Rejected,
    Storage,
};

/// Pause before the next attempt to connect to ZooKeeper.
const RECONNECT: Duration = Duration::from_millis(200);

impl Authority for LeaseFlag {
    fn holds(&self) -> bool {
        LeaseFlag::holds(self)
    }

    fn permits(&self, kind: &'static str) -> bool {
        LeaseFlag::permits(self, kind)
    }
}

/// Storage of one term of leadership in ZooKeeper. It is created closed, and opened when the term begins.
#[derive(Debug)]
pub(crate) struct FencedLog {
    coord: coord::Options,
    options: LogOptions,
    runtime: Arc<ClientRuntime>,
    clock: SharedClock,
    term: Term,
    session: Option<Session>,
    /// Copy of the log that this node has read while another node was leader. It is consumed when the log is opened.
    standby: Option<Standby>,
    log: Option<TaskLog>,
    /// Counts the segments that are read while the log is opened.
    progress: Progress,
    /// Background task that forwards a failure of the log while the log is open.
    relay: JoinSet<()>,
}

impl FencedLog {
    pub(crate) fn new(options: &Options, term: Term, standby: Option<Standby>, progress: Progress) -> Self {
        Self {
            coord: options.coord.clone(),
            options: options.log.clone(),
            runtime: Arc::clone(&options.runtime),
            clock: Arc::clone(&options.config.clock),
            term,
            session: None,
            standby,
            log: None,
            progress,
            relay: JoinSet::new(),
        }
    }

    /// Connects to ZooKeeper, or takes over the connection of the standby together with the data that it has read.
    ///
    /// The connection is stored in `self` immediately, so that `close` finds it even if the opening is cancelled.
    async fn connected(&mut self) -> (Link, Option<(LogFollower, Database)>) {
        if let Some(Standby { session, ahead, database }) = self.standby.take() {
            let link = session.link().clone();
            if matches!(*link.state().borrow(), LinkState::Connected { .. }) {
                self.session = session.take();
                return (link, Some((ahead, database)));
            }
            tracing::info!("standby lost its session; rereading the task log");
        }
        loop {
            match Session::connect(&self.coord, Arc::clone(&self.runtime), Arc::clone(&self.clock)).await {
                Ok(session) => {
                    let link = session.link();
                    self.session = Some(session);
                    return (link, None);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot open the data session; retrying");
                    tokio::time::sleep(RECONNECT).await;
                }
            }
        }
    }

    async fn opened(&mut self) -> Result<Opened, OpenError> {
        let (link, known) = self.connected().await;
        let (ahead, database) = known.unzip();
        let session_timeout = link.session_timeout().max(self.coord.session_timeout);
        let layout = Layout::of(&self.coord);
        let (options, progress) = (self.options.clone(), self.progress.clone());
        let opened = TaskLog::open_under(link, layout, &self.term, options, ahead, progress).await;
        let (log, replayed) = opened.map_err(OpenError::Log)?;
        let (live, standby) = match (replayed, database) {
            (Replayed::Whole(live), _) => (live, None),
            (Replayed::Since(since), Some(database)) => {
                (Vec::new(), Some(StandbyDatabase { database, since }))
            }
            (Replayed::Since(_), None) => return Err(OpenError::NoStandby),
        };
        let handle = log.handle();
        self.log = Some(log);
        let mut failures = handle.failure();
        let (sender, failure) = watch::channel(None);
        let relay = async move {
            if let Ok(failed) = failures.wait_for(Option::is_some).await
                && let Some(failed) = failed.clone()
            {
                sender.send_replace(Some(translate(failed)));
            }
            // The channel stays open until the last receiver is gone.
            sender.closed().await;
        };
        self.relay.spawn(self.coord.stalls.watch("the task log monitor", lifecycle::boxed(relay)));
        let log = Fenced::new(handle, failure, self.coord.failpoints.clone());
        Ok(Opened { log: Arc::new(log), live, standby, session_timeout })
    }
}

impl Storage for FencedLog {
    fn open(&mut self, cancel: CancellationToken) -> BoxFuture<'_, Result<Opened, OpenError>> {
        async move {
            tokio::select! {
                biased;
                () = cancel.cancelled() => Err(OpenError::Cancelled),
                opened = self.opened() => opened,
            }
        }
        .boxed()
    }

    fn close(mut self: Box<Self>, within: Duration) -> BoxFuture<'static, Result<(), CloseError>> {
        async move {
            let mut problems = Vec::new();
            self.relay.shutdown().await;
            let until = tokio::time::Instant::now() + within;
            if let Some(log) = self.log.take()
                && let Err(error) = log.stop(within / 2).await
            {
                problems.push(error.to_string());
            }
            let unused = self.standby.take().and_then(|standby| standby.session.take());
            tracing::debug!("task log closed");
            if let Some(session) = self.session.take().or(unused) {
                // The session owns no ephemeral node and no fence depends on it, so closing it is always safe.
                let left = until.saturating_duration_since(tokio::time::Instant::now());
                if let Err(error) = session.close(left).await {
                    problems.push(error.to_string());
                }
            }
            if problems.is_empty() { Ok(()) } else { Err(CloseError { problems }) }
        }
        .boxed()
    }
}

#[derive(Debug)]
pub(crate) struct Fenced {
    handle: LogHandle,
    failure: watch::Receiver<Option<Failure>>,
    failpoints: Failpoints,
    /// True once the failpoint `dispatcher.append` has been triggered.
    rejects_appends: AtomicBool,
}

impl Fenced {
    pub(crate) const fn new(
        handle: LogHandle,
        failure: watch::Receiver<Option<Failure>>,
        failpoints: Failpoints,
    ) -> Self {
        Self { handle, failure, failpoints, rejects_appends: AtomicBool::new(false) }
    }
}

impl Log for Fenced {
    fn append(&self, changes: Vec<Change>) -> Result<Commit, Rejected> {
        let is_held = self.failpoints.hold("dispatcher.append").now_or_never().is_none();
        if self.rejects_appends.fetch_or(is_held, Ordering::Relaxed) || is_held {
            return Err(Rejected::Busy);
        }
        let failpoints = self.failpoints.clone();
        let commit = self.handle.append(changes).map_err(|error| match error {
            // The dispatcher's changes are urgent, so `Full` does not occur.
            AppendError::Full { .. } | AppendError::QueueFull { .. } => Rejected::Busy,
            AppendError::TooLarge { .. } => Rejected::TooLarge,
            AppendError::Stopped => Rejected::Stopped,
        })?;
        Ok(async move {
            failpoints.hold("dispatcher.commit").await;
            commit.await.map_err(|error| match error {
                CommitError::Deposed => Failure::Deposed,
                error => Failure::Broken(error.to_string()),
            })
        }
        .boxed())
    }

    fn enable_compression(&self) {
        self.handle.enable_compression();
    }

    fn room(&self) -> u64 {
        self.handle.room()
    }

    fn reserve(&self) -> u64 {
        self.handle.stats().reserve_bytes
    }

    fn limiting_disk(&self) -> Option<coord::log::KeeperDisk> {
        self.handle.limiting_disk()
    }

    fn status(&self) -> LogStatus {
        self.handle.stats().into()
    }

    fn put_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>> {
        let handle = self.handle.clone();
        async move { handle.put_body(key, data).await.map_err(body_failure) }.boxed()
    }

    fn put_urgent_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>> {
        let handle = self.handle.clone();
        async move { handle.put_urgent_body(key, data).await.map_err(body_failure) }.boxed()
    }

    fn get_body(&self, body: BodyRef) -> BoxFuture<'static, Result<Bytes, BodyFailure>> {
        let handle = self.handle.clone();
        async move { handle.get_body(&body).await.map_err(body_failure) }.boxed()
    }

    fn delete_body(&self, body: BodyRef) -> BoxFuture<'static, Result<(), BodyFailure>> {
        let handle = self.handle.clone();
        async move { handle.delete_body(&body).await.map_err(body_failure) }.boxed()
    }

    fn collect_bodies(&self, referenced: Vec<BodyRef>) -> BoxFuture<'static, Result<usize, BodyFailure>> {
        let handle = self.handle.clone();
        async move { handle.collect_bodies(&referenced).await.map_err(body_failure) }.boxed()
    }

    fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.failure.clone()
    }
}

fn translate(failure: LogFailure) -> Failure {
    match failure {
        LogFailure::Deposed => Failure::Deposed,
        failure => Failure::Broken(failure.to_string()),
    }
}

fn body_failure(error: BodyError) -> BodyFailure {
    match error {
        BodyError::Full { .. } => BodyFailure::Full,
        BodyError::Missing(_) | BodyError::Corrupt(_) => BodyFailure::Missing,
        BodyError::Limit(limit) => BodyFailure::Rejected(limit.to_string()),
        error => BodyFailure::Broken(error.to_string()),
    }
}
