//! Compares a node's mark with ZooKeeper, records the start of terms, and stops the cluster after a rollback.

use std::time::Duration;

use coord::log::reading::{self, Written};
use coord::{CallError, Layout, Link, Mode, Op, ReadBack, Rejection, Undo, Write, WriteError};
use proto::{ClusterId, Epoch};
use tokio::time::sleep;

use super::history::{History, Incident, Point, Position, TermStart};
use super::marks::{Blockade, DISK_HANGS};
use crate::calls::{CONTENDED_MAX, Calls, epoch_of};
use crate::config::Options;
use crate::join::check_cluster;
use crate::record::{decode_or_default, encode};

/// Shortest interval between two updates of the mark while the task log grows. A rollback by less than this may go undetected.
const FOLLOW_PAUSE: Duration = Duration::from_secs(1);

/// Delay before a new leader retries recording its term.
const OPEN_PAUSE: Duration = Duration::from_millis(100);

/// Content of the persistent `leader` znode, for operators who inspect it.
const PLACEHOLDER: &[u8] =
    b"The cluster's state was rolled back. Do not delete this node; see: taskd cluster status";

/// Error from a comparison of the node's mark with ZooKeeper, or from a step of the recovery. A retry is always safe.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A read failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A write failed, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The node has no connection to ZooKeeper, or lost it meanwhile.
    #[error("this node is not connected to ZooKeeper")]
    Disconnected,
    /// ZooKeeper does not contain this node's cluster, or contains it in a form that this release cannot use.
    #[error("ZooKeeper does not contain this node's cluster")]
    Foreign,
    /// The node's mark was not read in time.
    #[error("this node cannot read its rollback detection state: {DISK_HANGS}")]
    Disk,
    /// Other nodes repeatedly modified the same records concurrently.
    #[error("the cluster's state was modified concurrently by other nodes")]
    Contended,
}

/// The cluster's state as read from ZooKeeper, with the versions that a write based on it has to check.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) now: Point,
    pub(super) history: History,
    /// `None` if the history does not exist yet.
    history_version: Option<i32>,
    epoch_version: i32,
    cluster_version: i32,
    connection: u64,
}

/// Makes the ZooKeeper calls that concern rollbacks, on one session.
#[derive(Debug)]
pub(crate) struct Verifier<'a> {
    pub(crate) options: &'a Options,
    pub(crate) layout: &'a Layout,
    pub(crate) link: &'a Link,
    pub(crate) cluster: ClusterId,
}

impl Calls {
    pub(crate) fn verifier(&self) -> Verifier<'_> {
        let Self { options, layout, link, member, .. } = self;
        Verifier { options, layout, link, cluster: member.cluster.uuid }
    }
}

