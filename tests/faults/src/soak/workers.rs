//! A worker and a client of each current and released SDK, which run the programs in `tests/workers/apps`, and the check of their records.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, PipeWriter, Write as _};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result};
use checkers::tasks::Job;
use harness::{Daemon, Interrupt, lock};
use nix::sys::signal::Signal;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::checks::{Counts, complete_lines};
use super::sdks::{CURRENT, RELEASED, Sdks};
use crate::installed::journal::Journal;

#[derive(Debug)]
struct Sdk {
    name: &'static str,
    release: &'static str,
    /// The program that defines the task `work`.
    module: &'static str,
    is_python: bool,
    /// The names under which its returned handlers and its acknowledged submissions are counted.
    counts: [&'static str; 2],
}

const SDKS: [Sdk; 4] = [
    Sdk {
        name: "python",
        release: CURRENT,
        module: "handlers",
        is_python: true,
        counts: ["Python tasks", "Python submissions"],
    },
    Sdk {
        name: "typescript",
        release: CURRENT,
        module: "handlers",
        is_python: false,
        counts: ["TypeScript tasks", "TypeScript submissions"],
    },
    Sdk {
        name: "old-python",
        release: RELEASED,
        module: "released",
        is_python: true,
        counts: ["0.5.0 Python tasks", "0.5.0 Python submissions"],
    },
    Sdk {
        name: "old-typescript",
        release: RELEASED,
        module: "released",
        is_python: false,
        counts: ["0.5.0 TypeScript tasks", "0.5.0 TypeScript submissions"],
    },
];
/// The deadline of a worker's shutdown, whose own timeouts add up to 3 s.
const STOP_WITHIN: Duration = Duration::from_secs(30);
const START_WITHIN: Duration = Duration::from_secs(60);

/// The processes of all SDKs. Dropping this kills them.
#[derive(Debug)]
pub(super) struct Workers {
    /// The workers in the order of [`SDKS`], followed by the clients.
    processes: Vec<(Daemon, Command)>,
}

/// The submissions to the clients.
#[derive(Debug)]
pub(super) struct Submissions {
    dir: PathBuf,
    inputs: Vec<PipeWriter>,
    /// The task `wN` is at index N.
    jobs: Mutex<Vec<Job>>,
}

/// The records of the clients and the handlers, in the format of the task checker.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) jobs: Vec<Job>,
    pub(super) history: String,
    /// The number of each acknowledged task.
    pub(super) acknowledged: BTreeMap<String, u64>,
    /// The task and attempt of each handler that has returned.
    pub(super) returned: BTreeSet<(String, u64)>,
    pub(super) counts: Counts,
}

/// Prepares the workers and the clients. Starts no process.
pub(super) fn prepare(sdks: &Sdks) -> Result<(Workers, Submissions)> {
    // The handlers create many files beside their records, so only a link is among the retained files at the top.
    let records = sdks.dir.join(CURRENT).join("apps/records");
    fs::write(&records, "")?;
    fs::hard_link(&records, sdks.dir.join("workers.records"))?;
    let command = |sdk: &Sdk, line: &str| {
        let mut command = sdks.command(sdk.release, if sdk.is_python { "python3" } else { "node" });
        command.args(line.split(' ')).env("SUITE_RECORDS", &records);
        command.env("SUITE_APP", "soak").env("SUITE_WORKER", sdk.name);
        command
    };
    let (mut processes, mut inputs) = (Vec::new(), Vec::new());
    for sdk @ Sdk { name, module, .. } in &SDKS {
        let run = match sdk.is_python {
            true => format!("-m taskd_worker run {module}:app"),
            false => format!("node_modules/taskd-worker/dist/cli.js run {module}.mjs"),
        };
        let line = format!("{run} --name {name} --label sdk={name} --shutdown-timeout 2s --kill-grace 1s");
        processes.push((sdks.daemon(&format!("{name}-worker")), command(sdk, &line)));
    }
    for sdk in &SDKS {
        let (reader, writer) = io::pipe()?;
        let mut command = command(sdk, if sdk.is_python { "client.py" } else { "client.mjs" });
        command.stdin(reader);
        processes.push((sdks.daemon(&format!("{}-client", sdk.name)), command));
        inputs.push(writer);
    }
    Ok((Workers { processes }, Submissions { dir: sdks.dir.clone(), inputs, jobs: Mutex::default() }))
}

impl Workers {
    /// Starts every process that is not running. One that has exited on its own is a violation.
    pub(super) fn supervise(&mut self, journal: &Journal) -> Result<()> {
        for (index, (daemon, command)) in self.processes.iter_mut().enumerate() {
            if let Some(status) = daemon.ended()? {
                journal.violation(format!(
                    "Exit: {} exited ({status}): {}",
                    daemon.name(),
                    daemon.last_words()
                ));
            }
            match daemon.runs() {
                true => {}
                false if index < SDKS.len() => start_worker(daemon, command)?,
                false => daemon.start(command)?,
            }
        }
        Ok(())
    }

