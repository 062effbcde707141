//! `cargo xtask faults` and `cargo xtask bench vip`: builds taskd with fault injection, runs the selected parts, and prints their
//! results.

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use chaos::{Interrupted, archive, failsafe, ordinary, planted, progress, soak, tasks, vips};
use clap::{Args, Parser, Subcommand, ValueEnum};
use harness::cluster::Kind;
use tooling::workspace::{Profile, Workspace};
use tooling::{install, shell};

/// Hundreds of faults in network namespaces, judged by histories; the model; planted bugs. Needs root
#[derive(Debug, Parser)]
#[command(
    bin_name = "cargo xtask faults",
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Virtual IPs beside keepalived: what a client and the network see while everything happens to the holder
    #[command(hide = true, override_usage = "cargo xtask bench vip [OPTIONS]")]
    Bench(Comparison),
}

#[derive(Args, Debug)]
struct Comparison {
    /// Number of times that each scenario is played on each side
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Seed of everything that is drawn
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Play only these scenarios
    #[arg(long, value_delimiter = ',', value_name = "SCENARIO,…")]
    only: Vec<vips::Scenario>,
    /// Build without optimisation
    #[arg(long)]
    dev: bool,
    /// Write the figures as JSON into this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Keep logs in this folder, not only after a violation
    #[arg(long, value_name = "DIR")]
    keep_logs: Option<PathBuf>,
}

#[derive(Args, Debug)]
struct Options {
    /// Number of faults
    #[arg(long, default_value_t = 500)]
    faults: usize,
    /// Seed of everything that is drawn
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Build without optimisation, and only inject faults: the rest is among the tests
    #[arg(long)]
    dev: bool,
    /// Number of runs with `--parts vips,jobs,failsafe`
    #[arg(long, default_value_t = 100)]
    runs: usize,
    /// Number of tasks with `--parts tasks`
    #[arg(long, default_value_t = 10_000)]
    tasks: usize,
    /// Number of finished tasks, failed tasks and outputs that the nodes retain with `--parts tasks,jobs` [default: all]
    #[arg(long, value_name = "COUNT")]
    retention: Option<usize>,
    /// Switch something on with `--parts network,tasks,jobs,progress,failsafe` in every node, as in `plant:early-unlock`; the run has to fail then
    #[arg(long, value_name = "SPEC")]
    failpoints: Option<String>,
    /// Inject only these kinds, with `--parts vips` scenarios, or with `--parts ordinary` operations; an unknown name lists them. With `--parts progress`, patterns
    /// of case names, as in `leader-*/mtu`
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    only: Vec<String>,
    /// Clusters at a time [default: 2; with `--parts progress` up to 32 and with `--parts failsafe` up to 16, while the CPUs have
    /// idle time]
    #[arg(long)]
    labs: Option<usize>,
    /// Faults on one cluster before it is taken down and a new one starts
    #[arg(long, default_value_t = 50)]
    batch: usize,
    /// Number of clusters with ZooKeeper's default timing, T = 4 s and tick 2 s; the others have 2 s and 500 ms
    #[arg(long, default_value_t = 1)]
    default_timing: usize,
    /// Keep logs and histories in this folder, not only after a violation
    #[arg(long, value_name = "DIR")]
    keep_logs: Option<PathBuf>,
    /// Folder of the clusters' data with `--parts network` [default: /dev/shm if it is there]
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Run only these parts [default: all except soak; with --dev or --only: network]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART,…")]
    parts: Vec<Part>,
    /// Short for `--parts planted`: which test finds which planted bug, and in how many seconds
    #[arg(long, conflicts_with = "parts")]
    planted: bool,
    /// Test this binary instead of building one. Except for `--parts soak,ordinary,resets`, it must be built with `--features failpoints/enabled`
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// With `--parts progress,ordinary`: run only the sample for CI, which for `progress` has a fence of 15 s
    #[arg(long, requires = "parts")]
    sample: bool,
    /// With `--parts progress,failsafe`: run with each related planted bug, and fail unless each is detected
    #[arg(long, requires = "parts", conflicts_with = "failpoints")]
    each_bug: bool,
    /// With `--parts history`: the number of leaders to kill before the outage of the store
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1000))]
    kills: u32,
    /// Duration of the outage of the store with `--parts history` [default: 120], or of ZooKeeper with `--parts outage` [default: 300]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=3600))]
    outage: Option<u64>,
    /// With `--parts soak`: the duration. Five minutes cover all workloads; resource usage is checked from 30 minutes
    #[arg(long, default_value_t = 45, value_parser = clap::value_parser!(u32).range(3..=600))]
    minutes: u32,
    /// With `--parts progress,history`: use the keeper instead of ZooKeeper
    #[arg(long, requires = "parts")]
    keeper: bool,
    /// With `--parts progress`: print the cases and their expected results, and run none
    #[arg(long, requires = "parts")]
    list: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Real processes in network namespaces
    Network,
    /// Real processes with virtual IPs, seen by an observer outside
    Vips,
    /// Clients that are blocked on connections to a virtual IP, and have to notice its takeover
    Resets,
    /// Thousands of tasks with retries, graphs, locks, schedules and cancels, while everything is done to their cluster
    Tasks,
    /// Scheduled pipelines with notifications, and maintenance jobs that are cancelled and resumed, under the same faults
    Jobs,
    /// The archive in SeaweedFS, while leaders are killed, the store is unavailable and a node is destroyed
    History,
    /// Partial failures that outlast the fence, during which work has to start and the status has to be accurate
    Progress,
    /// A long outage of ZooKeeper, which neither a client of a virtual IP nor a running task may notice
    Outage,
    /// Short outages combined with partitions, kills, pauses, restarts and changes of the machines, one for each seed from `--seed` on
    Failsafe,
    /// Routine operations on a cluster with every kind of work, which may harm nothing
    Ordinary,
    /// Every state that the election can reach, within large bounds
    Model,
    /// Planted bugs, each of which has to be found
    Planted,
    /// An upgrade from 0.4.0, then all workloads together under random faults, while resource usage has to level off
    Soak,
}

