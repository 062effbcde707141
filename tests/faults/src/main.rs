//! `cargo xtask faults` and `cargo xtask bench vip`: builds taskd with fault injection, runs the selected parts, and prints their
//! results.

mod cli;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Parser as _;
use faults::{Interrupted, archive, failsafe, ordinary, planted, progress, soak, tasks, vips, years};
use harness::cluster::Kind;
use tooling::workspace::{Profile, Workspace};
use tooling::{install, shell};

use self::cli::{Benchmark, Cli, Comparison, Options, Part};

impl Options {
    /// Returns the binary to test, which is built unless `--taskd` names one.
    fn taskd(&self, workspace: &Workspace) -> Result<PathBuf> {
        self.taskd.clone().map_or_else(|| prepare(workspace, self.profile()), Ok)
    }

    /// Like [`taskd`](Self::taskd), but builds no failpoints.
    fn production_taskd(&self, workspace: &Workspace) -> Result<PathBuf> {
        self.taskd.clone().map_or_else(|| workspace.build_taskd(self.profile()), Ok)
    }
}

fn main() -> ExitCode {
    let Cli { options, benchmark } = Cli::parse();
    let done = Workspace::load().and_then(|workspace| match benchmark {
        Some(Benchmark::Bench(comparison)) => compare(&workspace, comparison),
        None => run_parts(&workspace, &options),
    });
    done.map_or_else(|error| harness::report(&error), |()| ExitCode::SUCCESS)
}

/// Runs every part, also after one has failed, and names those that failed.
fn run_parts(workspace: &Workspace, options: &Options) -> Result<()> {
    let mut failed = Vec::new();
    for part in options.parts() {
        println!("== {}", format!("{part:?}").to_lowercase());
        let done = match part {
            Part::Network => network(workspace, options),
            Part::Vips => virtual_ips(workspace, options),
            Part::Resets => resets(workspace, options),
            Part::Tasks => workload(workspace, options, options.tasks, &tasks::run),
            Part::Jobs => workload(workspace, options, options.runs, &tasks::pipelines::run),
            Part::History => history(workspace, options),
            Part::Progress => lasting_faults(workspace, options),
            Part::Outage => workload(workspace, options, 0, &|suite| {
                failsafe::outage(suite, Duration::from_secs(options.outage.unwrap_or(300)))
            }),
            Part::Failsafe => workload(workspace, options, options.runs, &|suite| {
                failsafe::runs(suite, options.labs, options.each_bug)
            }),
            Part::Ordinary => ordinary_days(workspace, options),
            Part::Model => model(workspace, options),
            Part::Planted => planted::run(workspace),
            Part::Years => simulated_years(workspace, options),
            Part::Soak => soak(workspace, options),
        };
        if let Err(error) = done {
            // Nobody wants the rest after Ctrl-C.
            if error.is::<Interrupted>() {
                return Err(error);
            }
            eprintln!("FAILED: {error:#}");
            failed.push(format!("{part:?}").to_lowercase());
        }
    }
    if !failed.is_empty() {
        bail!("faults failed: {}", failed.join(", "));
    }
    Ok(())
}

fn network(workspace: &Workspace, options: &Options) -> Result<()> {
    let options = faults::Options {
        only: options.only()?,
        taskd: options.taskd(workspace)?,
        dev: options.dev,
        faults: options.faults,
        seed: options.seed,
        labs: options.labs.unwrap_or(2),
        batch: options.batch,
        default_timing: options.default_timing,
        failpoints: options.failpoints.clone().unwrap_or_default(),
        keep_logs: options.keep_logs.clone(),
        scratch: options.scratch.clone(),
    };
    unless_missing(faults::missing(), || {
        let results = faults::run(&options)?;
        report(&results.table(), results.violations())
    })
}

fn workload(
    workspace: &Workspace,
    options: &Options,
    count: usize,
    run: &dyn Fn(&tasks::Options) -> Result<tasks::TaskResults>,
) -> Result<()> {
    let options = tasks::Options {
        only: options.only()?,
        taskd: options.taskd(workspace)?,
        tasks: count,
        seed: options.seed,
        retention: options.retention,
        failpoints: options.failpoints.clone().unwrap_or_default(),
        keep_logs: options.keep_logs.clone(),
    };
    unless_missing(faults::missing(), || {
        let results = run(&options)?;
        report(results.table(), results.violations())
    })
}

fn history(workspace: &Workspace, options: &Options) -> Result<()> {
    let options = archive::Options {
        taskd: options.taskd(workspace)?,
        coordination: if options.keeper { Kind::Keeper } else { Kind::ZooKeeper },
        seed: options.seed,
        kills: options.kills,
        outage: Duration::from_secs(options.outage.unwrap_or(120)),
    };
    archive::run(workspace, &options).map(|summary| println!("\n{summary}"))
}

