//! Who may use the cluster's nodes in ZooKeeper: only clients with its credentials, or everybody.
//!
//! The ACL of `<root>/cluster` decides for the whole cluster. While everybody may change that node, sessions with
//! credentials create their nodes for everybody too, because other members may not have the credentials yet. Credentials
//! can therefore be given to the members of a living cluster one by one. [`change_access`] then changes what exists.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use zookeeper_client as zk;

use crate::{CallError, CallFailure, Layout, Link, Options};

/// Upper bound on walks through the tree in [`change_access`]. The second one usually finds nothing to change.
const WALKS_MAX: usize = 20;

/// Upper bound on calls at a time in [`change_access`]. ZooKeeper writes several changes to its disk at once, and has capacity left for
/// others.
const CALLS_MAX: usize = 16;

/// Access to the nodes that a node's sessions create if they have credentials. Shared by all of them; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// True if the cluster's nodes are open to everybody, as last seen.
    open: Arc<AtomicBool>,
    kept_open: bool,
}

impl Protection {
    /// Creates nodes for everybody, whatever the rest of the cluster does.
    pub fn kept_open() -> Self {
        Self { open: Arc::new(AtomicBool::new(true)), kept_open: true }
    }

    /// Returns whether nodes are created for everybody because of [`kept_open`](Self::kept_open).
    pub fn is_kept_open(&self) -> bool {
        self.kept_open
    }

    /// Returns whether nodes are created for everybody.
    pub fn is_open(&self) -> bool {
        self.kept_open || self.open.load(Ordering::Relaxed)
    }

    pub(crate) fn learn(&self, access: Access) {
        self.open.store(access == Access::Everybody, Ordering::Relaxed);
    }
}

/// The clients that may use a ZooKeeper node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Clients with the credentials of its creator.
    Credentials,
    /// Every client of the ensemble.
    Everybody,
}

impl Access {
    /// Returns the access of the cluster whose record has the ACL `found`. A record that does not exist yet, or that this
    /// session may not read, counts as protected.
    pub(crate) fn of_cluster(found: Result<(Vec<zk::Acl>, zk::Stat), zk::Error>) -> Result<Self, zk::Error> {
        match found {
            Ok((acls, _)) if everybody_may_change(&acls) => Ok(Self::Everybody),
            // Servers that cannot tell are used as those were by releases that did not ask.
            Ok(_) | Err(zk::Error::NoNode | zk::Error::NoAuth | zk::Error::Unimplemented) => {
                Ok(Self::Credentials)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the ACL that gives this access to a node with the ACL `now`. `None` if it has it already.
    fn instead_of(self, now: &[zk::Acl]) -> Option<Vec<zk::Acl>> {
        match self {
            Self::Everybody => {
                let open = zk::Acls::anyone_all();
                (!now.iter().any(|acl| open.contains(acl))).then(|| open.to_vec())
            }
            Self::Credentials if now.iter().any(is_for_everybody) => {
                let others = now.iter().filter(|acl| !is_for_everybody(acl)).cloned();
                Some(others.chain(zk::Acls::creator_all().iter().cloned()).collect())
            }
            Self::Credentials => None,
        }
    }
}

fn is_for_everybody(acl: &zk::Acl) -> bool {
    acl.scheme() == "world"
}

/// Returns whether every client may change a node with the ACL `acls`, or what is below it, or who may.
pub(crate) fn everybody_may_change(acls: &[zk::Acl]) -> bool {
    const CHANGING: [zk::Permission; 4] =
        [zk::Permission::WRITE, zk::Permission::CREATE, zk::Permission::DELETE, zk::Permission::ADMIN];
    let changing = |acl: &zk::Acl| CHANGING.iter().any(|changing| acl.permission().has(*changing));
    acls.iter().any(|acl| is_for_everybody(acl) && changing(acl))
}

/// The ACL that a session gives to the nodes that it creates now.
#[derive(Clone, Debug)]
pub(crate) struct NewNodes {
    /// `None` for a session without credentials.
    protection: Option<Protection>,
}

impl NewNodes {
    pub(crate) fn of(options: &Options) -> Self {
        Self { protection: options.auth.is_some().then(|| options.protection.clone()) }
    }

    pub(crate) fn acls(&self) -> zk::Acls<'static> {
        match &self.protection {
            Some(protection) if !protection.is_open() => zk::Acls::creator_all(),
            Some(_) | None => zk::Acls::anyone_all(),
        }
    }
}

/// Progress of [`change_access`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Number of nodes that were looked at. A node may count several times.
    pub seen: u64,
    /// Number of nodes whose ACL was changed.
    pub changed: u64,
}

/// Reason why the access to the cluster's nodes could not be changed everywhere. A repeated call goes on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// A call to ZooKeeper failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A node was created with other credentials than this session's.
    #[error(
        "{path} is protected with different credentials: use the coordination.auth_file that it was \
         created with"
    )]
    Foreign {
        /// Path of the node.
        path: String,
    },
    /// The access of the whole cluster was changed the other way meanwhile.
    #[error("the ACLs of the cluster's data were modified concurrently")]
    Overruled,
    /// Members go on creating nodes with the former access.
    #[error("a member is still creating znodes with the previous ACL, such as {path}")]
    Endless {
        /// Path of such a node.
        path: String,
    },
}

