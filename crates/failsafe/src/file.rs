//! The file in which a node stores its identity and its copy of the roster.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use promises::Owner;
use proto::failsafe::Peers;
use proto::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

/// The time after which a read or a write is reported as unresponsive. It continues in the background.
const TIMEOUT: Duration = Duration::from_secs(1);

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
}

/// `roster.json` in the data directory.
#[derive(Debug)]
pub(crate) struct File {
    path: PathBuf,
    /// The content on disk. Not set if there is none, or if a write has not succeeded and it is uncertain.
    stored: Option<Stored>,
    /// The write in progress, which returns its content.
    writing: Option<JoinHandle<io::Result<Stored>>>,
}

impl File {
    /// Reads the file, and passes each error to `report` until that succeeds. A slow or failing disk must not cost the node its
    /// identity, so only a missing or corrupt file counts as empty.
    pub(crate) async fn open(data_dir: &Path, mut report: impl FnMut(&io::Error)) -> Self {
        let path = data_dir.join("roster.json");
        let bytes = loop {
            let source = path.clone();
            let mut reading = spawn_blocking(move || std::fs::read(source));
            let read = loop {
                match timeout(TIMEOUT, &mut reading).await {
                    Ok(read) => break read.map_err(io::Error::other).flatten(),
                    Err(_) => report(&unresponsive()),
                }
            };
            match read {
                Ok(bytes) => break Some(bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => break None,
                Err(error) => report(&error),
            }
            sleep(TIMEOUT).await;
        };
        let stored = bytes.and_then(|bytes| {
            let warn = |error: &serde_json::Error| {
                tracing::warn!(path = %path.display(), %error, "the stored roster is corrupt; joining it as a new node");
            };
            serde_json::from_slice(&bytes).inspect_err(warn).ok()
        });
        Self { path, stored, writing: None }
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
                    let json = serde_json::to_vec(&content)?;
                    atomic_file::replace_with_spare(&path, &path.with_extension("tmp"), &json)
                        .map(|()| content)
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

fn unresponsive() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk is not responding")
}
