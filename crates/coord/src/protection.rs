//! Access control for the cluster's nodes in ZooKeeper: either only clients with its credentials, or all clients.
//!
//! The ACL of `<root>/cluster` determines the access for the whole cluster. While that node is world-writable, sessions with
//! credentials also create open nodes, because other members may not have the credentials yet. Credentials can therefore be
//! rolled out to a running cluster one member at a time. [`change_access`] then updates the existing nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use zookeeper_client as zk;

use crate::{CallError, CallFailure, Layout, Link, Options};

/// Upper bound on walks through the tree in [`change_access`]. The second one usually finds nothing to change.
const WALKS_MAX: usize = 20;

/// Upper bound on concurrent calls in [`change_access`]. Lets ZooKeeper batch its disk writes, and leaves capacity for other
/// clients.
const CALLS_MAX: usize = 16;

/// Access to the nodes that a node's sessions create if they have credentials. Shared by all of them; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// True if the cluster's nodes were open to all clients when last checked.
    open: Arc<AtomicBool>,
    kept_open: bool,
}

impl Protection {
    /// Always creates open nodes, regardless of the cluster's access.
    pub fn kept_open() -> Self {
        Self { open: Arc::new(AtomicBool::new(true)), kept_open: true }
    }

    /// Returns whether nodes are created open because of [`kept_open`](Self::kept_open).
    pub fn is_kept_open(&self) -> bool {
        self.kept_open
    }

    /// Returns whether new nodes are open to all clients.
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
            Ok((acls, _)) if is_world_writable(&acls) => Ok(Self::Everybody),
            // A server that does not implement the call is treated as protected, as in releases that did not read the ACL.
            Ok(_) | Err(zk::Error::NoNode | zk::Error::NoAuth | zk::Error::Unimplemented) => {
                Ok(Self::Credentials)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the ACL that gives this access to a node with the ACL `now`. `None` if no change is needed.
    fn instead_of(self, now: &[zk::Acl]) -> Option<Vec<zk::Acl>> {
        match self {
            Self::Everybody => {
                let open = zk::Acls::anyone_all();
                (!now.iter().any(|acl| open.contains(acl))).then(|| open.to_vec())
            }
            Self::Credentials if now.iter().any(is_world_entry) => {
                let others = now.iter().filter(|acl| !is_world_entry(acl)).cloned();
                Some(others.chain(zk::Acls::creator_all().iter().cloned()).collect())
            }
            Self::Credentials => None,
        }
    }
}

fn is_world_entry(acl: &zk::Acl) -> bool {
    acl.scheme() == "world"
}

/// Returns whether `acls` permit every client to modify the node, its children or its ACL.
pub(crate) fn is_world_writable(acls: &[zk::Acl]) -> bool {
    const CHANGING: [zk::Permission; 4] =
        [zk::Permission::WRITE, zk::Permission::CREATE, zk::Permission::DELETE, zk::Permission::ADMIN];
    let changing = |acl: &zk::Acl| CHANGING.iter().any(|changing| acl.permission().has(*changing));
    acls.iter().any(|acl| is_world_entry(acl) && changing(acl))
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
        if self.are_protected() { zk::Acls::creator_all() } else { zk::Acls::anyone_all() }
    }

    pub(crate) fn are_protected(&self) -> bool {
        self.protection.as_ref().is_some_and(|protection| !protection.is_open())
    }
}

/// Progress of [`change_access`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Number of nodes that were checked. A node may count several times.
    pub seen: u64,
    /// Number of nodes whose ACL was changed.
    pub changed: u64,
}

/// Reason why the access to the cluster's nodes could not be changed everywhere. A repeated call resumes the change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// A call to ZooKeeper failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A node was created with credentials other than this session's.
    #[error(
        "{path} is protected with different credentials: use the coordination.auth_file that it was \
         created with"
    )]
    Foreign {
        /// Path of the node.
        path: String,
    },
    /// The cluster's access was concurrently changed to the opposite setting.
    #[error("the ACLs of the cluster's data were modified concurrently")]
    Overruled,
    /// Members are still creating nodes with the previous access.
    #[error("a member is still creating znodes with the previous ACL, such as {path}")]
    Endless {
        /// Path of such a node.
        path: String,
    },
}

/// Gives `access` to every node of the cluster, the root last: its ACL shows that the others are done. Repeats that until a walk
/// through the tree finds nothing to change, because members create nodes meanwhile. `<root>/cluster` must have the access
/// already, so that they create new ones with it.
///
/// Limits its concurrency, because the servers have other clients. Calls `on_progress` after each node.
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
    mut on_progress: impl FnMut(Changed) + Send,
) -> Result<Changed, AccessError> {
    let mut done = Changed::default();
    // Segment names are never reused, so each segment needs to be checked only once.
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
            on_progress(done);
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

/// Returns the path of a node of the cluster that is open to all clients; `None` if none was found. Checks the root, which is
/// protected last, the nodes that every cluster has, and the newest segment of the log.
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
                found => Ok(found?.0.iter().any(is_world_entry)),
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

/// Returns the paths of a node's children. Empty if the node does not exist.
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
