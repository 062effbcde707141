//! Runs the procedures of the guides on booted machines, and queries the results.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tooling::shell;

use super::Procedure;
use crate::guide::Step;
use crate::machines::{Debian, Disk, Machines};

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
    packages: Vec<PathBuf>,
    pub(super) machines: Machines,
}

impl Operator {
    /// Boots `count` machines that have `packages` in root's home directory. `root` is the source tree.
    pub(super) fn boot(root: &Path, debian: &Debian, packages: &[PathBuf], count: u8) -> Result<Self> {
        let machines = Machines::boot(debian, count)?;
        let operator = Self { root: root.to_owned(), packages: packages.to_vec(), machines };
        (1..=count).try_for_each(|number| operator.copy_packages(number))?;
        Ok(operator)
    }

    fn copy_packages(&self, number: u8) -> Result<()> {
        for package in &self.packages {
            let name = package.file_name().context("the package path has no file name")?;
            fs::copy(package, self.machines.file(number, "root").join(name))
                .with_context(|| format!("failed to copy {}", package.display()))?;
        }
        Ok(())
    }

    /// Cuts a machine's power, and boots a fresh one with the same name and address.
    pub(super) fn wipe(&mut self, number: u8) -> Result<()> {
        self.machines.cut_power(number)?;
        self.machines.reboot(number, Disk::Wiped)?;
        self.copy_packages(number)
    }

    /// Has every later setup command on these machines killed and repeated at each of its steps.
    pub(super) fn interrupt_setup(&self, numbers: &[u8]) -> Result<()> {
        for &number in numbers {
            fs::write(self.machines.file(number, "usr/local/bin/taskd"), include_str!("interrupt.sh"))?;
            self.run(number, "chmod 755 /usr/local/bin/taskd")?;
        }
        Ok(())
    }

    /// Reads a page in `docs/guides/`.
    pub(super) fn page(&self, name: &str) -> Result<String> {
        let path = self.root.join("docs/guides").join(name);
        fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
    }

    /// Reads a procedure. "Each machine" refers to `all`.
    pub(super) fn read(&self, procedure: Procedure, all: &[u8]) -> Result<Vec<Step>> {
        procedure.steps(&self.root, all)
    }

    /// Runs a procedure as written. Every command must succeed. "Each machine" refers to `all`.
    pub(super) fn follow(&self, procedure: Procedure, all: &[u8]) -> Result<()> {
        let Procedure(page, heading) = procedure;
        println!("== {page}: {heading}");
        let steps = self.read(procedure, all)?;
        let followed = thread::scope(|scope| {
            let mut running = None;
            let mut is_input_pending = false;
            for step in &steps {
                // The reader lets a running command finish before verifying its result.
                if step.repeats || step.keeps_running {
                    running.take().map_or(Ok(()), shell::join)?;
                }
                if step.keeps_running {
                    running = Some(scope.spawn(|| self.step(step, false)));
                } else {
                    self.step(step, step.repeats || is_input_pending)?;
                }
                // The next step uses the files that the running command is about to write.
                is_input_pending = step.keeps_running;
            }
            running.map_or(Ok(()), shell::join)
        });
        followed.with_context(|| format!("{page}: {heading}"))
    }

    pub(super) fn step(&self, step: &Step, repeats: bool) -> Result<()> {
        let Step { machines, expected, script, .. } = step;
        machines.iter().try_for_each(|&number| {
            let run = || {
                ensure!(self.show(number, script)?.contains(expected), "expected {expected:?} in the output");
                Ok(())
            };
            if repeats { eventually(run) } else { run() }
        })
    }

    /// Runs commands that must all succeed, and prints and returns their output.
    pub(super) fn show(&self, number: u8, script: &str) -> Result<String> {
        let start = Instant::now();
        println!("n{number} $ {}", script.replace('\n', "\n     "));
        let output = self.run(number, &format!("exec 2>&1; set -e -o pipefail\n{script}"))?;
        println!("{output}\n({:.1} s)", start.elapsed().as_secs_f32());
        Ok(output)
    }

    /// Runs a command, and returns whether it succeeded.
    pub(super) fn succeeds(&self, number: u8, command: &str) -> Result<bool> {
        Ok(self.machines.run(number, command, STEP_WITHIN)?.status.success())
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

    /// Runs a task on a node, by way of n1.
    pub(super) fn runs_a_task(&self, number: u8) -> Result<()> {
        self.run(1, &format!("timeout 60 taskd task submit --wait --require node=n{number} -- true"))
            .map(drop)
    }

    /// Returns the invocation IDs of `units` on each machine, which change with every restart.
    pub(super) fn invocations(&self, numbers: &[u8], units: &str) -> Result<Vec<String>> {
        numbers
            .iter()
            .map(|&number| self.run(number, &format!("systemctl show -P InvocationID {units}")))
            .collect()
    }

    /// Prints the end of each service's log on a machine.
    pub(super) fn print_log(&self, number: u8) {
        let units = "taskd-node '*zookeeper*' prometheus '*worker*'";
        let log =
            self.run(number, &format!("for unit in {units}; do journalctl -q -n 30 -u \"$unit\"; done; :"));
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
