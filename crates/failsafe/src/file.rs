//! The file in which a node stores its identity and its copy of the roster.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lifecycle::{Blocking, spawn_blocking};
use promises::Owner;
use proto::failsafe::Peers;
use proto::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

/// The time after which a read or a write is reported as unresponsive. It continues in the background.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The largest difference between the recorded time of a write and the file's ctime, which is set after the sync. A slow disk
/// must not look like a restore.
const WRITE_SECONDS_MAX: u64 = 30;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) identity: u32,
    /// The copy of the roster. Not set while the node makes no promises.
    pub(crate) roster: Option<(ClusterId, Peers)>,
    /// The longest promise that may be in force when the next daemon starts, in milliseconds.
    pub(crate) promise_ms: u64,
    /// The revision of the cluster configuration, which the next daemon cannot read while ZooKeeper is unavailable.
    #[serde(default)]
    pub(crate) revision: u64,
    /// The daemon that wrote the file. Release 0.3 does not record it.
    #[serde(default)]
    pub(crate) owner: Option<Owner>,
    /// The node's previous name, until its entry on the roster has the new one.
    #[serde(default)]
    pub(crate) former: Option<NodeId>,
    /// True if the disk may predate the node's entry on the roster, and has not been compared with it yet.
    #[serde(default)]
    pub(crate) may_be_outdated: bool,
}

/// The content with the time of its write. No tool can set a file's ctime, so a file that was restored has a later one.
#[derive(Serialize, Deserialize)]
struct Stamped {
    #[serde(flatten)]
    stored: Stored,
    /// Seconds since the epoch, by the system clock that also sets the ctime. Release 0.3 does not record it.
    #[serde(default)]
    written_s: Option<u64>,
}

/// `roster.json` in the data directory.
#[derive(Debug)]
pub(crate) struct File {
    path: PathBuf,
    /// The content on disk. Not set if there is none, or if a write has not succeeded and it is uncertain.
    stored: Option<Stored>,
    /// True if another process had changed the file before it was opened.
    was_altered: bool,
    /// The write in progress, which returns its content.
    writing: Option<Blocking<io::Result<Stored>>>,
}

impl File {
    /// Reads the file, and passes each error to `report` until that succeeds. A slow or failing disk must not cost the node its
    /// identity, so only a missing or corrupt file counts as empty.
    pub(crate) async fn open(data_dir: &Path, mut report: impl FnMut(&io::Error)) -> Self {
        let path = data_dir.join("roster.json");
        let found = loop {
            let source = path.clone();
            let mut reading = spawn_blocking(move || read_with_ctime(&source));
            let read = loop {
                match timeout(TIMEOUT, &mut reading).await {
                    Ok(read) => break read.map_err(io::Error::other).flatten(),
                    Err(_) => report(&unresponsive()),
                }
            };
            match read {
                Ok(found) => break Some(found),
                Err(error) if error.kind() == io::ErrorKind::NotFound => break None,
                Err(error) => report(&error),
            }
            sleep(TIMEOUT).await;
        };
        let parsed = found.and_then(|(bytes, changed_s)| {
            let warn = |error: &serde_json::Error| {
                tracing::warn!(path = %path.display(), %error, "the stored roster is corrupt; joining it as a new node");
            };
            let Stamped { stored, written_s } = serde_json::from_slice(&bytes).inspect_err(warn).ok()?;
            Some((stored, written_s.is_some_and(|at| changed_s.abs_diff(at) > WRITE_SECONDS_MAX)))
        });
        let (stored, was_altered) = parsed.unzip();
        Self { path, stored, was_altered: was_altered == Some(true), writing: None }
    }

    /// Returns true if the file may have been restored from a backup since a daemon wrote it.
    pub(crate) const fn was_altered(&self) -> bool {
        self.was_altered
    }

    pub(crate) const fn stored(&self) -> Option<&Stored> {
        self.stored.as_ref()
    }

    /// Replaces the content durably, unless it is unchanged. After a timeout, a later call collects the result of the write.
    pub(crate) async fn write(&mut self, content: Stored) -> io::Result<()> {
        let write = async {
            // A failed write is repeated below.
            drop(self.finish().await);
            if self.stored.as_ref() != Some(&content) {
                self.stored = None;
                let path = self.path.clone();
                self.writing = Some(spawn_blocking(move || {
                    let written_s = SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|it| it.as_secs());
                    let stamped = Stamped { stored: content, written_s };
                    let json = serde_json::to_vec(&stamped)?;
                    atomic_file::replace_with_spare(&path, &path.with_extension("tmp"), &json)
                        .map(|()| stamped.stored)
                }));
            }
            self.finish().await
        };
        timeout(TIMEOUT, write).await.map_err(|_| unresponsive())?
    }

    async fn finish(&mut self) -> io::Result<()> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let written = writing.await;
        self.writing = None;
        self.stored = Some(written.map_err(io::Error::other)??);
        Ok(())
    }
}

fn read_with_ctime(path: &Path) -> io::Result<(Vec<u8>, u64)> {
    Ok((std::fs::read(path)?, std::fs::metadata(path)?.ctime().unsigned_abs()))
}

fn unresponsive() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk is not responding")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_that_was_written_long_before_its_ctime_was_restored() {
        let dir = tempfile::tempdir().unwrap();
        let (path, open) = (dir.path().join("roster.json"), || File::open(dir.path(), |_| {}));
        std::fs::write(&path, r#"{"identity": 7, "roster": null, "promise_ms": 0}"#).unwrap();
        let mut file = open().await;
        assert!(!file.was_altered(), "release 0.3 records no time");

        let content = Stored { revision: 1, ..file.stored().unwrap().clone() };
        while file.write(content.clone()).await.is_err_and(|it| it.kind() == io::ErrorKind::TimedOut) {}
        let mut backup: Stamped = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let changed_s = read_with_ctime(&path).unwrap().1;
        assert!(backup.written_s.is_some_and(|at| changed_s.abs_diff(at) < 60));

        for (written_s, was_altered) in [(changed_s + 1, false), (changed_s - 60, true)] {
            backup.written_s = Some(written_s);
            std::fs::write(&path, serde_json::to_vec(&backup).unwrap()).unwrap();
            let file = open().await;
            assert_eq!((file.stored(), file.was_altered()), (Some(&content), was_altered));
        }
    }
}
