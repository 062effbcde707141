//! Throughput and latency of durable tasks, next to what the same coordination service does raw in the same
//! run: a keeper by default, Debian's ZooKeeper with `--zookeeper debian`. A second cluster beside the first encrypts the
//! connections between its nodes, and does the same tasks in turn.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::cluster::{Choice, Cluster, Kind};
use harness::{Interrupt, process, stats};
use serde::Deserialize;
use tooling::local::{ClusterArgs, Plan};
use tooling::shell;
use tooling::workspace::{Profile, Workspace};

const RAW_WITHIN: Duration = Duration::from_secs(180);
pub(super) const LOAD_WITHIN: Duration = Duration::from_secs(600);
/// Attempts that a node runs at a time. With few, a round trip per handful of tasks is what is measured.
pub(super) const SLOTS: u32 = 64;
/// A task is three durable facts, and two commits until it starts: on ZooKeeper its rate is at least (multi ÷ 3), its start takes at
/// most two creates. The keeper is so much faster that taskd's own work is what is measured there.
const RATE_BAR: f64 = 1.0;
const LATENCY_BAR: f64 = 2.0;
/// Rate of a cluster that encrypts, as a share of the other one's.
const ENCRYPTED_BAR: f64 = 0.8;
/// Name of the node that the load program adds to a cluster.
const LOAD: &str = "bench-stamp";

/// Output of `crates/coord/examples/raw.rs`.
#[derive(Debug, Deserialize)]
struct Raw {
    single_p50_us: f64,
    single_per_s: f64,
    pipelined_per_s: f64,
    multi_creates_per_s: f64,
}

/// Output of `examples/driver/load.rs`.
#[derive(Debug, Deserialize)]
struct Load {
    tasks: u64,
    tasks_per_s: f64,
    accepted_p50_us: f64,
    started_p50_us: f64,
    started_p99_us: f64,
    finished_p50_us: f64,
}

/// Measurements of one round.
struct Round {
    raw: Raw,
    plain: Load,
    encrypted: Load,
}

pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs, tasks: u32, rounds: u32) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let (raw, load) = (example(workspace, "taskd-coord", "raw")?, driver(workspace)?);
    let plan = Plan { slots: SLOTS, ..args.plan(Profile::Release) };
    let mut plain = plan.start(workspace, &interrupt)?;
    let plan = Plan {
        base_port: plan.base_port.saturating_add(plan.nodes),
        coordination: Choice::Hosts(beside(plain.service.hosts())),
        is_encrypted: true,
        ..plan
    };
    let measured = plan.start(workspace, &interrupt).and_then(|mut encrypted| {
        let measured = measure(&plain, &encrypted, &raw, &load, tasks, rounds, &interrupt);
        let stopped = encrypted.stop();
        measured.and_then(|text| stopped.map(|_| text))
    });
    let stopped = plain.stop();
    println!("{}", measured?);
    stopped.map(drop)
}

/// Hosts and root of a second cluster on the same coordination service.
fn beside(coordination: &str) -> String {
    let (hosts, root) = coordination.split_once('/').unwrap_or((coordination, "taskd"));
    format!("{hosts}/{root}-encrypted")
}

/// Builds the load driver and returns its path.
pub(super) fn driver(workspace: &Workspace) -> Result<PathBuf> {
    example(workspace, "bench", "driver")
}

/// Builds a package's example and says where it is.
fn example(workspace: &Workspace, package: &str, name: &str) -> Result<PathBuf> {
    let args = ["build", "--release", "--package", package, "--example", name];
    shell::run(&format!("build the example {name}"), &mut workspace.cargo(&args))?;
    Ok(workspace.target.join("release/examples").join(name))
}

