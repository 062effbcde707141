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
        (etc.join("watchdog"), format!("usr/share/{NAME}/watchdog")),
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
Recommends: iproute2
Enhances: taskd-node
Section: admin
Priority: optional
Description: Apache ZooKeeper {zookeeper} for a taskd cluster
 The coordination service of a cluster with several machines. The commands
 `taskd cluster init` and `taskd cluster join` configure and start it.
"
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use harness::cluster::RunDir;

    use super::*;

    /// Runs the watchdog as user 7 with scripted output of `ss`. The server exits after four polls.
    const SCRIPT: &str = r#"
        printf 'tickTime=1000\nsyncLimit=2\n' >zoo.cfg
        : >polls
        id() { echo 7; }
        ss() { printf %s "$SOCKETS"; }
        sleep() { echo >>polls; }
        set -- timeout 30 sh -c 'while [ "$(wc -l <polls)" -lt 4 ]; do sleep 0.05; done' zoo.cfg
        . "$0"
    "#;

    #[test]
    fn watchdog_kills_only_a_server_that_is_blocked_on_its_leader() {
        let to_leader = |backlog: u32, silent_ms: u32, uid: u32| {
            format!("0 {backlog} 10.0.0.1:40000 10.0.0.2:2888 uid:{uid} cubic lastrcv:{silent_ms}\n")
        };
        let stuck = to_leader(90_000, 3_500, 7);
        for (sockets, is_killed) in [
            (stuck.clone(), true),
            (String::new(), false),
            (to_leader(90_000, 2_500, 7), false),
            (to_leader(100, 30_000, 7), false),
            (to_leader(90_000, 3_500, 8), false),
            (stuck.clone() + &to_leader(0, 100, 7), false),
            (stuck + "0 0 10.0.0.1:2888 10.0.0.3:40000 uid:7\n", false),
        ] {
            let dir = RunDir::create(&std::env::temp_dir()).unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-c", SCRIPT, concat!(env!("CARGO_MANIFEST_DIR"), "/../etc/zookeeper/watchdog")]);
            let status = shell.env("SOCKETS", &sockets).current_dir(dir.path()).status().unwrap();
            process::kill_below(dir.path());
            assert_eq!(
                (status.signal(), status.success()),
                (is_killed.then_some(9), !is_killed),
                "{sockets}"
            );
        }
    }
}
