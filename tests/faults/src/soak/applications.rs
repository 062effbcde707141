//! Runs `tests/workers/soak`, which produces and checks failing backlogs, crashing handlers, the outbox,
//! workflows, Celery calls, large values and live output.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, Interrupt, process};
use nix::sys::signal::Signal;
use serde::Deserialize;
use tooling::install::Unpacked;
use tooling::workspace::{Profile, Workspace};

use super::checks::Counts;
use super::history::COPY;
use super::sdks::{CURRENT, Sdks};

/// The name of the process, its log and its directory.
const NAME: &str = "applications";
const OLD_PYTHON_RELAY: &str = "rows of the released Python relay";
const OLD_TYPESCRIPT_RELAY: &str = "rows of the released TypeScript relay";
/// The counts that the program must report.
const COUNTS: [&str; 35] = [
    "recoveries from a backlog",
    "successes during a backlog",
    "crashing handlers",
    "survivors of a crash",
    "outbox rows",
    "rollbacks",
    "workflows",
    "signals",
    "messages",
    "children",
    OLD_PYTHON_RELAY,
    OLD_TYPESCRIPT_RELAY,
    "rows of the Python relay",
    "rows of the TypeScript relay",
    "Celery early acks",
    "Celery late acks",
    "Celery retries",
    "Celery chains",
    "Celery chords",
    "large values in Python",
    "large values in TypeScript",
    "pipelines of large values in Python",
    "pipelines of large values in TypeScript",
    "small values on the released Python worker",
    "small values on the released TypeScript worker",
    "complete streams in Python",
    "complete streams in TypeScript",
    "complete streams of steps in Python",
    "complete streams of steps in TypeScript",
    "live logs in Python",
    "live logs in TypeScript",
    "resumed functions in Python",
    "resumed functions in TypeScript",
    "replayed functions in Python",
    "replayed functions in TypeScript",
];
/// The workers that the program never restarts, so that their leaks accumulate.
pub(super) const STEADY_WORKERS: [&str; 6] = [
    "values-python",
    "values-typescript",
    "output-python",
    "output-typescript",
    "parking-python",
    "parking-typescript",
];
const START_WITHIN: Duration = Duration::from_secs(120);
/// The deadline of the program's exit. The program waits up to three minutes for pending work.
const FINISH_WITHIN: Duration = Duration::from_secs(360);

/// The program and its requirements. Dropping this kills the program, and removing the network kills its children.
#[derive(Debug)]
pub(super) struct Applications {
    daemon: Daemon,
    dir: PathBuf,
}

/// An interpreter with psycopg and Celery, the PostgreSQL server, and the Rust worker.
#[derive(Debug)]
pub(super) struct Tools {
    python: PathBuf,
    postgres: Unpacked,
    pub(super) rust_worker: PathBuf,
}

impl Tools {
    pub(super) fn install(workspace: &Workspace) -> Result<Self> {
        let python = tooling::sdk::python(workspace)?;
        let rust_worker = workspace.build("suite-worker", Profile::Dev)?;
        ensure!(rust_worker.exists(), "{} has not been built", rust_worker.display());
        Ok(Self { python, postgres: Unpacked::postgres(workspace)?, rust_worker })
    }
}

impl Applications {
    /// Starts the outbox, and waits until both released relays have submitted rows.
    pub(super) fn start(sdks: &Sdks, tools: &Tools, seed: u64, interrupt: &Interrupt) -> Result<Self> {
        let (dir, mut command) = (sdks.dir.clone(), sdks.command(CURRENT, &tools.python));
        File::options().create(true).append(true).open(dir.join(COPY))?;
        command.current_dir(dir.join(CURRENT).join("tests/workers"));
        command.args(["-m", "soak", "--seed", &seed.to_string(), "--directory"]).arg(dir.join(NAME));
        command.arg("--archived").arg(dir.join(COPY)).arg("--postgres").arg(tools.postgres.path(""));
        // The program withholds the variables of taskd from its children.
        command.env("SSL_CERT_FILE", &sdks.certificate).env("NODE_EXTRA_CA_CERTS", &sdks.certificate);
        // PostgreSQL's data is then removed with the run's directory, even if the program is killed.
        command.env("TMPDIR", &dir);
        let mut daemon = sdks.daemon(NAME);
        daemon.start(&mut command)?;
        interrupt.poll("rows from the released relays", START_WITHIN, || {
            ensure!(daemon.ended()?.is_none(), "{NAME} exited: {}", daemon.last_words());
            let (counts, _) = results(&dir);
            let is_idle =
                counts.contains(&(OLD_PYTHON_RELAY, 0)) || counts.contains(&(OLD_TYPESCRIPT_RELAY, 0));
            Ok((!is_idle).then_some(()))
        })?;
        Ok(Self { daemon, dir })
    }

    /// Starts the remaining loads. The upgrade must have finished.
    pub(super) fn start_remaining(&self) -> Result<()> {
        self.daemon.signal(Signal::SIGUSR1)
    }

    /// Stops the loads, and waits for their final check. The archive must be read meanwhile.
    pub(super) fn finish(mut self, interrupt: &Interrupt) -> Result<()> {
        self.daemon.signal(Signal::SIGTERM)?;
        let status = interrupt.until(FINISH_WITHIN, || self.daemon.ended())?;
        // Only the files at the top are retained after a failure.
        let mut tar = Command::new("tar");
        let saved =
            process::run(tar.args(["-czf", &format!("{NAME}.tar.gz"), NAME]).current_dir(&self.dir), "");
        let status = status.with_context(|| format!("{NAME} did not exit within {FINISH_WITHIN:?}"))?;
        ensure!(status.success(), "{NAME} exited ({status}): {}", self.daemon.last_words());
        saved.map(drop)
    }
}

/// Returns the process ID of one of the [`STEADY_WORKERS`] of the run in `dir`, once it has started.
pub(super) fn steady_pid(dir: &Path, worker: &str) -> Option<i32> {
    fs::read_to_string(dir.join(NAME).join("steady").join(worker)).ok()?.parse().ok()
}

/// A line of the program's log.
#[derive(Debug, Default, Deserialize)]
struct Check {
    counts: BTreeMap<String, usize>,
    /// The violations that no earlier line contains.
    violations: Vec<String>,
}

/// Returns the latest counts and all violations of the run in `dir`.
pub(super) fn results(dir: &Path) -> (Counts, Vec<String>) {
    // The log does not exist before the program has started.
    parse(&String::from_utf8_lossy(&fs::read(dir.join(format!("{NAME}.log"))).unwrap_or_default()))
}

fn parse(log: &str) -> (Counts, Vec<String>) {
    let mut all = Check::default();
    for check in log.lines().filter_map(|line| serde_json::from_str::<Check>(line).ok()) {
        all.counts = check.counts;
        all.violations.extend(check.violations);
    }
    (COUNTS.map(|name| (name, all.counts.get(name).copied().unwrap_or(0))).into(), all.violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_accumulate_and_unreported_counts_are_zero() {
        let log = r#"{"counts": {"workflows": 1}, "violations": ["first"]}
            a warning
            {"counts": {"workflows": 2}, "violations": ["second"]}
            {"counts": {"workflows": 3"#;
        let (counts, violations) = parse(log);
        assert!(counts.contains(&("workflows", 2)) && counts.contains(&("rollbacks", 0)), "{counts:?}");
        assert_eq!(violations, ["first", "second"]);
    }
}
