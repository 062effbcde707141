//! The package `taskd-zookeeper`: ZooKeeper's jars and the files of `etc/zookeeper/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::process;

use super::contents::maintainer;
use crate::install::ZooKeeperJars;
use crate::shell;
use crate::workspace::Workspace;

pub(super) const NAME: &str = "taskd-zookeeper";

/// Returns the source of each file or directory and its installed path. The list suits any package format.
fn files(workspace: &Workspace, jars: &ZooKeeperJars) -> Vec<(PathBuf, String)> {
    let etc = workspace.root.join("etc/zookeeper");
    let doc = format!("usr/share/doc/{NAME}");
    let mut files = vec![
        (jars.lib(), format!("usr/share/{NAME}/lib")),
        (etc.join("simplelogger.properties"), format!("usr/share/{NAME}/conf/simplelogger.properties")),
        (etc.join("sysusers.conf"), format!("usr/lib/sysusers.d/{NAME}.conf")),
        (etc.join("copyright"), format!("{doc}/copyright")),
        (jars.sources(), format!("{doc}/sources")),
        (jars.licenses(), format!("{doc}/licenses")),
    ];
    for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
        files.push((workspace.root.join(license), format!("{doc}/licenses/{license}")));
    }
    for suffix in [".service", "-certificates.path", "-certificates.service"] {
        let unit = format!("{NAME}{suffix}");
        files.push((etc.join(&unit), format!("usr/lib/systemd/system/{unit}")));
    }
    files
}

/// Builds the Debian package for taskd's `version` in `output`, and returns its path.
pub(super) fn deb(workspace: &Workspace, version: &str, stage: &Path, output: &Path) -> Result<PathBuf> {
    let jars = ZooKeeperJars::ensure(workspace)?;
    let root = stage.join(NAME);
    for (source, path) in files(workspace, &jars) {
        copy(&source, &root.join(path))?;
    }
    copy(&workspace.root.join("etc/zookeeper/debian"), &root.join("DEBIAN"))?;
    let usage = process::run(Command::new("du").args(["-sk", "--apparent-size"]).arg(root.join("usr")), "")?;
    let size_kib = usage.split_whitespace().next().context("du printed no size")?;
    fs::write(root.join("DEBIAN/control"), control(version, &jars.version, size_kib))?;
    shell::run("chmod", Command::new("chmod").args(["-R", "u+w,go=rX,a-s"]).arg(&root))?;
    let package = output.join(format!("{NAME}_{version}-1_all.deb"));
    let mut build = Command::new("dpkg-deb");
    // The jars are already compressed.
    process::run(build.args(["--root-owner-group", "-Zgzip", "--build"]).arg(root).arg(&package), "")?;
    Ok(package)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file of the package has no directory")?)?;
    shell::run("cp", Command::new("cp").args(["--recursive", "--no-target-directory"]).arg(from).arg(to))
}

fn control(version: &str, zookeeper: &str, size_kib: &str) -> String {
    let java = ZooKeeperJars::JAVA;
    let maintainer = maintainer();
    format!(
        "Package: {NAME}
Version: {version}-1
Architecture: all
Maintainer: {maintainer}
Installed-Size: {size_kib}
Depends: default-jre-headless (>= 2:1.{java}) | openjdk-{java}-jre-headless | java{java}-runtime-headless
Enhances: taskd-node
Section: admin
Priority: optional
Description: Apache ZooKeeper {zookeeper} for a taskd cluster
 The coordination service of a cluster with several machines. The commands
 `taskd cluster init` and `taskd cluster join` configure and start it.
"
    )
}
