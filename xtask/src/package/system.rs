//! A package for the operating system, independent of its format.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::shell;

/// The staged files and the metadata from which [`deb`](super::deb) and [`rpm`](super::rpm) build a package.
#[derive(Debug)]
pub(super) struct Package {
    pub(super) name: &'static str,
    pub(super) version: String,
    pub(super) summary: String,
    /// Paragraphs with lines of at most 79 columns.
    pub(super) description: &'static str,
    /// The licenses of the files, as an SPDX expression.
    pub(super) license: &'static str,
    /// Whether the package suits only this machine's architecture.
    pub(super) is_native: bool,
    /// The directory with the files, laid out as they are installed.
    pub(super) root: PathBuf,
    /// The directory with the maintainer scripts `postinst`, `prerm` and `postrm`.
    pub(super) scripts: PathBuf,
    /// The relations to other packages, as fields of a Debian control file.
    pub(super) deb_relations: String,
    /// The same relations, as tags of an RPM spec file.
    pub(super) rpm_relations: String,
}

/// Returns the package's maintainer, from the variables that Debian's tools use.
pub(super) fn maintainer() -> String {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    format!("{} <{}>", variable("DEBFULLNAME", "taskd"), variable("DEBEMAIL", "taskd@packages.invalid"))
}

/// Copies a file or a directory tree to the path `to`, and creates its parent.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file of the package has no directory")?)?;
    shell::run("cp", Command::new("cp").args(["--recursive", "--no-target-directory"]).arg(from).arg(to))
}

/// Gives every file below `root` the mode 644 or 755, whatever the umask was.
pub(super) fn normalize_modes(root: &Path) -> Result<()> {
    shell::run("chmod", Command::new("chmod").args(["-R", "u+w,go=rX,a-s"]).arg(root))
}
