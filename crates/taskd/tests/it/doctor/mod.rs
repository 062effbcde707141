//! `taskd doctor` finds each injected fault and gives a hint, and finds nothing on a healthy cluster.
//!
//! | Module | Faults |
//! |---|---|
//! | `cluster` | none at first, and then one at a time in a cluster of three nodes and three ZooKeeper servers |
//! | `ensemble` | a misconfigured ensemble |
//! | `nodes` | differences between nodes: releases, clocks, time zones, cloned machines |
//! | `access` | wrong owners, modes and task users on a machine that is installed like the package |
//! | `running` | edits to the files of a running node |
//! | `secure_port` | stopped, untrusted and misconfigured servers behind `coordination.tls` |
//! | `machine` | wrong files, disks, permissions and units on a machine without a node |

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

/// The time within which a disk that other tests keep busy should be idle at least once.
const QUIET: Duration = Duration::from_secs(60);

/// The machine that the doctor examines: this one, with its administrator's directories replaced.
struct Machine {
    /// Directories that replace those of the same path.
    files: TempDir,
}

/// Directories that an administrator may have set up on this machine, and that must not affect a test.
const REPLACED: [&str; 4] =
    ["/etc/taskd", "/etc/systemd/system", "/usr/lib/systemd/system", "/var/lib/dpkg/info"];

/// Replaces the directories in a new mount namespace. `/run/.containerenv` marks a container, which does not control its clock.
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
    /// Creates an unconfigured machine. Returns `None` if mount namespaces are unavailable; they require root.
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

    /// Runs `taskd doctor ARGS… -o json` on the machine.
    fn doctor(&self, args: &[&str]) -> Diagnosis {
        self.doctor_by(&[], args)
    }

    /// Like `doctor`, through a wrapper command such as `setpriv` with its arguments.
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

/// The doctor's report and exit code.
#[derive(Debug)]
struct Diagnosis {
    report: Value,
    code: i32,
}

impl Diagnosis {
    /// Returns the IDs of all findings, most severe first.
    fn ids(&self) -> Vec<&str> {
        let findings = self.report["findings"].as_array().unwrap();
        findings.iter().map(|finding| finding["id"].as_str().unwrap()).collect()
    }

    /// Checks that a finding exists, and that its hint contains `remedy`.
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

    /// Checks that exactly these findings exist, with these hints.
    fn is(&self, expected: &[(&str, &str)]) {
        expected.iter().for_each(|(id, remedy)| self.has(id, remedy));
        let (mut found, mut wanted) = (self.ids(), expected.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        found.sort_unstable();
        wanted.sort_unstable();
        assert_eq!(found, wanted, "{:#}", self.report);
    }
}

/// Checks that the findings are `expected`. Retries after an unexpected `disk-slow`, because other tests can slow the disk.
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

/// Creates a directory on a disk. The default temporary directory may be in memory.
fn on_disk() -> TempDir {
    tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap()
}
