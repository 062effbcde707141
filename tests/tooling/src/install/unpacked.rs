//! Unpacks Debian packages under the target directory. Installing them would start a system service.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::{FETCH_WITHIN, lock_apt, lock_directory, may_install};
use crate::shell;
use crate::workspace::Workspace;

/// Unpacks the package `$1`, and the shared libraries that it needs and this machine lacks, into the working directory.
const UNPACK: &str = r#"set -e
libraries=$(apt-get --simulate --no-install-recommends install "$1" | awk '/^Inst lib/ && !/^Inst libjs-/ { print $2 }')
apt-get -qq download "$1" $libraries
for package in *.deb; do dpkg-deb --extract "$package" .; rm "$package"; done
touch .unpacked"#;

/// The files of a Debian package.
#[derive(Debug)]
pub struct Unpacked {
    root: PathBuf,
}

impl Unpacked {
    /// Downloads and unpacks a package, unless an earlier run has done so.
    pub fn ensure(workspace: &Workspace, package: &str) -> Result<Self> {
        let root = workspace.target.join("tools").join(package);
        let _lock = lock_directory(&root)?;
        if root.join(".unpacked").exists() {
            return Ok(Self { root });
        }
        println!("unpacking Debian's {package} into {}", root.display());
        let _apt = lock_apt()?;
        if may_install() {
            shell::run("apt-get", Command::new("apt-get").args(["-qq", "update"]))?;
        }
        let mut unpack = Command::new("sh");
        let output =
            process::output(unpack.args(["-c", UNPACK, "sh", package]).current_dir(&root), FETCH_WITHIN)?;
        ensure!(
            output.status.success(),
            "cannot unpack the Debian package {package}: {}",
            output.stderr.trim()
        );
        Ok(Self { root })
    }

    /// Downloads and unpacks the PostgreSQL server, unless an earlier run has done so.
    pub fn postgres(workspace: &Workspace) -> Result<Self> {
        // The name of the server's package contains its version, which depends on the Debian release.
        let mut apt = Command::new("apt-cache");
        let depends = process::output(apt.args(["depends", "postgresql"]), FETCH_WITHIN)?;
        let server = depends.stdout.split_whitespace().find(|word| word.starts_with("postgresql-"));
        let server = server.context("apt does not list the package postgresql; run `apt-get update`")?;
        Self::ensure(workspace, server)
    }

    /// Returns the location of a file, such as `usr/sbin/nginx`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.root.join(file)
    }

    /// Returns the `LD_LIBRARY_PATH` for the package's binaries.
    pub fn library_path(&self) -> OsString {
        self.path(&format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)).into()
    }
}
