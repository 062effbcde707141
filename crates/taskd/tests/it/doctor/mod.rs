//! `taskd doctor` finds what is planted, each with its remedy, and nothing on a sound cluster.
//!
//! | module | plants |
//! |---|---|
//! | `cluster` | nothing first, and then one fault after the other in a cluster of three nodes and three ZooKeeper servers |
//! | `ensemble` | an ensemble that is set up badly |
//! | `nodes` | nodes that do not agree: releases, clocks, time zones, copied machines |
//! | `access` | wrong owners, modes and task users on a machine that is installed like the package |
//! | `running` | edits to the files of a running node |
//! | `secure_port` | stopped, untrusted and misconfigured servers behind `coordination.tls` |
//! | `machine` | wrong files, disks, rights and units on a machine without a node |

mod access;
mod cluster;
mod ensemble;
mod machine;
mod nodes;
mod running;
mod secure_port;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::unistd::geteuid;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::node::taskd;

/// Enough for a disk that others keep busy to have a quiet moment.
const QUIET: Duration = Duration::from_secs(60);

/// A machine as the doctor sees it: this one, except for what belongs to its administrator.
struct Machine {
    /// Directories that replace those of the same path.
    files: TempDir,
}

/// What an administrator may have set up here already, and must not change a test's result.
const REPLACED: [&str; 4] =
    ["/etc/taskd", "/etc/systemd/system", "/usr/lib/systemd/system", "/var/lib/dpkg/info"];

/// Replaces the directories in a mount namespace of its own. An empty /run says that this is a container, whose clock is not its own.
const ENTER: &str = r#"set -e
mount -t tmpfs none /run
: > /run/.containerenv
cd "$FILES"
find . -type d -name '[!.]*' -exec test -e '{}/.replaces' ';' -print | while read -r place; do
  place="${place#.}"
  if [ -d "$place" ]; then mount --bind "$FILES$place" "$place"; fi
done
cd /
exec "$@""#;

impl Machine {
    /// A machine on which nobody has set up anything. None where there are no mount namespaces: only root has them.
    fn new() -> Option<Self> {
        let can = |command: &mut Command| harness::process::succeeds(command);
        if !geteuid().is_root() || !can(Command::new("unshare").args(["--mount", "true"])) {
            harness::skip("only root has mount namespaces");
            return None;
        }
        let machine = Self { files: tempfile::tempdir().unwrap() };
        REPLACED.iter().for_each(|place| machine.replace(place));
        Some(machine)
    }

    /// Gives the machine an empty directory at `place`.
    fn replace(&self, place: &str) {
        let own = self.files.path().join(place.trim_start_matches('/'));
        fs::create_dir_all(&own).unwrap();
        fs::write(own.join(".replaces"), "").unwrap();
    }

    /// Writes a file below a replaced directory.
    fn write(&self, path: &str, text: &str) {
        let own = self.files.path().join(path.trim_start_matches('/'));
        fs::create_dir_all(own.parent().unwrap()).unwrap();
        fs::write(own, text).unwrap();
    }

    /// Runs `taskd doctor ARGS… -o json` there.
    fn doctor(&self, args: &[&str]) -> Diagnosis {
        self.doctor_by(&[], args)
    }

    /// The same, run by another program, such as `setpriv` with its arguments.
    fn doctor_by(&self, by: &[&str], args: &[&str]) -> Diagnosis {
        let doctor = taskd(&[&["doctor", "-o", "json"], args].concat());
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", ENTER, "sh"]).args(by);
        command.arg(doctor.get_program()).args(doctor.get_args()).env("FILES", self.files.path());
        harness::process::without_settings(&mut command).env("HOME", self.files.path());
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let report = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {output:?}"));
        Diagnosis { report, code: output.status.code().unwrap() }
    }
}

/// What the doctor said.
#[derive(Debug)]
struct Diagnosis {
    report: Value,
    code: i32,
}

impl Diagnosis {
    /// Names of all findings, the gravest first.
    fn ids(&self) -> Vec<&str> {
        let findings = self.report["findings"].as_array().unwrap();
        findings.iter().map(|finding| finding["id"].as_str().unwrap()).collect()
    }

    /// Checks that a finding is there, and that its remedy says `remedy`.
    fn has(&self, id: &str, remedy: &str) {
        let mut findings = self.report["findings"].as_array().unwrap().iter();
        let found = findings.find(|finding| finding["id"] == id);
        let found = found.unwrap_or_else(|| panic!("{id} is not found: {:#}", self.report));
        let advice = found["remedy"].as_str().unwrap();
        assert!(advice.contains(remedy), "{id} should advise {remedy:?}: {found:#}");
        assert!(
            !found["problem"].as_str().unwrap().is_empty()
                && !found["consequence"].as_str().unwrap().is_empty()
        );
    }

    /// Checks that exactly these are found, with these remedies.
    fn is(&self, expected: &[(&str, &str)]) {
        expected.iter().for_each(|(id, remedy)| self.has(id, remedy));
        let (mut found, mut wanted) = (self.ids(), expected.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        found.sort_unstable();
        wanted.sort_unstable();
        assert_eq!(found, wanted, "{:#}", self.report);
    }
}

/// Asks again and again until there is nothing but `expected`: other tests make the disk slow for a while.
fn finds(expected: &[(&str, &str)], ask: impl Fn() -> Diagnosis) -> Diagnosis {
    let deadline = std::time::Instant::now() + QUIET;
    loop {
        let diagnosis = ask();
        let is_slow =
            diagnosis.ids().contains(&"disk-slow") && !expected.iter().any(|(id, _)| *id == "disk-slow");
        if !is_slow || std::time::Instant::now() > deadline {
            diagnosis.is(expected);
            return diagnosis;
        }
    }
}

/// A directory on a disk: that for temporary files may be in memory.
fn on_disk() -> TempDir {
    tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap()
}
