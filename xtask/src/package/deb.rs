//! Builds Debian packages with `dpkg-deb`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::process;

use super::system::{Package, copy, maintainer, normalize_modes};
use crate::install;

/// Builds the package in `output`, and returns its path. `work` is a new directory for intermediate files.
pub(super) fn build(package: &Package, work: &Path, output: &Path, fast: bool) -> Result<PathBuf> {
    install::programs(&[("dpkg-deb", "dpkg")])?;
    let Package { name, version, .. } = package;
    copy(&package.root, work)?;
    let changes = work.join(format!("usr/share/doc/{name}/changelog.Debian"));
    fs::write(&changes, changelog(package)?)?;
    process::run(Command::new("gzip").arg("-9n").arg(changes), "")?;

    let usage = process::run(Command::new("du").args(["-sk", "--apparent-size"]).arg(work), "")?;
    let size_kib = usage.split_whitespace().next().context("du printed no size")?;
    let native = process::run(Command::new("dpkg").arg("--print-architecture"), "")?;
    let architecture = if package.is_native { native.trim() } else { "all" };
    fs::create_dir(work.join("DEBIAN"))?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&package.scripts.join(script), &work.join("DEBIAN").join(script))?;
    }
    fs::write(work.join("DEBIAN/control"), control(package, architecture, size_kib))?;
    normalize_modes(work)?;

    let path = output.join(format!("{name}_{version}-1_{architecture}.deb"));
    let mut build = Command::new("dpkg-deb");
    build.args(if fast { ["-Zgzip", "-z1"] } else { ["-Zxz", "-z6"] });
    process::run(build.args(["--root-owner-group", "--build"]).arg(work).arg(&path), "")?;
    Ok(path)
}

fn control(package: &Package, architecture: &str, size_kib: &str) -> String {
    let Package { name, version, summary, deb_relations, .. } = package;
    let description = package.description.replace("\n\n", "\n.\n").replace('\n', "\n ");
    let maintainer = maintainer();
    format!(
        "Package: {name}
Version: {version}-1
Architecture: {architecture}
Maintainer: {maintainer}
Installed-Size: {size_kib}
{deb_relations}
Section: admin
Priority: optional
Description: {summary}
 {description}
"
    )
}

/// Returns the changelog that Debian's policy requires. `CHANGELOG.md` has the actual changes.
fn changelog(Package { name, version, .. }: &Package) -> Result<String> {
    let mut date = Command::new("date");
    date.args(["--utc", "--rfc-email"]);
    date.args(std::env::var("SOURCE_DATE_EPOCH").map(|seconds| format!("--date=@{seconds}")));
    let date = process::run(&mut date, "")?;
    Ok(format!(
        "{name} ({version}-1) unstable; urgency=medium\n\n  * Release {version}.\n\n -- {}  {}\n",
        maintainer(),
        date.trim()
    ))
}
