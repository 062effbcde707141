//! One seeded run: injects the faults of a plan, repairs them, and checks the observations.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use checkers::tasks::Rule;
use harness::Interrupt;
use harness::cluster::{Kind, NodeConfig};
use nix::sys::signal::Signal;

use super::change::Change;
use super::operator;
use super::plan::{NEW_NODE, Outage, Plan, Step, UNDISTURBED_MS};
use super::site::{Attempt, Site, TOLERANT};
use crate::node::{PORT, Program};
use crate::time::{between, boot_ns};
use crate::vips::cluster::Services;
use crate::vips::ground::{ASKED, Ground, VIPS};
use crate::vips::observer::Observer;
use crate::vips::record::Record;

const MS: u64 = 1_000_000;
const FENCE_MS: u64 = 6_000;
const TOLERANCE: &str = "5s";
/// The time after which an address has left the kernel unless promises keep it: the lease, the grace period, and a margin.
const LEASE_MS: u64 = 4_500;
/// The interval at which the addresses of all nodes are read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which exited daemons are restarted and a command is tried again, while the faults last.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The names of the events that prove that the runs exercise failsafe mode, in the order of [`Outcome::counts`].
pub(super) const COUNTS: [&str; 10] = [
    "services kept beyond the lease",
    "attempts kept beyond the fence by promises",
    "attempts kept by their tolerance",
    "takeovers of services",
    "replaced attempts",
    "leader changes",
    "joins",
    "releases during the faults",
    "recoveries by the command in the status",
    "services kept while a machine was out",
];

/// The result of a run.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) violations: Vec<String>,
    pub(super) counts: [usize; COUNTS.len()],
    /// True if an address was on two nodes.
    pub(super) has_double_address: bool,
    /// True if attempts of one task or one lock overlapped.
    pub(super) has_overlap: bool,
    /// True if every service and attempt survived the part of a total outage in which there was no other fault.
    pub(super) kept_everything: bool,
    pub(super) notes: Vec<String>,
}