impl Verifier<'_> {
    /// Compares the mark with ZooKeeper. Advances it if the stored history contains it, and otherwise stops the cluster. The result
    /// appears in the [status](super::Marks::status). Does not wait for the disk.
    pub(crate) async fn verify(&self) -> Result<(), VerifyError> {
        self.compare().await.map(drop)
    }

    /// Verifies the mark and writes it to disk, before a session is used and before it is closed.
    pub(crate) async fn checkpoint(&self) -> Result<(), VerifyError> {
        let marks = &self.options.marks;
        marks.load(self.cluster, self.options.clock.now()).await.map_err(|_| VerifyError::Disk)?;
        let verified = self.verify().await;
        marks.flush().await;
        verified
    }

    /// Keeps the mark up to date, and completes the recovery from an accepted rollback. Returns when the session has ended.
    pub(crate) async fn follow(&self) {
        let (link, layout, marks) = (self.link, self.layout, &self.options.marks);
        let (mut history, mut config) =
            (link.follow_node(layout.history()), link.follow_node(layout.config()));
        let mut status = marks.status();
        let mut settled = true;
        while link.state().borrow().ended().is_none() {
            if settled {
                tokio::select! {
                    () = self.log_changed() => {}
                    _ = history.next() => {}
                    _ = config.next() => {}
                    _ = status.changed() => {}
                }
            }
            let done = async { self.resume_if_due(self.compare().await?).await }.await;
            if let Err(error) = &done {
                tracing::debug!(%error, "cannot verify the cluster's history");
            }
            settled = marks.flush().await && done.is_ok() && marks.rollback().is_none();
            sleep(FOLLOW_PAUSE).await;
        }
    }

    /// Waits until the task log differs from the mark. Polls, because a watch on the segments would have to list them all.
    async fn log_changed(&self) {
        while self.written().await.is_ok_and(|written| written == self.seen_written()) {
            sleep(FOLLOW_PAUSE).await;
        }
    }

    async fn written(&self) -> Result<Written, CallError> {
        reading::written(self.link, self.layout, self.seen_written().tail).await
    }

    /// Returns the progress of the task log according to the mark.
    fn seen_written(&self) -> Written {
        let Position { log, tail, .. } = self.options.marks.mark(self.cluster).seen.position;
        Written { created: log, tail }
    }

    /// Records the start of this node's term in ZooKeeper and on disk, and then permits the node to act. Retries until it is
    /// cancelled with the term.
    pub(crate) async fn open_term(&self, epoch: Epoch) {
        let marks = &self.options.marks;
        loop {
            match self.record_term(epoch).await {
                Ok(()) if marks.persist(epoch).await.is_ok() => return marks.opened(epoch),
                Ok(()) => {}
                Err(error) => tracing::debug!(%error, "cannot record the start of the term"),
            }
            sleep(OPEN_PAUSE).await;
        }
    }

    async fn record_term(&self, epoch: Epoch) -> Result<(), VerifyError> {
        let stored = self.compare().await?;
        if stored.now.epoch != epoch || stored.history.rollback.is_some() {
            return Err(VerifyError::Contended);
        }
        let mut history = stored.history.clone();
        if !history.begin(TermStart { at: stored.now, by: self.options.incarnation }) {
            return Ok(());
        }
        match self.commit(&stored, &history, Vec::new()).await {
            Ok(()) => self.options.marks.advance(&history, stored.now),
            // A full quota must not prevent the election of a leader, which may be able to free space.
            Err(error @ VerifyError::Write(WriteError::Rejected { .. })) => {
                tracing::warn!(%error, "cannot record the term in the cluster's history");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Like [`verify`](Self::verify), but returns the stored state. If that has a rollback, no node can lead.
    pub(super) async fn compare(&self) -> Result<Stored, VerifyError> {
        let marks = &self.options.marks;
        let _comparing = marks.comparing.lock().await;
        for _ in 0..CONTENDED_MAX {
            // Taken before the `sync`, so that the state which is read cannot be older just because a server lags.
            let mark = marks.mark(self.cluster);
            let stored = self.read().await?;
            let known = stored.history.rollback.clone();
            let found = || {
                let evidence = stored.history.evidence(stored.now, &mark)?;
                Some(Incident::new(format!("{} {evidence}", self.options.node)))
            };
            let Some(mut incident) = known.clone().or_else(found) else {
                marks.advance(&stored.history, stored.now);
                marks.clear();
                return Ok(stored);
            };
            // A deposed leader may issue grants until its lease expires, which is within the session timeout.
            let [wait, ordinary_wait] = [marks.wait(), marks.ordinary_wait()]
                .map(|wait| wait.saturating_add(self.link.session_timeout()));
            incident.include(mark.epoch, wait, ordinary_wait);
            let leader = self.link.exists(&self.layout.leader()).await?;
            let placeholder = leader.filter(|stat| stat.ephemeral_owner.is_none() && known.is_some());
            // The placeholder was deleted, and an earlier release has led since. The next iteration evaluates only the mark.
            let is_stale = placeholder.is_none() && known.is_some() && stored.now.epoch > incident.blocked_in;
            let ops = if let Some(stat) = placeholder {
                let (session, connection) = (self.link.session_id(), stored.connection);
                let blockade = Blockade { session, connection, created: stat.czxid };
                marks.blocked(&incident, blockade, self.options.clock.now());
                if known.as_ref() == Some(&incident) {
                    return Ok(stored);
                }
                Vec::new()
            } else if is_stale {
                tracing::warn!(
                    evidence = incident.evidence,
                    "discarding a stale rollback report because the cluster has since made progress"
                );
                Vec::new()
            } else {
                // If another node has just completed the recovery, the commit fails and the next round clears this.
                marks.suspect(incident.evidence.clone());
                incident.include(stored.now.epoch, wait, ordinary_wait);
                incident.blocked_in = Epoch(stored.now.epoch.0.saturating_add(1));
                self.blockade(leader.is_some()).await?
            };
            let mut history = stored.history.clone();
            history.rollback = (!is_stale).then_some(incident);
            match self.commit(&stored, &history, ops).await {
                Ok(()) | Err(VerifyError::Contended) => {}
                Err(error) => return Err(error),
            }
        }
        Err(VerifyError::Contended)
    }

    async fn read(&self) -> Result<Stored, VerifyError> {
        let (link, layout) = (self.link, self.layout);
        let connected = || link.state().borrow().connection().ok_or(VerifyError::Disconnected);
        let connection = connected()?;
        let (config, cluster, history) = (layout.config(), layout.cluster(), layout.history());
        link.sync(layout.root()).await?;
        // The position is read before the epoch, so that it cannot belong to a later term.
        let (Written { created: log, tail }, config) =
            tokio::try_join!(self.written(), link.exists(&config))?;
        let epoch = layout.epoch();
        let (epoch, record, node) =
            tokio::try_join!(link.exists(&epoch), link.get(&cluster), link.get(&history))?;
        // After a reconnect, the results may come from before and after a restore.
        if connected()? != connection {
            return Err(VerifyError::Disconnected);
        }
        let (Ok(cluster), Some(epoch)) = (check_cluster(record.as_ref(), Some(self.cluster), cluster), epoch)
        else {
            self.options.marks.clear();
            return Err(VerifyError::Foreign);
        };
        // A manually deleted configuration is not a rollback, and gets a higher ID when it is recreated.
        let config =
            config.map_or(self.options.marks.mark(self.cluster).seen.position.config, |stat| stat.mzxid);
        Ok(Stored {
            now: Point { epoch: epoch_of(epoch.version), position: Position { log, tail, config } },
            history: node.as_ref().map(|node| decode_or_default(&history, &node.data)).unwrap_or_default(),
            history_version: node.map(|node| node.stat.version),
            epoch_version: epoch.version,
            cluster_version: cluster.version,
            connection,
        })
    }

    /// Returns the operations that depose the leader, make all claims fail, and invalidate the terms of the virtual IPs.
    async fn blockade(&self, has_leader: bool) -> Result<Vec<Op>, CallError> {
        let (layout, leader) = (self.layout, self.layout.leader());
        let set = |path, data: &[u8]| Op::Set { path, data: data.to_vec(), version: None };
        let mut ops = vec![set(layout.epoch(), b"")];
        ops.extend(has_leader.then(|| Op::Delete { path: leader.clone(), version: None }));
        ops.push(Op::Create { path: leader.clone(), data: Vec::new(), mode: Mode::Persistent });
        // Leaders delete only version 0, so a late release leaves the placeholder in place.
        ops.push(set(leader, PLACEHOLDER));
        for service in self.link.children(&layout.vips()).await? {
            let Ok(service) = service.parse() else { continue };
            // In every release, a term that cannot be decoded revokes the holder's lease and makes the next holder wait for the
            // longest grace period. A missing term has the same effect.
            let term = layout.vip_term(&service);
            ops.extend(self.link.exists(&term).await?.map(|_| set(term, b"")));
        }
        Ok(ops)
    }

    /// Stores `history` together with the operations `more`, unless the cluster, its epoch or its history have changed since `stored`
    /// was read.
    pub(super) async fn commit(
        &self,
        stored: &Stored,
        history: &History,
        more: Vec<Op>,
    ) -> Result<(), VerifyError> {
        let (path, data) = (self.layout.history(), encode(history));
        let read_back = ReadBack::Data { path: path.clone(), data: data.clone() };
        let mut ops = vec![
            Op::Check { path: self.layout.cluster(), version: stored.cluster_version },
            Op::Check { path: self.layout.epoch(), version: stored.epoch_version },
            match stored.history_version {
                None => Op::Create { path, data, mode: Mode::Persistent },
                version => Op::Set { path, data, version },
            },
        ];
        ops.extend(more);
        match self.link.write(Write { ops, read_back, undo: Undo::Keep }, self.link.call_deadline()).await {
            Ok(_) => Ok(()),
            Err(WriteError::Rejected {
                reason: Rejection::BadVersion | Rejection::NodeExists | Rejection::NoNode,
                ..
            }) => Err(VerifyError::Contended),
            Err(error) => Err(error.into()),
        }
    }
}
