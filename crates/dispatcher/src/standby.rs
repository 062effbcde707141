//! Warm standby: the next leader reads the task log and builds the database while another node still leads.
//!
//! The copy is never trusted on its own. [`Dispatcher::recover`](crate::Dispatcher::recover) continues from it, and reads all
//! later changes that precede the new term's first segment. The result is the same as that of a full replay.
//!
//! # Handover
//!
//! 1. The leader requests that its successor read the log ahead (`LeaderRpc::prepare`), and continues to dispatch. The successor
//!    builds the database ([`Standby`]), and follows the log segment by segment.
//! 2. The leader's dispatcher stops. `leader` is then deleted, and the node that is named in `epoch` claims the leadership.
//! 3. The new term opens the log. If the last segment that was read is unchanged, only newer ones are read, and a segment of the
//!    new term is committed after all of them. Otherwise the whole log is read, as after a crash.
//! 4. The new leader handles the heartbeats that have waited for it. The runners receive their grants, and starts follow.
//!
//! **Invariant:** data that was read before the term, like data read in it, is trusted only once a segment of the new term
//! follows it.

use std::sync::Arc;
use std::time::Duration;

use coord::log::{Changed, LogFollower};
use coord::{Layout, Link, Session};
use task_store::{Database, Unreadable};

use crate::config::Options;

/// Copy of the task database on a node that is not the leader, kept up to date so that the node can take over quickly. It
/// includes the ZooKeeper session on which the log was read.
#[derive(Debug)]
pub struct Standby {
    pub(crate) session: Unfenced,
    pub(crate) ahead: LogFollower,
    pub(crate) database: Database,
}

/// A ZooKeeper session on which nothing depends, so that it may simply expire if it is not closed.
#[derive(Debug)]
pub(crate) struct Unfenced {
    session: Option<Session>,
    link: Link,
}

/// Reason why a node has no copy of the task database. If it becomes leader, it reads the whole log first.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// ZooKeeper could not be reached.
    #[error("no data session")]
    Session(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The log could not be read.
    #[error(transparent)]
    Log(#[from] coord::log::FollowError),
    /// The log holds a record that this release cannot read.
    #[error("cannot read the task log: {0}")]
    Unreadable(String),
}

/// Copy of the task database on a node that is not the leader, and the changes that have yet to be applied to it.
#[derive(Debug)]
pub struct StandbyDatabase {
    pub(crate) database: Database,
    pub(crate) since: Vec<Changed>,
}

impl Standby {
    /// Connects to ZooKeeper and reads the whole log.
    ///
    /// # Errors
    /// See [`StandbyError`]. The connection is closed again.
    ///
    /// # Cancel safety
    /// The future may be dropped. The ZooKeeper session then expires automatically.
    pub async fn read(options: &Options) -> Result<Self, StandbyError> {
        let connecting =
            Session::connect(&options.coord, Arc::clone(&options.runtime), Arc::clone(&options.config.clock));
        let session = connecting.await.map_err(|error| StandbyError::Session(Box::new(error)))?;
        let session = Unfenced::new(session);
        match Self::read_on(session.link(), &Layout::of(&options.coord)).await {
            Ok((ahead, database)) => Ok(Self { session, ahead, database }),
            Err(error) => {
                session.close(options.coord.call_deadline).await;
                Err(error)
            }
        }
    }

    async fn read_on(link: &Link, layout: &Layout) -> Result<(LogFollower, Database), StandbyError> {
        let (ahead, live) = LogFollower::read(link, layout).await?;
        // A replay of a million tasks would block a runtime thread.
        let replayed = lifecycle::spawn_blocking(move || Database::replay(live));
        let replayed = replayed.await.map_err(|error| StandbyError::Unreadable(error.to_string()))?;
        Ok((ahead, replayed.map_err(|error| StandbyError::Unreadable(error.to_string()))?))
    }

    /// Reads the changes that were appended to the log since the last call. Returns the number of segments that were read.
    ///
    /// # Errors
    /// See [`StandbyError`]. The copy can no longer be used.
    ///
    /// # Cancel safety
    /// The future may be dropped. Everything that was read is kept.
    pub async fn follow(&mut self) -> Result<usize, StandbyError> {
        let count = self.ahead.follow(self.session.link()).await?;
        self.database
            .apply(self.ahead.take_changed())
            .map_err(|error| StandbyError::Unreadable(error.to_string()))?;
        Ok(count)
    }

    /// Closes the ZooKeeper session of the copy.
    ///
    /// # Cancel safety
    /// The future may be dropped. The session then expires automatically.
    pub async fn close(self, within: Duration) {
        self.session.close(within).await;
    }
}

impl Unfenced {
    fn new(session: Session) -> Self {
        Self { link: session.link(), session: Some(session) }
    }

    pub(crate) const fn link(&self) -> &Link {
        &self.link
    }

    /// Transfers the session to the caller, which must close it.
    pub(crate) fn take(mut self) -> Option<Session> {
        self.session.take()
    }

    /// Closes the session. A failure is only logged, because the session expires automatically.
    async fn close(self, within: Duration) {
        if let Some(session) = self.take()
            && let Err(error) = session.close(within).await
        {
            tracing::debug!(%error, "cannot close the standby's data session; leaving it to expire");
        }
    }
}

impl Drop for Unfenced {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            session.abandon();
        }
    }
}

impl StandbyDatabase {
    /// Applies the changes that were read from the log, and returns the resulting database.
    ///
    /// # Errors
    /// A record cannot be read.
    pub(crate) fn finish(mut self) -> Result<Database, Unreadable> {
        self.database.apply(self.since)?;
        Ok(self.database)
    }
}