fn soak(workspace: &Workspace, options: &Options) -> Result<()> {
    install_network_tools();
    unless_missing(faults::missing(), || {
        let options = soak::Options {
            taskd: options.production_taskd(workspace)?,
            length: Duration::from_secs(60) * options.minutes,
            seed: options.seed,
            keep_logs: options.keep_logs.clone(),
        };
        let results = soak::run(workspace, &options)?;
        for violation in results.violations() {
            println!("violation: {violation}");
        }
        println!("\n{}", results.table());
        ensure!(results.violations().is_empty(), "the soak found {} violations", results.violations().len());
        Ok(())
    })
}

fn ordinary_days(workspace: &Workspace, options: &Options) -> Result<()> {
    install_network_tools();
    unless_missing(vips::missing(&vips::Options::default()), || {
        let options = ordinary::Options {
            taskd: options.production_taskd(workspace)?,
            profile: options.profile(),
            only: options.only.clone(),
            sample: options.sample,
            keep_logs: options.keep_logs.clone(),
        };
        let results = ordinary::run(workspace, &options)?;
        report(results.table(), results.violations())
    })
}

fn simulated_years(workspace: &Workspace, options: &Options) -> Result<()> {
    let options = years::Options {
        only: options.only()?,
        taskd: options.production_taskd(workspace)?,
        sample: options.sample,
        keep_logs: options.keep_logs.clone(),
    };
    let results = years::run(workspace, &options)?;
    report(results.table(), results.violations())
}

fn resets(workspace: &Workspace, options: &Options) -> Result<()> {
    install_network_tools();
    unless_missing(vips::missing(&vips::Options::default()), || {
        let taskd = options.production_taskd(workspace)?;
        let results = vips::resets::run(&tasks::Options::of(&taskd, options.keep_logs.as_deref()))?;
        report(results.table(), results.violations())
    })
}

fn lasting_faults(workspace: &Workspace, options: &Options) -> Result<()> {
    let mut suite = progress::Options {
        taskd: PathBuf::new(),
        only: options.only.clone(),
        sample: options.sample,
        each_bug: options.each_bug,
        keeper: options.keeper,
        labs: options.labs,
        failpoints: options.failpoints.clone().unwrap_or_default(),
        keep_logs: options.keep_logs.clone(),
    };
    if options.list {
        return progress::list(&suite).map(|list| print!("{list}"));
    }
    suite.taskd = options.taskd(workspace)?;
    unless_missing(faults::missing(), || {
        let results = progress::run(&suite)?;
        report(results.summary(), results.violations())
    })
}

fn virtual_ips(workspace: &Workspace, options: &Options) -> Result<()> {
    let options = vips::Options {
        only: options.only()?,
        taskd: Some(options.taskd(workspace)?),
        runs: options.runs,
        seed: options.seed,
        compare: None,
        report: None,
        keep_logs: options.keep_logs.clone(),
    };
    unless_missing(vips::missing(&options), || {
        let results = vips::run(&options)?;
        report(&results.table(), results.violations())
    })
}

/// Measures keepalived with two advertisement intervals, and taskd with two ZooKeeper timings.
fn compare(workspace: &Workspace, comparison: Comparison) -> Result<()> {
    if let Err(error) = install::keepalived() {
        println!("not installed: {error:#}");
    }
    let options = vips::Options {
        only: comparison.only,
        taskd: Some(prepare(workspace, Profile::from_dev_flag(comparison.dev))?),
        runs: 0,
        seed: comparison.seed,
        compare: Some(comparison.rounds.into()),
        report: comparison.report,
        keep_logs: comparison.keep_logs,
    };
    unless_missing(vips::missing(&options), || {
        let results = vips::run(&options)?;
        report(&format!("{}\n\n{}", results.table(), results.comparison()), results.violations())
    })
}

/// Checks the model at its large bounds; the tests use the small ones.
fn model(workspace: &Workspace, options: &Options) -> Result<()> {
    let program = workspace.build("model", options.profile())?;
    shell::run("the model", Command::new(program).current_dir(&workspace.root).arg("--full"))?;
    println!("no violation within the large bounds");
    Ok(())
}

/// Installs the network tools if possible, and builds a taskd that records histories.
fn prepare(workspace: &Workspace, profile: Profile) -> Result<PathBuf> {
    install_network_tools();
    workspace.build_taskd_with_failpoints(profile)
}

fn install_network_tools() {
    // `unless_missing` decides whether a missing tool is a failure.
    if let Err(error) = install::network_lab() {
        println!("not installed: {error:#}");
    }
}

/// Runs `part`, or skips it if the machine lacks a requirement. In CI a skip is a failure.
fn unless_missing(missing: Option<String>, part: impl FnOnce() -> Result<()>) -> Result<()> {
    let Some(reason) = missing else { return part() };
    ensure!(!shell::require_all(), "the faults cannot be skipped here: {reason}");
    println!("skipped: the faults: {reason}");
    Ok(())
}

/// Prints the figures, then the violations, so that these end a long output.
fn report(table: &str, violations: &[String]) -> Result<()> {
    println!("\n{table}");
    for violation in violations {
        println!("violation: {violation}");
    }
    ensure!(violations.is_empty(), "the faults left {} violations", violations.len());
    Ok(())
}