/// Runs a plan on a new cluster in `dir`. `number` distinguishes its network from those of concurrent runs.
pub(super) fn run(
    plan: &Plan,
    number: usize,
    dir: &Path,
    program: &Program,
    interrupt: &Interrupt,
) -> Result<Outcome> {
    let ground = Ground::create(number, 4, 1)?;
    // A node that probes for a conflict would otherwise find a second holder, and hide that the promises have failed.
    let ports = ground.nodes.iter().map(|(name, _)| format!("link set {name}s nomaster\n"));
    ground.net.ip("net", &ports.collect::<String>())?;
    let eyes = Observer::addresses(&ground, SAMPLE_INTERVAL)?;
    let configure = |config: &mut NodeConfig| {
        config.set("node.slots", "16");
        config.unset("tasks.heartbeat");
        config.set_quoted("tasks.fence_after", format!("{FENCE_MS}ms"));
        config.set_quoted("tasks.restart_extension", "4s");
        config.set_quoted("tasks.on_stop", if plan.leaves_tasks { "leave" } else { "kill" });
    };
    let kind = if plan.has_zookeeper { Kind::ZooKeeper } else { Kind::Keeper };
    let mut site = Site::start(ground, dir, (program, kind), &configure, interrupt)?;
    site.load(Services::Both, Some(TOLERANCE), &eyes)?;
    site.query(
        &["cluster", "handover", "--to", &site.cluster.nodes[plan.leader].name],
        Duration::from_secs(10),
    );
    let early = plan.maintenance.filter(|maintenance| maintenance.is_early);
    if let Some(maintenance) = early {
        operator::take_out(&mut site, maintenance.node, &eyes)?;
    }
    let epoch = |site: &Site| site.status()["leader"]["epoch"].as_u64().unwrap_or_default();
    let first_epoch = epoch(&site);

    let restores = plan.change == Some(Change::Restore);
    if restores {
        operator::save_snapshot(&mut site)?;
    }

    begin(&mut site, plan.outage)?;
    let (begun_ns, begun) = (boot_ns(), SystemTime::now());
    let releases = inject(&mut site, plan, begun_ns)?;
    let repaired_ns = repair(&mut site, plan)?;
    let (mut outcome, mut commands, mut failed) = (Outcome::default(), BTreeSet::new(), BTreeSet::new());
    if let Some(maintenance) = plan.maintenance {
        outcome.violations.extend(operator::bring_back(&mut site, maintenance.node)?.err());
    }
    let recovered = operator::recover(&mut site, plan, &eyes, &mut commands, &mut failed)?;
    let with: String = commands.iter().map(|line| format!(" with `{line}`")).collect();
    match &recovered {
        Ok(()) => outcome.notes.push(format!("recovered in {:.1?}{with}", between(repaired_ns, boot_ns()))),
        Err(reason) => outcome.violations.push(format!("no recovery after the repair{with}: {reason}")),
    }
    // A command that fails may still have released some of its nodes.
    outcome.notes.extend(failed.difference(&commands).map(|line| format!("`{line}` failed")));
    if commands.len() > 1 {
        outcome.violations.push(format!("the recovery needed more than one command: {commands:?}"));
    }
    // A restore skips epochs.
    let changes = if restores { 0 } else { usize::try_from(epoch(&site).saturating_sub(first_epoch))? };
    let (report, _) = site.finish(&mut outcome.violations)?;
    outcome.has_overlap = report.breaks(Rule::Overlap) || report.breaks(Rule::KeyOverfull);
    if recovered.is_ok() {
        let healthy = match operator::retire(&mut site, plan)? {
            Ok(()) => site.held(&eyes)?,
            error => error,
        };
        outcome.violations.extend(healthy.err().map(|reason| format!("not healthy in the end: {reason}")));
    }
    outcome.notes.extend(site.exits.iter().cloned());

    let (record, attempts) = (eyes.record()?, site.attempts()?);
    for (vip, address) in VIPS.iter().enumerate() {
        let overlap = record.overlap(vip);
        if !overlap.is_zero() {
            outcome.has_double_address = true;
            outcome.violations.push(format!("{address} was on two nodes for {overlap:.2?}"));
        }
    }
    let kept =
        |services_ms, attempts_ms| kept(plan, &record, &attempts, begun_ns, (services_ms, attempts_ms));
    let (services, promised) = kept(LEASE_MS, FENCE_MS + 1_000);
    outcome.kept_everything = kept(UNDISTURBED_MS, UNDISTURBED_MS - 500) == (ASKED.len(), NEW_NODE);
    let replaced = attempts.iter().filter(|it| !it.is_finished).count();
    let joins = usize::from(plan.in_service.contains(&NEW_NODE));
    outcome.counts = [
        services,
        promised,
        tolerated(&attempts),
        takeovers(&record),
        replaced,
        changes,
        joins,
        releases,
        commands.len(),
        if early.is_some() { services } else { 0 },
    ];

    let sights = record
        .sights
        .iter()
        .map(|it| format!("{:.2} {:?}\n", (it.at_ns as f64 - begun_ns as f64) / 1e9, it.has));
    let (begun, uptime) = (humantime::format_rfc3339_millis(begun), begun_ns as f64 / 1e9);
    let header =
        format!("{plan}\nbegan at {begun}, uptime {uptime:.2}; the addresses of each node, as a bit mask:\n");
    std::fs::write(dir.join("timeline"), header + &sights.collect::<String>())?;
    Ok(outcome)
}

fn begin(site: &mut Site, outage: Outage) -> Result<()> {
    let cluster = &mut site.cluster;
    match outage {
        Outage::Killed => cluster.servers.kill(),
        Outage::Paused => cluster.servers[0].process.signal(Signal::SIGSTOP),
        Outage::Cut(_) => (0..NEW_NODE)
            .filter(|node| outage.affects(*node))
            .try_for_each(|node| cluster.ground.cut_servers(node)),
    }
}

/// Applies the steps of a plan until its end. Returns the number of nodes that were released.
fn inject(site: &mut Site, plan: &Plan, begun_ns: u64) -> Result<usize> {
    let (mut unreleased, mut releases) = (Vec::<String>::new(), 0);
    // The action and the node of a `taskd maintenance` command that has not succeeded yet.
    let mut maintenance: Option<(&str, String)> = None;
    for (at_ms, step) in plan.steps.iter().copied().chain([(plan.end_ms, Step::Unblock)]) {
        let remaining = || between(boot_ns(), begun_ns + at_ms * MS);
        while remaining() > RETRY_INTERVAL {
            site.cluster.interrupt.sleep(RETRY_INTERVAL)?;
            site.supervise()?;
            let before = unreleased.len();
            unreleased.retain(|name| !site.succeeds(&["node", "release", name], RETRY_INTERVAL));
            releases += before - unreleased.len();
            maintenance.take_if(|(action, name)| {
                site.succeeds(&["maintenance", action, name, "--no-wait"], RETRY_INTERVAL)
            });
        }
        site.cluster.interrupt.sleep(remaining())?;
        match step {
            Step::Release(node) => unreleased.push(site.machines[node].name.clone()),
            Step::TakeOut(node) => maintenance = Some(("enter", site.machines[node].name.clone())),
            Step::BringBack(node) => maintenance = Some(("exit", site.machines[node].name.clone())),
            _ => {}
        }
        apply(site, step)?;
    }
    Ok(releases)
}

