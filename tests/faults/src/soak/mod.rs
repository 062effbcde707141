//! `cargo xtask faults --parts soak`: all workloads together on a production build, under random faults.
//!
//! ```text
//!   previous release ─► rolling upgrade ─► random faults ······················► drain ─► final checks
//!   commands, schedules, virtual IPs, jobs, notifications, old and new workers ─┤
//!   the outbox, with old and new relays ────────────────────────────────────────┤
//!                               cancellations, other applications ──────────────┤
//! ```
//!
//! | Module | Purpose |
//! |---|---|
//! | [`site`], [`faults`] | The cluster's settings, its upgrade and its faults |
//! | [`loads`], [`workers`], [`sdks`] | The workloads that both releases support, most of which come from the other suites |
//! | [`cancellations`], [`applications`] | Cancelled pipelines, failing backlogs, crashing handlers, the outbox, workflows, Celery, large values and live output |
//! | [`leaders`], [`history`], [`resources`] | Observations of the leaders, the archive and the resource usage |
//! | [`checks`], [`levels`], [`monitor`] | The verdicts |
//!
//! After the upgrade, an error of the suite is reported as a violation and does not end the run.

mod applications;
mod cancellations;
mod checks;
mod faults;
mod history;
mod leaders;
mod levels;
mod loads;
mod monitor;
mod resources;
mod sdks;
mod site;
mod workers;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use harness::{Interrupt, lock};
use nix::sys::signal::Signal;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tooling::install;
use tooling::released::PREVIOUS;
use tooling::workspace::Workspace;

use self::applications::{Applications, Tools};
use self::checks::Schedules;
use self::faults::{Faults, JUDGED_FROM};
use self::loads::Loads;
use self::monitor::Monitor;
use self::sdks::Sdks;
use self::workers::Workers;
use crate::installed::Site;
use crate::installed::journal::Journal;
use crate::node::Program;
use crate::tasks::pipelines::{self, StopOnDrop};
use crate::tasks::{self, TaskResults};

/// The shortest age limit of the archive. The suite must be able to read a file that an outage has delayed.
const ARCHIVE_AGE_MIN: Duration = Duration::from_secs(90);
/// The shortest pause before the upgrade of a node, in which the load runs on the mixed cluster.
const UPGRADE_PAUSE_MIN: Duration = Duration::from_secs(5);
/// Every count of completed work must reach one for each such period of the run.
const WORK_PERIOD: Duration = Duration::from_secs(3 * 60);
/// The states of a task that has not finished.
const UNFINISHED: &str = "scheduled,blocked,queued,running,retrying,cancelling";

/// Options of the soak.
#[derive(Clone, Debug)]
pub struct Options {
    /// The daemon to upgrade to. It needs no failpoints.
    pub taskd: PathBuf,
    /// The time from the start of the load until the last fault.
    pub length: Duration,
    /// The seed of the workloads and the faults.
    pub seed: u64,
    /// The directory for the logs and samples. Without it, they are retained only after a failure.
    pub keep_logs: Option<PathBuf>,
}

/// Runs the soak.
///
/// # Errors
/// The cluster cannot be started or upgraded, or the suite is [interrupted](crate::Interrupted). The logs are then retained.
pub fn run(workspace: &Workspace, options: &Options) -> Result<TaskResults> {
    install::programs(&[("gzip", "gzip"), ("python3", "python3")])?;
    tooling::sdk::build_typescript(workspace)?;
    let tools = Tools::install(workspace)?;
    let old_release = PREVIOUS.ensure(workspace)?;
    let scratch = tasks::Options::of(&options.taskd, options.keep_logs.as_deref());
    tasks::in_scratch_dir(&scratch, &|_, program, dir, interrupt| {
        play(&workspace.root, &old_release, &tools, options, program, dir, interrupt)
    })
}

