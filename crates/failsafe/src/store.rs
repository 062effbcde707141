//! Reading and replacing the roster in ZooKeeper.

use std::collections::BTreeSet;

use coord::{CallError, Layout, Link, Mode, Node, Op, ReadBack, Rejection, Undo, Write, WriteError};
use promises::Roster;
use proto::NodeId;

/// The reason why the roster was not changed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another node has changed the roster at the same time.
    #[error("the roster was changed concurrently")]
    Contended,
    /// The roster or the list of members could not be read.
    #[error("cannot read the roster: {0}")]
    Read(#[from] CallError),
    /// The write failed, or its outcome is unknown.
    #[error("cannot update the roster: {0}")]
    Write(WriteError),
}

/// The roster as read from ZooKeeper, with the version of its znode.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) roster: Roster,
    /// Not set if the znode does not exist.
    pub(crate) version: Option<i32>,
}

impl Found {
    /// Decodes the znode. A corrupt roster counts as empty, so that the nodes register again.
    pub(crate) fn decode(node: Option<&Node>) -> Self {
        let roster = node.map_or_else(|| Ok(Roster::default()), |node| serde_json::from_slice(&node.data));
        let roster = roster.unwrap_or_else(|error| {
            tracing::error!(%error, "the roster contains invalid data; treating it as empty");
            Roster::default()
        });
        Self { roster, version: node.map(|node| node.stat.version) }
    }

    /// Reads the current version.
    pub(crate) async fn read(link: &Link, layout: &Layout) -> Result<Self, StoreError> {
        link.sync(&layout.roster()).await?;
        Ok(Self::decode(link.get(&layout.roster()).await?.as_ref()))
    }

    /// Replaces this version with `roster`, unless they are equal.
    pub(crate) async fn replace(
        &self,
        link: &Link,
        layout: &Layout,
        roster: &Roster,
    ) -> Result<(), StoreError> {
        if *roster == self.roster {
            return Ok(());
        }
        // Encoding cannot fail, because the roster has no maps.
        let (path, data) = (layout.roster(), serde_json::to_vec(roster).unwrap_or_default());
        let read_back = ReadBack::Data { path: path.clone(), data: data.clone() };
        let op = match self.version {
            None => Op::Create { path, data, mode: Mode::Persistent },
            version => Op::Set { path, data, version },
        };
        match link.write(Write { ops: vec![op], read_back, undo: Undo::Keep }, link.call_deadline()).await {
            Ok(_) => Ok(()),
            Err(WriteError::Rejected { reason: Rejection::BadVersion | Rejection::NodeExists, .. }) => {
                Err(StoreError::Contended)
            }
            Err(error) => Err(StoreError::Write(error)),
        }
    }

    /// Returns the nodes of this version whose membership has expired. Such a node changes the roster before it takes anything.
    pub(crate) async fn absent(&self, link: &Link, layout: &Layout) -> Result<BTreeSet<NodeId>, StoreError> {
        link.sync(&layout.members()).await?;
        let members: BTreeSet<String> = link.children(&layout.members()).await?.into_iter().collect();
        let is_present = |path: &str| path.rsplit('/').next().is_some_and(|name| members.contains(name));
        let absent = self.roster.nodes.iter().filter(|entry| !is_present(&entry.member));
        Ok(absent.map(|entry| entry.node.clone()).collect())
    }
}
