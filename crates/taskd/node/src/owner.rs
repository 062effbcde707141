//! The record of the last node that used a data directory, written at each start. The next start checks that the recorded node is
//! no longer running before it terminates or deletes anything.
//!
//! A node terminates the commands that an earlier daemon left in its directory, and removes that daemon's znodes. In a copy of a
//! running node's directory, all of them still belong to the original. A node that cannot rule out such an original leaves them
//! to the fence and to the session timeout.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use atomic_file::AtomicFile;
use nix::fcntl::{Flock, FlockArg};
use promises::Succession;
use proto::Incarnation;
use proto::api::Via;
use serde::{Deserialize, Serialize};

use client::net::{Identity, SharedNetwork, connect_api};

/// Name of the file in the data directory that records which node uses the directory.
const FILE: &str = "owner.json";

/// The timeout for querying the node at the recorded address. After a crash, the connection is refused immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Record of the node that last used a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    #[serde(flatten)]
    pub(crate) daemon: promises::Owner,
    pub(crate) incarnation: Incarnation,
    /// Path of the data directory when this record was written. A copied directory still names the original's.
    pub(crate) directory: PathBuf,
}

/// Error for a copied data directory whose original is in use by a running node.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is a copy of the data directory of a running node ({} at {}, using {}). Give this node a \
     separate --data-dir and a unique --node-id, or stop that node first to replace it",
    copy.display(), owner.daemon.node, owner.daemon.address, owner.directory.display()
)]
pub(crate) struct Copied {
    copy: PathBuf,
    owner: Box<Owner>,
}

impl Owner {
    /// Fails if the data directory at `path` is a copy, and the node that uses the original is still running.
    ///
    /// If the record is unreadable or its address does not respond, the node counts as not running, so that restarted and
    /// restored nodes can start.
    pub(crate) async fn check(path: &Path, network: &SharedNetwork) -> Result<(), Copied> {
        let Some(owner) = read(path) else { return Ok(()) };
        let lives = is_locked_elsewhere(path, &owner.directory) || owner.responds(network).await;
        if lives { Err(Copied { copy: path.to_owned(), owner: Box::new(owner) }) } else { Ok(()) }
    }

    /// Removes the records of the previous owner's attempts and sessions, if that owner may be running on another machine. Must
    /// precede [`write`](Self::write), so that it is repeated after a crash.
    pub(crate) fn detach_from_original(&self, path: &Path) -> io::Result<()> {
        if read(path).is_some_and(|previous| self.daemon.succession(&previous.daemon) == Succession::Copied) {
            runner::disown_attempts(path)?;
            quorum::disown_memberships(&quorum::FileIdentity::new(path.join("identity.json")))?;
        }
        Ok(())
    }

    /// Writes the record into the directory at `path`, atomically.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        AtomicFile::new(&path.join(FILE), &path.join("owner.json.new")).replace(&serde_json::to_vec(self)?)
    }

    /// Returns true if the process that wrote this record still responds at its address. A restarted node at the same address
    /// does not count.
    async fn responds(&self, network: &SharedNetwork) -> bool {
        let query = async {
            let identity = Identity::client();
            let connection =
                connect_api(network, &self.daemon.address, &identity, RESPONSE_TIMEOUT).await.ok()?;
            let context = tarpc::context::current();
            tokio::select! {
                response = connection.client.incarnation(context, Via::Client) => response.ok()?.ok(),
                () = connection.dispatch => None,
            }
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, query).await.ok().flatten() == Some(self.incarnation)
    }
}

fn read(path: &Path) -> Option<Owner> {
    serde_json::from_slice(&fs::read(path.join(FILE)).ok()?).ok()
}

/// Returns true if `recorded` is a different directory than `here`, and a local daemon has locked it.
fn is_locked_elsewhere(here: &Path, recorded: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path.join("lock")).map(|file| (file.dev(), file.ino())).ok();
    let Some(theirs) = inode(recorded).filter(|theirs| Some(*theirs) != inode(here)) else { return false };
    let Ok(file) = OpenOptions::new().read(true).open(recorded.join("lock")) else { return false };
    let same = file.metadata().is_ok_and(|file| (file.dev(), file.ino()) == theirs);
    same && Flock::lock(file, FlockArg::LockSharedNonblock).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::DataDir;

    #[test]
    fn a_lock_counts_where_it_is_another_directorys_and_held() {
        let dir = tempfile::tempdir().unwrap();
        let (original, copy) = (dir.path().join("n1"), dir.path().join("n2"));
        let held = DataDir::open(&original).unwrap();
        DataDir::open(&copy).unwrap();
        assert!(is_locked_elsewhere(&copy, &original));
        assert!(!is_locked_elsewhere(&original, &original), "an honest restart");
        assert!(!is_locked_elsewhere(&copy, &dir.path().join("gone")), "it was moved here");
        let alias = dir.path().join("alias");
        std::os::unix::fs::symlink(&original, &alias).unwrap();
        assert!(!is_locked_elsewhere(&alias, &original), "the same directory by another name");
        drop(held);
        assert!(!is_locked_elsewhere(&copy, &original), "the original has been stopped");
    }

    #[test]
    fn the_record_is_read_as_it_was_written_and_half_of_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Owner {
            daemon: serde_json::from_str(r#"{"node": "n1", "address": "127.0.0.1:1"}"#).unwrap(),
            incarnation: Incarnation::from_u128(7),
            directory: dir.path().to_owned(),
        };
        assert_eq!(read(dir.path()), None);
        owner.write(dir.path()).unwrap();
        assert_eq!(read(dir.path()), Some(owner));
        fs::write(dir.path().join(FILE), "{\"node\":").unwrap();
        assert_eq!(read(dir.path()), None);
    }
}
