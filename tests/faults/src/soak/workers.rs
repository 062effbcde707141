//! The workers and clients of the current and released SDKs, and the check of their records.
//!
//! Python and TypeScript run the programs in `tests/workers/apps`. Their clients also submit the tasks of the
//! Rust workers, which have a kind of their own but share the locks and the records.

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
use rand::seq::SliceRandom as _;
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
        counts: ["released Python tasks", "released Python submissions"],
    },
    Sdk {
        name: "old-typescript",
        release: RELEASED,
        module: "released",
        is_python: false,
        counts: ["released TypeScript tasks", "released TypeScript submissions"],
    },
];
/// The Rust worker that is never restarted, so that its leaks accumulate.
pub(super) const STEADY_WORKER: &str = "steady-rust";
/// The name of each Rust worker, and the name under which its returned handlers are counted.
const RUST_WORKERS: [(&str, &str); 2] = [("rust", "Rust tasks"), (STEADY_WORKER, "steady Rust tasks")];
/// The kinds of the submitted tasks.
pub(super) const KINDS: [&str; 2] = ["soak.work", "rust.work"];
const STOP_FLAGS: [&str; 4] = ["--shutdown-timeout", "2s", "--kill-grace", "1s"];
/// The deadline of a worker's shutdown, whose own timeouts add up to 3 s.
const STOP_WITHIN: Duration = Duration::from_secs(30);
const START_WITHIN: Duration = Duration::from_secs(60);

/// The processes of all SDKs. Dropping this kills them.
#[derive(Debug)]
pub(super) struct Workers {
    /// The workers in the order of [`SDKS`] and [`RUST_WORKERS`], followed by the clients.
    processes: Vec<Process>,
    /// For each signal, the indices of the workers that receive it next.
    victims: BTreeMap<Signal, Vec<usize>>,
}

#[derive(Debug)]
struct Process {
    daemon: Daemon,
    command: Command,
    /// The text that a worker logs when it has connected.
    ready: Option<&'static str>,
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
        let mut command = command(sdk, &format!("{run} --name {name} --label sdk={name}"));
        command.args(STOP_FLAGS);
        let daemon = sdks.daemon(&format!("{name}-worker"));
        processes.push(Process { daemon, command, ready: Some("connected") });
    }
    for (name, _) in RUST_WORKERS {
        let mut command = sdks.rust_worker();
        command.args(["--name", name, "--app", name, "--concurrency", "32"]).args(STOP_FLAGS);
        command.env("SUITE_RECORDS", &records).env("SUITE_WORKER", name);
        let daemon = sdks.daemon(&format!("{name}-worker"));
        processes.push(Process { daemon, command, ready: Some("worker started") });
    }
    for sdk in &SDKS {
        let (reader, writer) = io::pipe()?;
        let mut command = command(sdk, if sdk.is_python { "client.py" } else { "client.mjs" });
        command.stdin(reader);
        processes.push(Process {
            daemon: sdks.daemon(&format!("{}-client", sdk.name)),
            command,
            ready: None,
        });
        inputs.push(writer);
    }
    let workers = Workers { processes, victims: BTreeMap::new() };
    Ok((workers, Submissions { dir: sdks.dir.clone(), inputs, jobs: Mutex::default() }))
}

impl Workers {
    /// Starts every process that is not running. One that has exited on its own is a violation.
    pub(super) fn supervise(&mut self, journal: &Journal) -> Result<()> {
        for process in &mut self.processes {
            let daemon = &mut process.daemon;
            if let Some(status) = daemon.ended()? {
                journal.violation(format!(
                    "Exit: {} exited ({status}): {}",
                    daemon.name(),
                    daemon.last_words()
                ));
            }
            if !daemon.runs() {
                process.start()?;
            }
        }
        Ok(())
    }

    /// Returns the process ID of each running Rust worker.
    pub(super) fn rust_pids(&self) -> BTreeMap<&'static str, i32> {
        let workers = RUST_WORKERS.into_iter().zip(&self.processes[SDKS.len()..]);
        workers.filter_map(|((name, _), process)| Some((name, process.daemon.pid().ok()?))).collect()
    }

    /// Ends a worker with a signal, starts it again, and returns its name. Every worker except the steady one
    /// receives the signal once before any is repeated.
    pub(super) fn restart(
        &mut self,
        random: &mut StdRng,
        signal: Signal,
        journal: &Journal,
    ) -> Result<String> {
        let victims = self.victims.entry(signal).or_default();
        if victims.is_empty() {
            // The last of these is the first Rust worker.
            victims.extend(0..=SDKS.len());
            victims.shuffle(random);
        }
        let process = &mut self.processes[victims.pop().context("there is no worker")?];
        let daemon = &mut process.daemon;
        daemon.signal(signal)?;
        let status = daemon.wait(STOP_WITHIN)?;
        if signal == Signal::SIGTERM && !status.is_some_and(|status| status.success()) {
            journal.violation(format!("Stop: {} ended with {status:?} after {signal}", daemon.name()));
        }
        daemon.kill()?;
        process.start()?;
        Ok(process.daemon.name().to_owned())
    }
}

impl Process {
    /// Starts the process, and waits until a worker is connected. An interpreter that is still starting would
    /// die of the next SIGTERM.
    fn start(&mut self) -> Result<()> {
        let daemon = &mut self.daemon;
        let old_bytes = fs::read(daemon.log()).map_or(0, |log| log.len());
        daemon.start(&mut self.command)?;
        let Some(ready) = self.ready else { return Ok(()) };
        Interrupt::default().poll(&format!("the connection of {}", daemon.name()), START_WITHIN, || {
            let log = fs::read(daemon.log())?;
            Ok(String::from_utf8_lossy(&log[old_bytes..]).contains(ready).then_some(()))
        })
    }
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
        // Half of the tasks require a specific worker.
        let (app, label) = if random.random_ratio(1, 3) {
            let worker = RUST_WORKERS.get(random.random_range(0..2 * RUST_WORKERS.len()));
            ("rust", worker.map(|(name, _)| format!("app={name}")))
        } else {
            let sdk = SDKS.get(random.random_range(0..2 * SDKS.len()));
            ("soak", sdk.map(|sdk| format!("sdk={}", sdk.name)))
        };
        if let Some(label) = label {
            options["require"] = json!([label]);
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
            "number": number, "app": app, "module": module, "call": "submit", "task": "work", "args": args, "options": options,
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
        records.counts.extend(RUST_WORKERS.map(|(name, count)| (count, handled.remove(name).unwrap_or(0))));
        (records.history, records.jobs) = (lines.concat(), lock(&self.jobs).clone());
        Ok(records)
    }
}
