//! Runs the procedures of the guides on booted machines, and queries the results.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Procedure;
use crate::guide::Step;
use crate::machines::{Debian, Machines};

/// Timeout of one step. Installing Java and ZooKeeper took 90 s on two busy cores.
const STEP_WITHIN: Duration = Duration::from_secs(400);
/// Time for which a check is repeated. It exceeds the longest fence.
const SETTLED_WITHIN: Duration = Duration::from_secs(150);
/// Pause between two repetitions of a check.
const RETRY: Duration = Duration::from_secs(1);

/// A reader of the guides, with root access to the machines.
#[derive(Debug)]
pub(super) struct Operator {
    root: PathBuf,
    pub(super) machines: Machines,
}

impl Operator {
    /// Boots `count` machines that have `package` in root's home directory. `root` is the root of the source tree.
    pub(super) fn boot(root: &Path, debian: &Debian, package: &Path, count: u8) -> Result<Self> {
        let machines = Machines::boot(debian, count)?;
        let name = package.file_name().context("the package path has no file name")?;
        for number in 1..=count {
            fs::copy(package, machines.file(number, "root").join(name))
                .with_context(|| format!("failed to copy {}", package.display()))?;
        }
        Ok(Self { root: root.to_owned(), machines })
    }

    /// Runs a procedure as written. Every command must succeed. `all` are the machines that "each machine" refers to.
    pub(super) fn follow(&self, procedure: Procedure, all: &[u8]) -> Result<()> {
        let Procedure(page, heading) = procedure;
        println!("== {page}: {heading}");
        for Step { machines, repeats, expected, script } in procedure.steps(&self.root, all)? {
            for number in machines {
                let start = Instant::now();
                println!("n{number} $ {}", script.replace('\n', "\n     "));
                let script = format!("exec 2>&1; set -e -o pipefail\n{script}");
                let run = || {
                    let output = self.machines.done(number, &script, STEP_WITHIN)?;
                    ensure!(output.contains(expected), "expected {expected:?} in the output: {output}");
                    Ok(output)
                };
                let output = if repeats { eventually(run) } else { run() };
                let output = output.inspect_err(|_| self.print_log(number));
                let output = output.with_context(|| format!("{page}: {heading}"))?;
                println!("{output}({:.1} s)", start.elapsed().as_secs_f32());
            }
        }
        Ok(())
    }

    /// Runs a command that must succeed, and returns its trimmed output.
    pub(super) fn run(&self, number: u8, command: &str) -> Result<String> {
        Ok(self.machines.done(number, command, STEP_WITHIN)?.trim().to_owned())
    }

    /// Runs a command that must succeed, and parses its output.
    pub(super) fn json(&self, number: u8, command: &str) -> Result<Value> {
        serde_json::from_str(&self.run(number, command)?)
            .with_context(|| format!("`{command}` printed no JSON"))
    }

    /// Waits until the cluster is healthy and has exactly these members, and returns its status.
    pub(super) fn healthy(&self, members: &[u8]) -> Result<Value> {
        let expected: Vec<_> = members.iter().map(|number| format!("n{number}")).collect();
        eventually(|| {
            let status = self.json(members[0], "taskd cluster status -o json")?;
            let mut found: Vec<_> =
                items(&status["members"]).filter_map(|member| member["node"].as_str()).collect();
            found.sort_unstable();
            ensure!(found == expected, "expected the members {expected:?}, found {found:?}");
            Ok(status)
        })
    }

    fn print_log(&self, number: u8) {
        let log = self.run(
            number,
            "journalctl --no-pager --lines 40 --unit taskd-node --unit zookeeper --unit prometheus",
        );
        eprintln!("log of n{number}:\n{}", log.unwrap_or_else(|error| format!("{error:#}")));
    }
}

/// Repeats `check` until it succeeds. Returns its last error on timeout.
pub(super) fn eventually<T>(check: impl Fn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + SETTLED_WITHIN;
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY),
            result => return result,
        }
    }
}

/// Iterates over a JSON array. Other values have no items.
pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
