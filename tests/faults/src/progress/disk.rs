//! A file system that can be made slow or be frozen.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{process, unmount};

/// Size of the sparse image. ZooKeeper extends its log in steps of 64 MiB.
const IMAGE_BYTES: u64 = 256 << 20;
/// Time for which a slow disk blocks writes before it accepts them for a moment.
const SLOW: Duration = Duration::from_millis(800);
/// A period that is longer than any case.
const HUNG: Duration = Duration::from_secs(3_600);
/// Timeout of thawing.
const THAW_WITHIN: Duration = Duration::from_secs(30);

/// Freezes `$DISK`, thaws it briefly after each `$PERIOD`, and thaws it for good when its input closes. A frozen file system
/// makes its writers unkillable, so this must work even if the suite is killed.
const FREEZE: &str = r#"trap '' INT TERM HUP PIPE
fsfreeze --freeze "$DISK" || exit
echo
while read -rt "$PERIOD"; [ $? -gt 128 ]; do
    fsfreeze --unfreeze "$DISK" && sleep 0.02 && fsfreeze --freeze "$DISK" || exit
done
fsfreeze --unfreeze "$DISK""#;

/// An ext4 file system on a loop device. Dropping it unmounts it.
#[derive(Debug)]
pub(super) struct LoopDisk {
    path: PathBuf,
}

impl LoopDisk {
    /// Creates and mounts a file system in `dir`.
    pub(super) fn mount(dir: &Path) -> Result<Self> {
        let (image, path) = (dir.join("disk.img"), dir.join("disk"));
        fs::create_dir_all(&path)?;
        File::create(&image)?.set_len(IMAGE_BYTES)?;
        process::run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image), "")?;
        process::run(Command::new("mount").args(["-o", "loop,noatime"]).arg(&image).arg(&path), "")?;
        Ok(Self { path })
    }

    /// Makes `link` a symbolic link to an empty directory on the disk.
    pub(super) fn link(&self, link: &Path) -> Result<()> {
        let data = self.path.join("data");
        fs::create_dir(&data)?;
        Ok(std::os::unix::fs::symlink(data, link)?)
    }

    /// Blocks writes: entirely if `is_hung`, otherwise for most of a second at a time.
    pub(super) fn stall(&self, is_hung: bool) -> Result<Stall> {
        let period = if is_hung { HUNG } else { SLOW };
        let mut command = Command::new("bash");
        command.args(["-c", FREEZE]).env("DISK", &self.path).env("PERIOD", period.as_secs_f64().to_string());
        let child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut stall = Stall(child.context("failed to start bash")?);
        let frozen = stall.0.stdout.as_mut().is_some_and(|output| output.read_exact(&mut [0]).is_ok());
        ensure!(frozen, "failed to freeze {}", self.path.display());
        Ok(stall)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        unmount(&self.path);
    }
}

/// The process that stalls a disk. Dropping it thaws the disk.
#[derive(Debug)]
pub(super) struct Stall(Child);

impl Stall {
    /// Thaws the disk, and fails if the stall ended early.
    pub(super) fn heal(&mut self) -> Result<()> {
        drop(self.0.stdin.take());
        let status = process::wait(&mut self.0, THAW_WITHIN)?;
        ensure!(status.is_some_and(|status| status.success()), "fsfreeze failed: {status:?}");
        Ok(())
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        if let Err(error) = self.heal() {
            eprintln!("warning: {error:#}");
        }
    }
}
