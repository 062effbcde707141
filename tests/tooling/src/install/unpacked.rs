//! Unpacks Debian packages under the target directory. Installing them would start a system service.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};
use harness::process;

use super::debian::prepare_apt;
use super::{Unavailable, lock_directory, run_installer};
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
        Self::matching(workspace, package, package)
    }

    /// Downloads and unpacks the PostgreSQL server, unless an earlier run has done so.
    pub fn postgres(workspace: &Workspace) -> Result<Self> {
        // The name of the server's package contains its version, which depends on the Debian release.
        Self::matching(workspace, "postgresql", "postgresql-[0-9]+")
    }

    /// Unpacks the package whose name matches the regular expression `pattern` into `target/tools/NAME`.
    fn matching(workspace: &Workspace, name: &str, pattern: &str) -> Result<Self> {
        let root = workspace.target.join("tools").join(name);
        let _lock = lock_directory(&root)?;
        if root.join(".unpacked").exists() {
            return Ok(Self { root });
        }
        if process::find("apt-get").is_none() {
            bail!(Unavailable(format!("{name} is missing, and cannot be downloaded without apt")));
        }
        let _apt = prepare_apt()?;
        let mut search = Command::new("apt-cache");
        let listed = process::run(search.args(["search", "--names-only", &format!("^{pattern}$")]), "")?;
        // The search also lists packages that only provide the name.
        let packages = listed.lines().filter_map(|line| line.split(' ').next());
        let Some(package) = packages.filter(|it| it.starts_with(name)).min() else {
            bail!(Unavailable(format!("apt does not list {name}; run `sudo apt-get update`")));
        };
        println!("unpacking Debian's {package} into {}", root.display());
        run_installer(Command::new("sh").args(["-c", UNPACK, "sh", package]).current_dir(&root))
            .with_context(|| {
                format!("failed to unpack the Debian package {package}; try `sudo apt-get update`")
            })?;
        Ok(Self { root })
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

/// A binary from `PATH` or from an unpacked package.
#[derive(Debug)]
pub struct Program {
    /// The location of the binary.
    pub path: PathBuf,
    /// The directory that an unpacked binary needs in `LD_LIBRARY_PATH`.
    pub library_path: Option<OsString>,
}

impl Program {
    /// Finds `name` on `PATH`, or else unpacks the Debian package that has it in `dir`.
    pub fn ensure(workspace: &Workspace, name: &str, package: &str, dir: &str) -> Result<Self> {
        if let Some(path) = process::find(name) {
            return Ok(Self { path, library_path: None });
        }
        let package = Unpacked::ensure(workspace, package)?;
        Ok(Self { path: package.path(dir).join(name), library_path: Some(package.library_path()) })
    }
}