/// Ends the outage, reconnects and starts the machines in service, and returns the time.
fn repair(site: &mut Site, plan: &Plan) -> Result<u64> {
    apply(site, Step::EndOutage)?;
    for &node in &plan.in_service {
        site.isolate(node, false)?;
        site.start_daemon(node)?;
    }
    Ok(boot_ns())
}

fn apply(site: &mut Site, step: Step) -> Result<()> {
    let cluster = &mut site.cluster;
    let ground = &cluster.ground;
    match step {
        Step::EndOutage => {
            ground.restore_servers()?;
            cluster.servers.spawn()?;
            cluster.servers[0].process.signal(Signal::SIGCONT)
        }
        Step::Block(from, to) => {
            let rule = format!("ip saddr {} tcp dport {PORT} drop", ground.nodes[from].1);
            ground.net.filter(&ground.nodes[to].0, &[("in", &rule)])
        }
        Step::Unblock => ground.nodes.iter().try_for_each(|(name, _)| ground.net.pass(name)),
        Step::Kill(node) => site.signal(node, Signal::SIGKILL),
        Step::KillAll(node) => site.kill_all(node),
        Step::Pause(node) => site.signal(node, Signal::SIGSTOP),
        Step::Stop(node) => site.signal(node, Signal::SIGTERM),
        Step::Start(node) => site.start_daemon(node),
        Step::Handover => {
            site.query(&["cluster", "handover"], Duration::from_secs(1));
            Ok(())
        }
        Step::PowerOff(node) => site.power_off(node),
        Step::Isolate(node) => site.isolate(node, true),
        Step::Rename(node) => site.rename(node),
        Step::Wipe(node) => site.wipe(node),
        Step::Install { from, copies_disk, keeps_name } => site.install(from, copies_disk, keeps_name),
        // The caller repeats the command.
        Step::Release(_) | Step::TakeOut(_) | Step::BringBack(_) => Ok(()),
        Step::LoseData => {
            removal::remove(cluster.dir.join("keeper"))?;
            cluster.servers.spawn()
        }
        Step::LoadSnapshot => operator::restore_snapshot(site),
    }
}

/// Counts the services and the attempts without a tolerance that lasted for the given times although they could not be renewed
/// through the coordination service. Attempts count only in a total outage, because otherwise a leader may renew them.
fn kept(
    plan: &Plan,
    record: &Record,
    attempts: &[Attempt],
    begun_ns: u64,
    (services_ms, attempts_ms): (u64, u64),
) -> (usize, usize) {
    let lasts = |ms| plan.outage_length() >= Duration::from_millis(ms);
    let holds = |node, vip: usize| {
        plan.outage.affects(node)
            && record.lacked(node, 1 << vip, begun_ns, begun_ns + services_ms * MS).is_zero()
    };
    let services =
        ASKED.iter().filter(|vip| lasts(services_ms) && (0..NEW_NODE).any(|node| holds(node, **vip)));
    // A daemon that leaves its tasks running extends their fence.
    let extended = |(at_ms, step): &(u64, Step)| {
        plan.leaves_tasks && *at_ms < attempts_ms && matches!(step, Step::Stop(_))
    };
    let is_leaderless = plan.outage.is_total() && lasts(attempts_ms) && !plan.steps.iter().any(extended);
    let attempts = attempts.iter().filter(|it| is_leaderless && !it.job.starts_with(TOLERANT));
    let attempts =
        attempts.filter(|it| it.started_ns < begun_ns && it.last_seen_ns > begun_ns + attempts_ms * MS);
    (services.count(), attempts.count())
}

/// Counts the attempts with a tolerance that continued after an attempt without one had been terminated on the same node.
fn tolerated(attempts: &[Attempt]) -> usize {
    let outlives = |it: &Attempt, other: &Attempt| {
        let is_fenced = other.node == it.node && !other.is_finished && !other.job.starts_with(TOLERANT);
        is_fenced && it.started_ns < other.last_seen_ns && it.last_seen_ns > other.last_seen_ns + 2_000 * MS
    };
    attempts
        .iter()
        .filter(|it| it.job.starts_with(TOLERANT) && attempts.iter().any(|other| outlives(it, other)))
        .count()
}

/// Counts how often a service appeared on a node other than its previous holder.
fn takeovers(record: &Record) -> usize {
    let moves = |vip: usize| {
        let holders =
            record.sights.iter().filter_map(|sight| sight.has.iter().position(|has| has & (1 << vip) != 0));
        let mut holders: Vec<_> = holders.collect();
        holders.dedup();
        holders.len().saturating_sub(1)
    };
    ASKED.into_iter().map(moves).sum()
}