/// Gives `access` to every node of the cluster, the root last: its ACL shows that the others are done. Repeats that until
/// a walk through the tree finds nothing to change, because members create nodes meanwhile. `<root>/cluster` must have the
/// access already, so that they create new ones with it.
///
/// Makes few calls at a time, because the servers serve others too. Calls `told` after each node.
///
/// # Errors
/// See [`AccessError`].
///
/// # Cancel safety
/// Safe: changed nodes stay changed, and the next call does the rest.
pub async fn change_access(
    link: &Link,
    layout: &Layout,
    access: Access,
    mut told: impl FnMut(Changed) + Send,
) -> Result<Changed, AccessError> {
    let mut done = Changed::default();
    // Names of the log's segments are never used again, so each needs to be looked at only once.
    let mut settled = HashSet::new();
    let segments = format!("{}/", layout.log_dir());
    let mut last = String::new();
    for _ in 0..WALKS_MAX {
        let before = done.changed;
        let mut paths = children(link, layout.root()).await?;
        let mut calls = FuturesUnordered::new();
        loop {
            while calls.len() < CALLS_MAX
                && let Some(path) = paths.pop()
            {
                if !settled.contains(&path) {
                    calls.push(async { (change(link, &path, access).await, path) });
                }
            }
            let Some((result, path)) = calls.next().await else { break };
            if link.protection().is_open() != (access == Access::Everybody) {
                return Err(AccessError::Overruled);
            }
            let Some((changed, parent)) = result? else { continue };
            done.seen += 1;
            done.changed += u64::from(changed);
            told(done);
            if parent {
                paths.extend(children(link, &path).await?);
            } else if path.starts_with(&segments) && path != layout.bodies_dir() {
                settled.insert(path.clone());
            }
            if changed {
                last = path;
            }
        }
        if done.changed == before {
            let root = change(link, layout.root(), access).await?;
            done.changed += u64::from(root.is_some_and(|(changed, _)| changed));
            return Ok(done);
        }
    }
    Err(AccessError::Endless { path: last })
}

/// Returns the path of a node of the cluster that everybody may use; `None` if none was found. Looks at the root, which is
/// protected last, at the nodes that every cluster has, and at the newest segment of the log.
///
/// # Errors
/// See [`AccessError`].
///
/// # Cancel safety
/// Safe.
pub async fn open_node(link: &Link, layout: &Layout) -> Result<Option<String>, AccessError> {
    let mut paths = vec![layout.root().to_owned()];
    paths.extend(children(link, layout.root()).await?);
    paths.extend(children(link, &layout.log_dir()).await?.pop());
    for path in paths {
        let read = |client: zk::Client, path: String| async move {
            match client.get_acl(&path).await {
                Err(zk::Error::NoNode) => Ok(false),
                found => Ok(found?.0.iter().any(is_for_everybody)),
            }
        };
        match link.call("read the ACL of", &path, read).await {
            Ok(true) => return Ok(Some(path)),
            Ok(false) => {}
            Err(CallError { failure: CallFailure::NoAuth, path, .. }) => {
                return Err(AccessError::Foreign { path });
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

impl Link {
    /// Gives `access` to the node at `path`, if it exists.
    ///
    /// # Errors
    /// See [`AccessError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn set_access(&self, path: &str, access: Access) -> Result<(), AccessError> {
        change(self, path, access).await.map(drop)
    }
}

/// Gives `access` to one node. Returns whether that changed anything, and whether the node has children. `None` if the node
/// does not exist.
async fn change(link: &Link, path: &str, access: Access) -> Result<Option<(bool, bool)>, AccessError> {
    let changed = link.call("change the ACL of", path, move |client, path| async move {
        let (now, stat) = match client.get_acl(&path).await {
            Err(zk::Error::NoNode) => return Ok(None),
            found => found?,
        };
        let parent = stat.num_children > 0;
        let Some(acls) = access.instead_of(&now) else { return Ok(Some((false, parent))) };
        match client.set_acl(&path, &acls, None).await {
            Err(zk::Error::NoNode) => Ok(None),
            set => set.map(|_| Some((true, parent))),
        }
    });
    match changed.await {
        Err(CallError { failure: CallFailure::NoAuth, path, .. }) => Err(AccessError::Foreign { path }),
        changed => Ok(changed?),
    }
}

/// Returns the paths of a node's children. None if the node does not exist.
async fn children(link: &Link, path: &str) -> Result<Vec<String>, AccessError> {
    match link.children(path).await {
        Ok(names) => Ok(names.into_iter().map(|name| format!("{path}/{name}")).collect()),
        Err(CallError { failure: CallFailure::NoNode, .. }) => Ok(Vec::new()),
        Err(CallError { failure: CallFailure::NoAuth, path, .. }) => Err(AccessError::Foreign { path }),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entry_for_everybody_is_replaced() {
        let backup = zk::Acl::new(zk::Permission::READ, zk::AuthId::new("digest", "backup:x"));
        let (open, ours) = (zk::Acls::anyone_all().to_vec(), zk::Acls::creator_all().to_vec());
        let read = zk::Acls::anyone_read().to_vec();
        let with_backup = |acls: &[zk::Acl]| [std::slice::from_ref(&backup), acls].concat();
        let rows = [
            (Access::Credentials, open.clone(), Some(ours.clone())),
            (Access::Credentials, read.clone(), Some(ours.clone())),
            (Access::Credentials, with_backup(&open), Some(with_backup(&ours))),
            (Access::Credentials, vec![backup.clone()], None),
            (Access::Everybody, vec![backup.clone()], Some(open.clone())),
            (Access::Everybody, read, Some(open.clone())),
            (Access::Everybody, with_backup(&open), None),
        ];
        for (access, now, expected) in rows {
            assert_eq!(access.instead_of(&now), expected, "{access:?} instead of {now:?}");
        }
    }
}
