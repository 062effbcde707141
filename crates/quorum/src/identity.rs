//! The identity that a node stores durably across restarts: its cluster, and the memberships that may have left ephemeral znodes
//! behind.

use std::fmt::Debug;
use std::fs;
use std::io;
use std::path::PathBuf;

use coord::SessionId;
use election::MemberUuid;
use proto::ClusterId;
use serde::{Deserialize, Serialize};

/// The membership state that a node retains across restarts, so that it rejoins the same cluster and removes the znodes that its
/// previous incarnation left behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// ID of the node's cluster. The node never joins any other.
    pub cluster: ClusterId,
    /// ZooKeeper session of the latest membership.
    pub session: SessionId,
    /// Random ID of the latest membership, which is part of the names of its znodes.
    pub member_uuid: MemberUuid,
    /// Earlier memberships whose znodes may still exist, oldest first.
    #[serde(default)]
    pub earlier: Vec<MembershipId>,
}

/// Identifies the znodes that an earlier membership of this node created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipId {
    /// Session that created the znodes.
    pub session: SessionId,
    /// Random ID in the names of the znodes.
    pub member_uuid: MemberUuid,
}

/// Upper bound on the number of stored earlier memberships. The sessions and znodes of older ones have long since expired.
const EARLIER_MAX: usize = 16;

impl Identity {
    /// Returns all memberships whose znodes may still exist, oldest first.
    pub(crate) fn memberships(&self) -> Vec<MembershipId> {
        let newest = MembershipId { session: self.session, member_uuid: self.member_uuid };
        self.earlier.iter().copied().chain([newest]).collect()
    }

    /// Creates the identity to store when the membership `id` begins. `before` lists the earlier memberships whose znodes may
    /// still exist.
    pub(crate) fn beginning(cluster: ClusterId, id: MembershipId, mut before: Vec<MembershipId>) -> Self {
        before.retain(|other| *other != id);
        let surplus = before.len().saturating_sub(EARLIER_MAX);
        before.drain(..surplus);
        Self { cluster, session: id.session, member_uuid: id.member_uuid, earlier: before }
    }
}

/// Storage for a node's identity. The methods may block on disk I/O, so they are called on a separate thread.
pub trait IdentityStore: Debug + Send + Sync {
    /// Loads the identity. Returns `None` if none was ever stored.
    ///
    /// # Errors
    ///
    /// Fails if the identity cannot be read. A damaged one is an error, never `None`.
    fn load(&self) -> io::Result<Option<Identity>>;

    /// Replaces the stored identity. The new one is durable when this returns.
    ///
    /// # Errors
    ///
    /// Fails if the identity could not be made durable.
    fn store(&self, identity: &Identity) -> io::Result<()>;
}

/// Removes the memberships from a copied identity, so that the node does not delete the znodes of its original.
///
/// # Errors
///
/// Fails if the identity cannot be read or written.
pub fn disown_memberships(store: &impl IdentityStore) -> io::Result<()> {
    let none = MembershipId { session: SessionId(0), member_uuid: MemberUuid(0) };
    store.load()?.map_or(Ok(()), |copied| store.store(&Identity::beginning(copied.cluster, none, Vec::new())))
}

/// Stores the identity in a JSON file, which it replaces atomically.
#[derive(Clone, Debug)]
pub struct FileIdentity(PathBuf);

impl FileIdentity {
    /// Creates a store that uses the file at `path`. Its directory must exist.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    fn with_path(&self, error: io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.0.display()))
    }
}

impl IdentityStore for FileIdentity {
    fn load(&self) -> io::Result<Option<Identity>> {
        match fs::read(&self.0) {
            Ok(data) => serde_json::from_slice(&data)
                .map(Some)
                .map_err(|error| self.with_path(io::Error::new(io::ErrorKind::InvalidData, error))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.with_path(error)),
        }
    }

    fn store(&self, identity: &Identity) -> io::Result<()> {
        let new = self.0.with_extension("new");
        let write = || atomic_file::replace_with_spare(&self.0, &new, &serde_json::to_vec(identity)?);
        write().map_err(|error| self.with_path(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_it_and_damage_is_no_absence() {
        let dir = tempfile::tempdir().unwrap();
        let store = FileIdentity::new(dir.path().join("identity.json"));
        assert_eq!(store.load().unwrap(), None);
        let id = |n: i64| MembershipId { session: SessionId(n), member_uuid: MemberUuid(n as u128) };
        let first = Identity::beginning(ClusterId::from_u128(1), id(1), vec![]);
        store.store(&first).unwrap();
        let second = Identity::beginning(first.cluster, id(2), first.memberships());
        store.store(&second).unwrap();
        let loaded = store.load().unwrap().unwrap();
        assert_eq!((loaded.memberships(), &loaded), (vec![id(1), id(2)], &second));
        fs::write(dir.path().join("identity.json"), b"{\"cluster\":").unwrap();
        assert!(store.load().is_err());
    }

    #[test]
    fn earlier_lives_are_bounded() {
        let id = |n: i64| MembershipId { session: SessionId(n), member_uuid: MemberUuid(n as u128) };
        let mut identity = Identity::beginning(ClusterId::from_u128(1), id(0), vec![]);
        for n in 1..100 {
            identity = Identity::beginning(identity.cluster, id(n), identity.memberships());
        }
        assert_eq!(identity.earlier.len(), EARLIER_MAX);
        assert_eq!(identity.earlier.last(), Some(&id(98)));
    }
}