fn play(
    root: &Path,
    old_release: &Path,
    tools: &Tools,
    options: &Options,
    program: &Program,
    dir: &Path,
    interrupt: &Interrupt,
) -> Result<TaskResults> {
    let archive_age = (options.length / 7).max(ARCHIVE_AGE_MIN);
    let mut site = site::start(dir, old_release, program, archive_age, interrupt)?;
    let sdks = Sdks::copy(root, &tools.rust_worker, &site)?;
    let (mut workers, submissions) = workers::prepare(&sdks)?;
    let journal = &Journal::create(dir)?;
    journal.say(&format!("three nodes run {}; logs and samples are in {}", PREVIOUS.version, dir.display()));
    let loads = &Loads::start(&site, submissions, options.seed)?;
    let monitor = &Monitor::new(&site, loads, journal, options.length)?;
    monitor.follow(&site, &workers);
    let (ground, seed) = (&site.ground.clone(), options.seed);
    let [is_complete, stop_loads, stop] = &[(); 3].map(|()| Interrupt::default());
    let schedules = thread::scope(|scope| {
        let _stop = StopOnDrop([stop_loads, stop]);
        for (node, (host, _)) in ground.nodes.iter().enumerate() {
            let watch = move || ground.net.on(host, || monitor.leaders.watch(node, journal, stop));
            scope.spawn(move || journal.tolerate("watch a node", watch()));
        }
        scope.spawn(|| monitor.sample(stop));
        scope.spawn(|| monitor.read_archive(stop));
        scope.spawn(|| monitor.report(is_complete, stop_loads));
        scope.spawn(move || loads.webhook.serve(seed, stop));
        scope.spawn(move || loads.mail.serve(!seed, stop));

        site::apply(&site, &loads.jobs_config)?;
        workers.supervise(journal)?;
        let mut submitters = vec![
            scope.spawn(move || loads.feed_workers(seed, journal, stop_loads)),
            scope.spawn(|| loads.print(stop_loads)),
            scope.spawn(|| pipelines::resume(&loads.client, &dir.join("jobs"), &loads.resumed, stop_loads)),
        ];
        let applications = Applications::start(&sdks, tools, seed, interrupt)?;
        site::upgrade(&mut site, (options.length / 180).max(UPGRADE_PAUSE_MIN), journal)
            .context("the upgrade failed")?;
        journal.say("all nodes are upgraded, and the upgrade is finished");
        monitor.follow(&site, &workers);

        site::apply(&site, &format!("{}\n{}", loads.jobs_config, loads.cancellations.config))?;
        let _worker = loads.cancellations.start_worker(&sdks)?;
        applications.start_remaining()?;
        submitters.extend(cancellations::JOBS.map(|job| {
            scope.spawn(move || {
                let operated = loads.cancellations.operate(job, loads, seed, [stop_loads, interrupt]);
                journal.tolerate("end a run", operated);
            })
        }));
        is_complete.set();
        journal.say("the remaining workloads have joined");

        inject(&mut site, &mut workers, monitor, options, journal)?;
        stop_loads.set();
        journal.say("the last fault has ended");
        journal.tolerate("recover from the last fault", site.wait_recovered(journal));
        for submitter in submitters {
            if submitter.join().is_err() {
                journal.violation("Panic: a submitter panicked".to_owned());
            }
        }
        let schedules = journal.tolerate("pause the schedules", pause(&site, loads));
        journal.tolerate("finish the applications", applications.finish(interrupt));
        journal.tolerate("remove the outbox", site.eventually(|| remove_outbox(loads)));
        journal.tolerate("finish and archive all work", drain(&site, loads));
        anyhow::Ok(schedules.unwrap_or_default())
    })?;
    interrupt.check()?;
    conclude(&mut site, loads, monitor, &schedules, options, journal)
}

/// Injects faults until the time has passed.
fn inject(
    site: &mut Site,
    workers: &mut Workers,
    monitor: &Monitor<'_>,
    options: &Options,
    journal: &Journal,
) -> Result<()> {
    let mut faults = Faults::new(StdRng::seed_from_u64(options.seed), options.length);
    while journal.elapsed() < options.length {
        if journal
            .tolerate("inject a fault or recover from it", faults.inject(site, workers, journal))
            .is_some()
        {
            monitor.faults.fetch_add(1, Ordering::Relaxed);
        }
        monitor.follow(site, workers);
        site.lab.interrupt.sleep(Duration::from_secs(1))?;
    }
    Ok(())
}

fn pause(site: &Site, loads: &Loads) -> Result<Schedules> {
    Ok(Schedules {
        commands: loads.close_commands(site)?,
        jobs: site.eventually(|| pipelines::pause(&site.lab))?,
    })
}