    /// Ends a random worker with a signal, and starts it again. Returns its name.
    pub(super) fn restart(
        &mut self,
        random: &mut StdRng,
        signal: Signal,
        journal: &Journal,
    ) -> Result<String> {
        let (daemon, command) = &mut self.processes[random.random_range(0..SDKS.len())];
        daemon.signal(signal)?;
        let status = daemon.wait(STOP_WITHIN)?;
        if signal == Signal::SIGTERM && !status.is_some_and(|status| status.success()) {
            journal.violation(format!("Stop: {} ended with {status:?} after {signal}", daemon.name()));
        }
        daemon.kill()?;
        start_worker(daemon, command)?;
        Ok(daemon.name().to_owned())
    }
}

/// Starts a worker, and waits until it is connected. An interpreter that is still starting would die of the next SIGTERM.
fn start_worker(daemon: &mut Daemon, command: &mut Command) -> Result<()> {
    let old_bytes = fs::read(daemon.log()).map_or(0, |log| log.len());
    daemon.start(command)?;
    Interrupt::default().poll(&format!("the connection of {}", daemon.name()), START_WITHIN, || {
        let log = fs::read(daemon.log())?;
        Ok(String::from_utf8_lossy(&log[old_bytes..]).contains("connected").then_some(()))
    })
}

impl Submissions {
    /// Asks a client to submit one task. Some tasks share locks, fail once, or run for longer than a lease.
    pub(super) fn submit(&self, random: &mut StdRng) -> Result<()> {
        let mut options = json!({ "retries": 100, "retry_backoff": "200ms", "retry_backoff_max": "1s" });
        let mut job = Job { retries: 100, ..Job::default() };
        let ms = match random.random_range(0..100) {
            0..2 => 15_000,
            2..10 => 1_000,
            _ => 40,
        };
        if ms < 15_000 && random.random_ratio(1, 5) {
            let key = format!("soak.lock-{}", random.random_range(0..4));
            options["lock"] = json!(key);
            job.limits.push((key, 1));
        }
        if let Some(sdk) = SDKS.get(random.random_range(0..2 * SDKS.len())) {
            options["require"] = json!([format!("sdk={}", sdk.name)]);
        }
        let number = {
            let mut jobs = lock(&self.jobs);
            job.name = format!("w{}", jobs.len());
            jobs.push(job);
            jobs.len() - 1
        };
        let args = json!([number, ms, u8::from(random.random_ratio(1, 10))]);
        let (module, mut input) = (SDKS[number % SDKS.len()].module, &self.inputs[number % SDKS.len()]);
        let request = json!({
            "number": number, "app": "soak", "module": module, "call": "submit", "task": "work", "args": args, "options": options,
        });
        input.write_all(format!("{request}\n").as_bytes()).context("failed to write to a client")
    }

    /// Reads the responses of the clients and the records of the handlers.
    pub(super) fn records(&self) -> Result<Records> {
        let mut records = Records::default();
        let mut lines = Vec::new();
        for Sdk { name, counts: [_, submissions], .. } in SDKS {
            let log = fs::read_to_string(self.dir.join(format!("{name}-client.log"))).unwrap_or_default();
            let before = lines.len();
            for response in log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
                if let Some((number, id)) = response["number"].as_u64().zip(response["value"].as_str()) {
                    lines.push(format!("A w{number} {id}\n"));
                    records.acknowledged.insert(id.to_owned(), number);
                }
            }
            records.counts.push((submissions, lines.len() - before));
        }
        let (text, mut handled) = (complete_lines(&self.dir.join("workers.records"))?, BTreeMap::new());
        for line in text.lines() {
            let [event, id, attempt, sdk, _, at_ns] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                // The checker reports it as malformed.
                lines.push(format!("{line}\n"));
                continue;
            };
            let kind = match event {
                "start" => "S",
                "end" => "E",
                _ => "P",
            };
            if kind == "E" {
                records.returned.insert((id.to_owned(), attempt.parse()?));
                *handled.entry(sdk).or_default() += 1;
            }
            let job = records
                .acknowledged
                .get(id)
                .map_or_else(|| "unacknowledged".to_owned(), |number| format!("w{number}"));
            lines.push(format!(
                "{kind} {id} {attempt} {job} {} {sdk} 0\n",
                at_ns.parse::<u64>()? / 1_000_000_000
            ));
        }
        records.counts.extend(SDKS.map(|sdk| (sdk.counts[0], handled.remove(sdk.name).unwrap_or(0))));
        (records.history, records.jobs) = (lines.concat(), lock(&self.jobs).clone());
        Ok(records)
    }
}
