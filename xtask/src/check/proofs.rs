//! `cargo xtask check --all`: proofs that are too long for every change. They run before each release.

use std::io::{BufRead, BufReader, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::workspace::Workspace;

/// A proof that is a command of its own.
struct Proof {
    /// Long proofs, as docs/internals/verification.md lists them.
    what: &'static str,
    command: &'static str,
    /// A variable that makes tests larger.
    with: Option<&'static str>,
}

const fn proof(what: &'static str, command: &'static str) -> Proof {
    Proof { what, command, with: None }
}

const PROOFS: &[Proof] = &[
    proof("Tests that need a JVM or the whole machine, and full-size simulations", "cargo xtask test --long"),
    proof("Integration tests on Debian's ZooKeeper", "cargo xtask test --zookeeper"),
    proof("Web UI in Chromium", "cargo xtask acceptance page"),
    proof("HTTP API against its OpenAPI document", "cargo xtask conformance http"),
    proof("nginx, HAProxy, Prometheus and generated clients", "cargo xtask conformance interop"),
    proof("Imported crontabs against Debian's cron", "cargo xtask conformance cron"),
    proof(
        "Imported keepalived configurations against Debian's keepalived",
        "cargo xtask conformance keepalived",
    ),
    proof("kazoo's test suite against the keeper", "cargo xtask conformance kazoo"),
    proof("Failover demo from the README", "cargo xtask run --demo"),
    Proof {
        what: "Upgrade from each release and back, with 1,000 tasks and a schedule",
        command: "cargo xtask test -E 'test(/^released::upgrade/)'",
        with: Some("TASKD_UPGRADE_FULL"),
    },
    Proof {
        what: "Shutdown at every await point",
        command: "cargo xtask test -E 'package(taskd)&test(/^sweep::/)'",
        with: Some("TASKD_SWEEP_FULL"),
    },
    proof("SIGTERM at arbitrary times, on a production build", "cargo xtask acceptance stop-anytime"),
    proof("Enable ZooKeeper credentials on a running cluster", "cargo xtask acceptance acl-rollout"),
    proof("systemd unit and task-wide resource limits", "cargo xtask acceptance systemd"),
    proof("Package upgrade and downgrade with running tasks, and purge", "cargo xtask acceptance package"),
    proof("Installation guide, executed on three clean machines", "cargo xtask acceptance install"),
    proof("Container image and Compose example, without a container engine", "cargo xtask acceptance image"),
    proof(
        "Enable TLS, rotate and revoke certificates on a running cluster",
        "cargo xtask acceptance encryption",
    ),
    proof("500 network and node faults", "cargo xtask faults --parts network --faults 500"),
    proof("100 runs of the virtual IP scenarios", "cargo xtask faults --parts vips --runs 100"),
    proof("10,000 tasks under faults", "cargo xtask faults --parts tasks --tasks 10000"),
    proof(
        "10,000 tasks under faults, retaining only ten",
        "cargo xtask faults --parts tasks --tasks 10000 --retention 10",
    ),
    proof(
        "Scheduled pipelines and notifications under faults",
        "cargo xtask faults --parts jobs --runs 500 --retention 10",
    ),
    proof("Cost of a step in large runs", "cargo xtask bench jobs"),
    proof("Archive in SeaweedFS under faults", "cargo xtask faults --parts history"),
    proof("Throughput with the archive, and queries on five million records", "cargo xtask bench history"),
    proof("Progress during each partial failure", "cargo xtask faults --parts progress"),
    proof(
        "Progress sample with each progress mechanism disabled",
        "cargo xtask faults --parts progress --each-bug",
    ),
    proof("Five minutes without ZooKeeper", "cargo xtask faults --parts outage"),
    proof("200 outages combined with other faults", "cargo xtask faults --parts failsafe --runs 200"),
    proof("Model check of the election with large bounds", "cargo xtask faults --parts model"),
    proof("Detection of planted bugs", "cargo xtask faults --parts planted"),
    proof(
        "10,000 worker tasks through HAProxy under faults",
        "cargo xtask test --workers --long test_faults.py",
    ),
    proof(
        "1,000 workers, and fairness with 100,000 queued tasks",
        "cargo xtask test --workers --long test_scale.py",
    ),
    proof("2,000 tasks while leaders and runners are killed", "cargo xtask acceptance chaos"),
    proof(
        "Differential test of the keeper and ZooKeeper, one million operations",
        "cargo xtask conformance differential --ops 1000000",
    ),
    proof("Keeper recovery from 1,000 kills", "cargo xtask conformance crash --kills 1000"),
];

/// Runs every proof, also after one has failed, and prints the rows of docs/internals/verification.md.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    for proof in PROOFS {
        println!("== {}", proof.command);
        let result = proof.run(workspace).unwrap_or_else(|error| {
            eprintln!("FAILED: {error:#}");
            failed.push(proof.command);
            format!("**failed**: {error:#}")
        });
        let command = proof.with.map_or_else(String::new, |name| format!("{name}=1 ")) + proof.command;
        rows.push(format!("| {} | `{command}` | {result} |", proof.what));
    }
    println!("\n| Suite | Command | Last result |\n|---|---|---|\n{}", rows.join("\n"));
    if failed.is_empty() { Ok(()) } else { bail!("suites failed: {}", failed.join("; ")) }
}

impl Proof {
    /// Runs it and passes on what it prints. Returns the last line, which says how it went.
    fn run(&self, workspace: &Workspace) -> Result<String> {
        let words: Vec<_> = self.command.split(' ').skip(1).map(|word| word.trim_matches('\'')).collect();
        let mut command = workspace.cargo(&words);
        if let Some(name) = self.with {
            command.env(name, "1");
        }
        last_line(&mut command)
    }
}

fn last_line(command: &mut Command) -> Result<String> {
    // Nextest's summary comes on stderr.
    let (reader, writer) = std::io::pipe().context("failed to create a pipe")?;
    command.stdin(Stdio::null()).stderr(writer.try_clone()?).stdout(writer);
    let mut child = command.spawn().with_context(|| format!("failed to start {command:?}"))?;
    // What is kept here of the pipe would hold it open.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut last = String::new();
    for line in BufReader::new(reader).lines() {
        let line = line.context("failed to read the suite's output")?;
        writeln!(std::io::stdout(), "{line}")?;
        if line.chars().any(char::is_alphanumeric) {
            line.trim().clone_into(&mut last);
        }
    }
    let status = child.wait().context("failed to wait for the suite")?;
    if status.success() { Ok(last) } else { bail!("{status}: {last}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_with_words_is_the_result_and_a_failure_is_one() {
        let sh = |script: &str| last_line(Command::new("sh").args(["-c", script]));
        assert_eq!(sh("echo one; echo '  2 of 2 ' >&2; echo; echo ---").unwrap(), "2 of 2");
        let failed = sh("echo no; exit 3").unwrap_err().to_string();
        assert!(failed.contains("3: no"), "{failed}");
    }

    /// The manual has a row with the last result of each.
    #[test]
    fn the_manual_shows_every_proof() {
        let page = include_str!("../../../docs/internals/verification.md");
        for proof in PROOFS {
            assert!(page.contains(proof.what) && page.contains(proof.command), "{}", proof.command);
        }
    }
}
