//! The binaries of earlier releases, from `tests/released`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Unpacks a `taskd.lzma` into `dir`, and returns the binary's path. Requires `xz`.
pub fn unpack(packed: &Path, dir: &Path) -> Result<PathBuf> {
    let binary = dir.join("released");
    let status =
        Command::new("xz").args(["-dc", "--format=lzma"]).arg(packed).stdout(File::create(&binary)?).status();
    ensure!(status.context("failed to run xz")?.success(), "failed to unpack {}", packed.display());
    fs::set_permissions(&binary, Permissions::from_mode(0o755))?;
    Ok(binary)
}