/// Requests the removal of the applications' outbox, whose relays have exited. Succeeds once it is no longer listed.
fn remove_outbox(loads: &Loads) -> Result<()> {
    let page = pipelines::query(&loads.client, &["worker", "list"]).context("taskd worker list failed")?;
    let Some(name) = page["outboxes"][0]["name"].as_str() else { return Ok(()) };
    // The command fails until the sessions of the relays have expired.
    pipelines::query(&loads.client, &["worker", "remove-outbox", name]);
    bail!("the outbox {name} is still listed")
}

/// Waits until every task has finished and is archived, and every notification is delivered.
fn drain(site: &Site, loads: &Loads) -> Result<()> {
    let query = |args: &[&str]| {
        pipelines::query(&loads.client, args).with_context(|| format!("taskd {} failed", args.join(" ")))
    };
    site.eventually(|| {
        let page = query(&["task", "list", "--steps", "--state", UNFINISHED])?;
        let first = &page["tasks"][0];
        ensure!(
            first.is_null(),
            "a task is unfinished: {}",
            query(&["task", "why", first["id"].as_str().unwrap_or_default()])?
        );
        ensure!(loads.commands.is_over(), "a client is still waiting for a command");
        Ok(())
    })?;
    site.eventually(|| {
        pipelines::is_delivered(&loads.client).then_some(()).context("notifications are pending")
    })?;
    // The status is sampled, so a single response can predate the last task.
    let mut confirmations = 0;
    site.eventually(|| {
        let status = query(&["archive", "status"])?;
        confirmations = if status["backlog_tasks"] == 0 { confirmations + 1 } else { 0 };
        ensure!(confirmations >= 6, "the archive has a backlog: {status}");
        Ok(())
    })
}

/// Applies the final checks, stops the nodes, and returns the results.
fn conclude(
    site: &mut Site,
    loads: &Loads,
    monitor: &Monitor<'_>,
    schedules: &Schedules,
    options: &Options,
    journal: &Journal,
) -> Result<TaskResults> {
    let read = lock(&loads.history).read(&loads.dir, journal);
    journal.tolerate("read the archive", read);
    let gaps = lock(&loads.history).unexpected_gaps();
    gaps.into_iter().for_each(|text| journal.violation(text));
    journal.tolerate(
        "list the history",
        site.eventually(|| lock(&loads.history).compare_with_list(&loads.client)),
    );
    journal.tolerate("reach a healthy state", site.wait_healthy(journal));
    for node in (0..site.lab.nodes.len()).rev() {
        let stopped = site.stop(node, Signal::SIGINT, journal);
        journal.tolerate("stop a node", stopped);
    }
    for (name, target) in [("webhook.inbox", &loads.webhook), ("mail.inbox", &loads.mail)] {
        journal.tolerate(
            "save the notifications",
            fs::write(loads.dir.join(name), &lock(&target.inbox).accepted).map_err(Into::into),
        );
    }
    let counts = journal.tolerate("check the evidence", monitor.check(Some(schedules))).unwrap_or_default();
    let minimum = options.length.div_duration_f64(WORK_PERIOD).max(1.0) as usize;
    for (name, count) in &counts {
        journal.note(&format!("{count} {name}"));
        if *count < minimum {
            journal.violation(format!("Stalled: the run had {count} {name}; the minimum is {minimum}"));
        }
    }
    journal.tolerate("repeat the inconclusive stops", site.repeat_stops(journal));
    let resources = lock(&monitor.resources);
    let levels = &resources.levels;
    for name in resources.missing() {
        journal.violation(format!("Growth: {name} was never sampled"));
    }
    let (growing, deleted) = (levels.violations(), lock(&loads.history).deleted_files());
    let verdict = match growing.is_empty() {
        _ if options.length < JUDGED_FROM => "too short to check resource usage",
        true => "resource usage is level",
        false => "resource usage is NOT level",
    };
    if options.length >= JUDGED_FROM {
        growing.into_iter().for_each(|text| journal.violation(text));
    }
    let table = format!(
        "{}\nsoak of {} min from {}, seed {}: {}; {deleted} archive files expired; slowest stop {:.2} s; \
         {verdict}; {} violations",
        levels.table(),
        options.length.as_secs() / 60,
        PREVIOUS.version,
        options.seed,
        monitor.describe(&counts),
        site.slowest_stop.as_secs_f64(),
        journal.count(),
    );
    journal.note(&table);
    Ok(TaskResults { violations: journal.violations(), table })
}
