//! The directory that all nodes share. All functions that access it block.
//!
//! | Path | Contents |
//! |---|---|
//! | `volumes/NAME` | A complete volume, which never changes |
//! | `staging/TASK` | The data that a task has copied so far |
//! | `fences/` | The latest fencing token of each volume, and of the collector |

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use taskd::worker::Failure;

use crate::fence::{Fence, Token};

/// The state that a node's handlers share with its collector.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    root: PathBuf,
    /// The pause after each copied chunk, which leaves bandwidth for other clients.
    pub(crate) throttle: Duration,
}

impl Storage {
    pub(crate) fn open(root: &Path, throttle: Duration) -> Result<Self> {
        for name in ["volumes", "staging", "fences"] {
            let dir = root.join(name);
            fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        }
        Ok(Self { root: root.to_owned(), throttle })
    }

    /// Returns the path of a volume. Clients choose the name, so it must not be able to leave the directory.
    pub(crate) fn volume(&self, name: &str) -> Result<PathBuf> {
        ensure!(
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'),
            Failure::permanent(format!("invalid volume name {name:?}: use letters, digits and hyphens"))
        );
        Ok(self.root.join("volumes").join(name))
    }

    pub(crate) fn staging(&self) -> PathBuf {
        self.root.join("staging")
    }

    /// Makes `token` the only one that may write to `resource`, unless it is stale.
    pub(crate) fn acquire(&self, resource: &str, token: Token) -> Result<Fence> {
        Fence::acquire(self.root.join("fences").join(resource), token)
    }
}

/// Makes a file and its directory entry durable.
#[expect(clippy::disallowed_methods, reason = "an example uses only the public API of taskd")]
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    path.ancestors().take(2).try_for_each(|path| File::open(path)?.sync_all())
}
