//! Earlier releases, with their fixtures and their binaries. See `tests/released/README.md`.
//!
//! A binary comes from the first of these sources that has it, and is cached in `target/released`:
//!
//! 1. The Git history, for the releases whose binaries were committed.
//! 2. `N/taskd.xz` in the directory that [`DIRECTORY`] names.
//! 3. A build of the release's commit. Only [`Release::ensure`] starts one, because it takes minutes.

mod cache;
mod list;
#[cfg(test)]
mod tests;

use std::env::{self, consts::ARCH};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use self::cache::Cache;
pub use self::list::RELEASES;
use crate::install::{Unavailable, if_available};
use crate::workspace::Workspace;

/// Names a directory with the published binary of each release, as `N/taskd.xz`.
pub const DIRECTORY: &str = "TASKD_RELEASED";

/// The first release.
pub const OLDEST: Release = RELEASES[0];
/// The newest release, from which the current version is an upgrade.
pub const PREVIOUS: Release = RELEASES[RELEASES.len() - 1];

/// An earlier release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The version of its stored formats, which is also its feature level and the name of its directory.
    pub format: u32,
    /// The version that its binary reports.
    pub version: &'static str,
    commit: &'static str,
}

impl Release {
    /// Returns the release of a format version.
    pub fn of_format(format: u32) -> Result<Self> {
        let found = RELEASES.iter().find(|release| release.format == format);
        found.copied().with_context(|| format!("no release has the format {format}"))
    }

    /// Returns the directory of the release's fixtures, relative to the workspace.
    pub fn fixtures(self) -> PathBuf {
        Path::new("tests/released").join(self.format.to_string())
    }

    /// Returns the cached binary, and unpacks it if necessary. The error is [`Unavailable`] if no source has
    /// the binary, or if it would have to be built.
    pub fn find(self, workspace: &Workspace) -> Result<PathBuf> {
        cache(workspace)?.find(self)
    }

    /// Like [`find`](Self::find), but builds the binary if no other source has it.
    pub fn ensure(self, workspace: &Workspace) -> Result<PathBuf> {
        cache(workspace)?.ensure(self)
    }

    /// Like [`ensure`](Self::ensure), but returns a copy in `dir`.
    pub fn copy_to(self, workspace: &Workspace, dir: &Path) -> Result<PathBuf> {
        let copy = dir.join(self.file_name());
        fs::copy(self.ensure(workspace)?, &copy)
            .with_context(|| format!("failed to write {}", copy.display()))?;
        Ok(copy)
    }

    /// Like [`find`](Self::find), but calls [`harness::skip`] if the binary is unavailable.
    pub fn find_or_skip(self) -> Result<Option<PathBuf>> {
        let found = if_available(self.find(&Workspace::load()?))?;
        Ok(found.inspect_err(|missing| harness::skip(&missing.to_string())).ok())
    }

    /// Returns true if the tracked files below `path` are known to equal those of the release.
    pub fn has_same(self, workspace: &Workspace, path: &str) -> bool {
        let mut git = Command::new("git");
        process::succeeds(git.current_dir(&workspace.root).args(["diff", "--quiet", self.commit, "--", path]))
    }

    fn file_name(self) -> String {
        format!("taskd-{}", self.version)
    }
}

/// Fills the cache before a run, so that no test waits for a build. An unavailable binary is an error only if
/// [`harness::require_all`] forbids skipping its tests.
pub fn prepare(workspace: &Workspace) -> Result<()> {
    if !is_supported() {
        return Ok(());
    }
    for release in RELEASES {
        if let Err(missing) = if_available(release.ensure(workspace))? {
            ensure!(!harness::require_all(), missing);
        }
    }
    Ok(())
}

fn is_supported() -> bool {
    ARCH == "x86_64"
}

fn cache(workspace: &Workspace) -> Result<Cache> {
    ensure!(is_supported(), Unavailable("the released binaries are for x86-64".to_owned()));
    let published = env::var_os(DIRECTORY).filter(|dir| !dir.is_empty());
    Ok(Cache {
        dir: workspace.target.join("released"),
        repository: workspace.root.clone(),
        packed_commit: list::PACKED_COMMIT.to_owned(),
        // Tests run in the directories of their packages, so a relative path must not depend on that.
        published: published.map(|dir| workspace.root.join(dir)),
    })
}
