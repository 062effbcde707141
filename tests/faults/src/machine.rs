//! Faults of a node's own machine while its network is well: its disk, and the program that is installed there.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use harness::{Disk, unmount};

/// Room for the files of some thousand attempts, and soon filled.
const DISK_KIB: u32 = 64 * 1024;
/// Bytes of a program that are there while it is being copied.
const HALF: u64 = 4096;

/// A node's disk and program.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    /// Path at which the node finds its program.
    pub(crate) program: PathBuf,
    /// The program that all nodes are given.
    whole: PathBuf,
}

impl Machine {
    /// Mounts a small disk at `disk`, and installs the program `whole` as `program`.
    pub(crate) fn prepare(disk: &Path, program: &Path, whole: &Path) -> Result<Self> {
        // From here on it is unmounted whatever fails.
        let disk = Disk::mount(disk, DISK_KIB)?;
        let machine = Self { disk, program: program.to_owned(), whole: whole.to_owned() };
        if let Some(dir) = program.parent() {
            fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        }
        machine.install()?;
        Ok(machine)
    }

    /// Takes the program away; with `half`, the beginning of one is there, as while it is being copied.
    pub(crate) fn uninstall(&self, half: bool) -> Result<()> {
        let replaced = || {
            if !half {
                return fs::remove_file(&self.program);
            }
            // Never written in place: the program is all nodes'.
            let new = self.program.with_extension("half");
            io::copy(&mut File::open(&self.whole)?.take(HALF), &mut File::create(&new)?)?;
            fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
            fs::rename(&new, &self.program)
        };
        replaced().with_context(|| format!("failed to take {} away", self.program.display()))
    }

    /// Installs another program in one step, as a package upgrade does.
    pub(crate) fn upgrade(&mut self, program: &Path) -> Result<()> {
        program.clone_into(&mut self.whole);
        self.install()
    }

    /// Installs the whole program, in one step.
    pub(crate) fn install(&self) -> Result<()> {
        let new = self.program.with_extension("new");
        // A link, since the program is large; it has to be on the same file system.
        fs::hard_link(&self.whole, &new)
            .and_then(|()| fs::rename(&new, &self.program))
            .with_context(|| format!("failed to install {}", self.program.display()))
    }
}

/// Unmounts the disks of runs that were killed before they could clean up.
pub(crate) fn sweep() {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        let run = path.split('/').find_map(|part| part.strip_prefix("faults-")?.parse::<u32>().ok());
        if run.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            unmount(Path::new(path));
        }
    }
}