/// Raw writes and the tasks of both clusters in turns, so that what else the machine does hits all of them.
fn measure(
    plain: &Cluster,
    encrypted: &Cluster,
    raw: &Path,
    load: &Path,
    tasks: u32,
    rounds: u32,
    interrupt: &Interrupt,
) -> Result<String> {
    let hosts = plain.service.hosts().split('/').next().unwrap_or_default();
    let name = plain.service.kind().name();
    let certificate = encrypted.certificate(LOAD)?;
    let mut seen: Vec<Round> = Vec::new();
    for round in 1..=rounds {
        interrupt.check()?;
        println!(
            "round {round} of {rounds}: the raw writes of the {name}, then {tasks} tasks on each cluster"
        );
        let raw = json(Command::new(raw).arg(hosts), RAW_WITHIN)?;
        let on_plain = || json(&mut load_command(plain, load, tasks), LOAD_WITHIN);
        let on_encrypted = || {
            let mut command = load_command(encrypted, load, tasks);
            json(command.env("TASKD_TLS__CERT", &certificate), LOAD_WITHIN)
        };
        // What the first one leaves behind, such as warm caches, helps each of them as often.
        seen.push(if round % 2 == 0 {
            let plain = on_plain()?;
            Round { raw, plain, encrypted: on_encrypted()? }
        } else {
            let encrypted = on_encrypted()?;
            Round { raw, plain: on_plain()?, encrypted }
        });
    }
    Ok(render(name, &seen, plain.nodes.len(), crossed(encrypted)?))
}

/// Share of the newest tasks that another node than the leader has run. Only these cross a connection between nodes.
fn crossed(cluster: &Cluster) -> Result<f64> {
    let client = cluster.client();
    let leader = client.leader()?.context("nobody leads")?.node;
    let tasks = client.tasks()?;
    let ran = tasks.iter().filter_map(|task| task.attempts.last());
    let (at_home, elsewhere): (Vec<_>, Vec<_>) = ran.partition(|attempt| attempt.node == leader);
    Ok(elsewhere.len() as f64 / (at_home.len() + elsewhere.len()).max(1) as f64)
}

/// The load program on this cluster.
fn load_command(cluster: &Cluster, load: &Path, tasks: u32) -> Command {
    let addresses = cluster.client().addresses;
    let mut command = Command::new(load);
    command.arg("load");
    command.arg(addresses.join(",")).arg(tasks.to_string());
    command.arg(cluster.service.hosts()).arg(cluster.data_dir("bench"));
    command
}

/// Runs a program that prints one JSON object on its last line.
pub(super) fn json<T: serde::de::DeserializeOwned>(command: &mut Command, within: Duration) -> Result<T> {
    let output = process::output(command, within)?;
    if !output.status.success() {
        bail!("{command:?} failed ({}): {}", output.status, output.stderr.trim());
    }
    let line = output.stdout.lines().last().unwrap_or_default();
    serde_json::from_str(line).with_context(|| format!("failed to read what {command:?} printed: {line:?}"))
}

