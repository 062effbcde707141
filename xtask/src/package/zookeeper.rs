//! The package `taskd-zookeeper`: ZooKeeper's jars and the files of `etc/zookeeper/`.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::system::{Package, copy};
use crate::install::ZooKeeperJars;
use crate::workspace::Workspace;

pub(super) const NAME: &str = "taskd-zookeeper";

const DESCRIPTION: &str = "\
The coordination service of a cluster with several machines. The commands
`taskd cluster init` and `taskd cluster join` configure and start it.";

/// The suitable Java releases of Enterprise Linux. Its `java-headless` can be as old as Java 8.
const ENTERPRISE_JAVA: [u32; 3] = [ZooKeeperJars::JAVA, 21, 25];

/// Returns the source of each file or directory and its installed path.
fn files(workspace: &Workspace, jars: &ZooKeeperJars) -> Vec<(PathBuf, String)> {
    let etc = workspace.root.join("etc/zookeeper");
    let doc = format!("usr/share/doc/{NAME}");
    let mut files = vec![
        (jars.lib(), format!("usr/share/{NAME}/lib")),
        (etc.join("simplelogger.properties"), format!("usr/share/{NAME}/conf/simplelogger.properties")),
        (etc.join("watchdog"), format!("usr/share/{NAME}/watchdog")),
        (etc.join("needrestart.conf"), format!("etc/needrestart/conf.d/{NAME}.conf")),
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

/// Stages the files below `stage`, and returns the package, which has taskd's `version`.
pub(super) fn stage(workspace: &Workspace, version: &str, stage: &Path) -> Result<Package> {
    let jars = ZooKeeperJars::ensure(workspace)?;
    let root = stage.join(NAME);
    for (source, path) in files(workspace, &jars) {
        copy(&source, &root.join(path))?;
    }
    let java = ZooKeeperJars::JAVA;
    let runtimes = ENTERPRISE_JAVA.map(|release| format!("java-{release}-headless")).join(" or ");
    Ok(Package {
        name: NAME,
        version: version.to_owned(),
        summary: format!("Apache ZooKeeper {} for a taskd cluster", jars.version),
        description: DESCRIPTION,
        license: "Apache-2.0 AND MIT",
        is_native: false,
        root,
        scripts: workspace.root.join("etc/zookeeper/debian"),
        deb_relations: format!(
            "Depends: default-jre-headless (>= 2:1.{java}) | openjdk-{java}-jre-headless | \
             java{java}-runtime-headless\n\
             Recommends: iproute2\n\
             Enhances: taskd-node"
        ),
        rpm_relations: format!(
            "Requires: ({runtimes}), coreutils, gawk\n\
             Requires(post,preun): coreutils, systemd\n\
             Recommends: iproute\n\
             Enhances: taskd-node"
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use harness::cluster::RunDir;
    use harness::process;

    use super::*;

    #[test]
    fn the_unit_finds_every_java_that_satisfies_the_rpm() {
        let unit = include_str!("../../../etc/zookeeper/taskd-zookeeper.service");
        let directories = ENTERPRISE_JAVA.map(|release| format!("/usr/lib/jvm/jre-{release}/bin:")).concat();
        assert!(unit.contains(&format!("\nEnvironment=PATH={directories}/usr/sbin:")), "{directories}");
    }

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