impl Options {
    fn parts(&self) -> &[Part] {
        match &self.parts[..] {
            _ if self.planted => &[Part::Planted],
            [] if self.dev || !self.only.is_empty() => &[Part::Network],
            // The soak is the last part, and runs only on request.
            [] => Part::value_variants().split_last().map_or(&[][..], |(_, others)| others),
            parts => parts,
        }
    }

    /// Parses `--only`, whose valid names depend on the part.
    fn only<T: ValueEnum>(&self) -> Result<Vec<T>> {
        let parse = |name: &String| {
            T::from_str(name, false).ok().with_context(|| {
                let known = T::value_variants().iter().filter_map(T::to_possible_value);
                let known: Vec<_> = known.map(|value| value.get_name().to_owned()).collect();
                format!("invalid value {name:?} for --only; possible values: {}", known.join(", "))
            })
        };
        self.only.iter().map(parse).collect()
    }

    fn profile(&self) -> Profile {
        Profile::from_dev_flag(self.dev)
    }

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
    let options = chaos::Options {
        only: options.only()?,
        taskd: options.taskd(workspace)?,
        faults: options.faults,
        seed: options.seed,
        labs: options.labs.unwrap_or(2),
        batch: options.batch,
        default_timing: options.default_timing,
        failpoints: options.failpoints.clone().unwrap_or_default(),
        keep_logs: options.keep_logs.clone(),
        scratch: options.scratch.clone(),
    };
    unless_missing(chaos::missing(), || {
        let results = chaos::run(&options)?;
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
    unless_missing(chaos::missing(), || {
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
    unless_missing(chaos::missing(), || {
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
    unless_missing(chaos::missing(), || {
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn documented_command_lines_parse() {
        Cli::command().debug_assert();
        for line in [
            "faults --dev --faults 40 --only node-cut,pair --keep-logs logs",
            "faults --parts model,planted",
            "faults --parts outage --outage 40",
            "faults --dev --parts ordinary,resets --sample",
            "faults --parts ordinary --only typo,repair",
            "faults --parts soak --minutes 3 --seed 2 --taskd taskd",
            "faults --dev --parts failsafe --runs 8 --each-bug",
            "faults --parts jobs --runs 500 --retention 10",
            "faults --parts history --keeper --kills 3 --outage 10",
            "faults --dev --parts progress --sample --failpoints plant:hide-stall",
            "faults --parts progress --keeper --labs 4 --only disk/*,leader-*/mtu --taskd taskd",
            "faults --dev --parts vips --runs 20 --seed 3",
            "faults bench --rounds 2 --only stop,kill-all --report vip.json",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