fn render(name: &str, seen: &[Round], nodes: usize, crossed: f64) -> String {
    let values = |of: &dyn Fn(&Raw, &Load) -> f64| -> Vec<f64> {
        seen.iter().map(|round| of(&round.raw, &round.plain)).collect()
    };
    let encrypted =
        |of: &dyn Fn(&Load) -> f64| -> Vec<f64> { seen.iter().map(|round| of(&round.encrypted)).collect() };
    let ratios = |of: &dyn Fn(&Load) -> f64| -> Vec<f64> {
        seen.iter().map(|round| of(&round.encrypted) / of(&round.plain)).collect()
    };
    let micros = |of: &dyn Fn(&Raw, &Load) -> f64| {
        stats::spread(&values(of), |us| format!("{} ms", stats::millis(us)))
    };
    let rate = |of: &dyn Fn(&Raw, &Load) -> f64| stats::spread(&values(of), |per_s| format!("{per_s:.0}/s"));
    let judged = |ratios: &[f64], what: &str, met: &dyn Fn(f64) -> bool| {
        let verdict = if stats::median(ratios).is_some_and(met) { ": met" } else { ": MISSED" };
        let verdict = if name == Kind::ZooKeeper.name() { verdict } else { "" };
        format!("{} × {what}{verdict}", stats::spread(ratios, |ratio| format!("{ratio:.2}")))
    };
    let per_multi = values(&|raw, load| load.tasks_per_s / (raw.multi_creates_per_s / 3.0));
    let per_create = values(&|raw, load| load.started_p50_us / raw.single_p50_us);
    let tasks = seen.first().map_or(0, |round| round.plain.tasks);
    let (rates, starts) = (ratios(&|load| load.tasks_per_s), ratios(&|load| load.started_p50_us));
    let verdict =
        if stats::median(&rates).is_some_and(|ratio| ratio >= ENCRYPTED_BAR) { "met" } else { "MISSED" };
    let spread = |ratios: &[f64]| stats::spread(ratios, |ratio| format!("{ratio:.2}"));
    let none = String::new;
    let rows = [
        [
            none(),
            "rate".to_owned(),
            "p50".to_owned(),
            format!("ratio (on ZooKeeper: {RATE_BAR:.0} at least, {LATENCY_BAR:.0} at most)"),
        ],
        [
            format!("{name}: single creates, one at a time"),
            rate(&|raw, _| raw.single_per_s),
            micros(&|raw, _| raw.single_p50_us),
            none(),
        ],
        [format!("{name}: single creates, pipelined"), rate(&|raw, _| raw.pipelined_per_s), none(), none()],
        [format!("{name}: creates in multi of 50"), rate(&|raw, _| raw.multi_creates_per_s), none(), none()],
        [
            format!("taskd: {tasks} durable noop tasks, {nodes} nodes of {SLOTS} slots"),
            rate(&|_, load| load.tasks_per_s),
            none(),
            judged(&per_multi, "(multi / 3)", &|ratio| ratio >= RATE_BAR),
        ],
        ["taskd: submit to accepted".to_owned(), none(), micros(&|_, load| load.accepted_p50_us), none()],
        [
            "taskd: submit to start".to_owned(),
            none(),
            micros(&|_, load| load.started_p50_us),
            judged(&per_create, "single create", &|ratio| ratio <= LATENCY_BAR),
        ],
        ["taskd: submit to start, p99".to_owned(), none(), micros(&|_, load| load.started_p99_us), none()],
        [
            "taskd: submit to known as finished".to_owned(),
            none(),
            micros(&|_, load| load.finished_p50_us),
            none(),
        ],
        [
            format!(
                "between encrypted nodes ({:.0} % of the tasks ran away from the leader)",
                crossed * 100.0
            ),
            stats::spread(&encrypted(&|load| load.tasks_per_s), |per_s| format!("{per_s:.0}/s")),
            none(),
            format!("{} × unencrypted ({ENCRYPTED_BAR} at least: {verdict})", spread(&rates)),
        ],
        [
            "between encrypted nodes: submit to start".to_owned(),
            none(),
            stats::spread(&encrypted(&|load| load.started_p50_us), |us| format!("{} ms", stats::millis(us))),
            format!("{} × unencrypted", spread(&starts)),
        ],
    ];
    let rows: Vec<_> = rows.into_iter().map(|row| row.to_vec()).collect();
    format!("\n{}", stats::table(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_the_ratios_to_the_raw_figures_is_judged() {
        let raw = |single_p50_us| Raw {
            single_p50_us,
            single_per_s: 2e3,
            pipelined_per_s: 1e4,
            multi_creates_per_s: 30_000.0,
        };
        let load = |tasks_per_s| Load {
            tasks: 100,
            tasks_per_s,
            accepted_p50_us: 1_000.0,
            started_p50_us: 2_500.0,
            started_p99_us: 9_000.0,
            finished_p50_us: 4_000.0,
        };
        // One round of three was slow.
        let round = |single_p50_us, per_s, encrypted_per_s| Round {
            raw: raw(single_p50_us),
            plain: load(per_s),
            encrypted: load(encrypted_per_s),
        };
        let seen = [
            round(500.0, 12_000.0, 10_800.0),
            round(500.0, 600.0, 9_000.0),
            round(2_500.0, 11_000.0, 5_500.0),
        ];
        let text = render(Kind::ZooKeeper.name(), &seen, 3, 0.66);
        assert!(text.contains("1.10 (0.06–1.20) × (multi / 3): met"), "{text}");
        assert!(text.contains("5.00 (1.00–5.00) × single create: MISSED"), "{text}");
        assert!(text.contains("0.90 (0.50–15.00) × unencrypted (0.8 at least: met)"), "{text}");
    }

    #[test]
    fn both_clusters_have_a_root_of_their_own() {
        assert_eq!(beside("zk1:2181,zk2:2181"), "zk1:2181,zk2:2181/taskd-encrypted");
        assert_eq!(beside("zk1:2181/apps/try"), "zk1:2181/apps/try-encrypted");
    }
}
