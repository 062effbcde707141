//! `cargo xtask suites`: runs the long suites or the gate's steps concurrently, and records their results in
//! `target/suites`.

mod gate;
mod list;
mod results;
mod running;
mod schedule;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use harness::{Interrupt, process, stats};
use nix::sys::signal::Signal;
use tooling::portable::{self, Glibc};
use tooling::{checkout, install, released};

use self::gate::GATE;
use self::list::{ALONE, BACKGROUND, Binary, SUITES, Suite};
use self::results::Outcome;
use self::running::Running;
use self::schedule::Queue;
use crate::shell;
use crate::workspace::{self, Profile, Workspace};

/// A suite may take this multiple of its estimate, and [`INSTALL_MINUTES`] in addition.
const TIMEOUT_FACTOR: u64 = 3;
/// The allowance for the tools that a suite installs on its first run.
const INSTALL_MINUTES: u64 = 10;
/// The pause between two starts. Suites use the most CPU time while they start their clusters.
const START_INTERVAL: Duration = Duration::from_secs(10);
/// The number of lines at the end of a failed step's log that `--gate` prints.
const LOG_LINES_MAX: usize = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug, Default)]
pub(crate) struct Options {
    /// Run only these suites
    #[arg(value_name = "NAME", value_parser = names())]
    only: Vec<String>,
    /// Run the steps of .ci/run that follow `check` and `test`, and print the logs of those that fail
    #[arg(long)]
    gate: bool,
    /// Omit these suites
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = names(), hide_possible_values = true)]
    skip: Vec<String>,
    /// Print the schedule and the recorded results, and run nothing
    #[arg(long)]
    list: bool,
    /// Also run the selected suites that have already passed on this source tree
    #[arg(long)]
    again: bool,
    /// Limit the sum of the running suites' CPU estimates, in percent of one core [default: 100 per core]
    #[arg(long, value_name = "PERCENT")]
    cpu: Option<u32>,
    /// Use this optimized production binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Use this binary, built with `--features failpoints/enabled`, instead of the debug build
    #[arg(long, value_name = "FILE")]
    failpoints_taskd: Option<PathBuf>,
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(SUITES.iter().chain(GATE).map(|suite| suite.name))
}

impl Options {
    /// Returns the suites to select from. The name of one of the gate's steps implies `--gate`.
    fn suites(&self) -> Vec<&'static Suite> {
        let is_named = |suite: &&Suite| self.only.iter().any(|name| name == suite.name);
        let is_gate = self.gate || GATE.iter().any(|step| is_named(&step));
        if is_gate {
            GATE.iter().chain(SUITES.iter().filter(is_named)).collect()
        } else {
            SUITES.iter().collect()
        }
    }

    fn selects(&self, suite: &Suite) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == suite.name);
        (self.only.is_empty() || is_in(&self.only)) && !is_in(&self.skip)
    }
}

/// What the results of this run are valid for.
#[derive(Debug)]
struct Inputs {
    tree: String,
    /// The hashes of the binaries that the options name.
    binaries: Vec<(Binary, String)>,
}

impl Inputs {
    fn read(workspace: &Workspace, options: &Options) -> Result<Self> {
        let mut binaries = Vec::new();
        for (binary, file) in [
            (Binary::Production, &options.taskd),
            (Binary::Portable, &options.taskd),
            (Binary::Failpoints, &options.failpoints_taskd),
        ] {
            if let Some(file) = file {
                binaries.push((binary, checkout::hash(workspace, file)?));
            }
        }
        Ok(Self { tree: checkout::fingerprint(workspace)?, binaries })
    }

    fn of(&self, suite: &Suite) -> String {
        let binary = self.binaries.iter().find(|(binary, _)| *binary == suite.binary);
        binary.map_or_else(|| self.tree.clone(), |(_, hash)| format!("{} {hash}", self.tree))
    }
}

/// Runs the selected suites that have not passed, also after one has failed, and prints the table of all results.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let (dir, inputs) = (workspace.target.join("suites"), Inputs::read(workspace, options)?);
    let has_passed =
        |suite: &Suite| Outcome::read(&dir, suite).is_some_and(|it| it.has_passed(&inputs.of(suite)));
    let suites = options.suites();
    let pending: Vec<_> = suites
        .iter()
        .copied()
        .filter(|suite| options.selects(suite) && (options.again || !has_passed(suite)))
        .collect();
    let cores = u32::try_from(std::thread::available_parallelism()?.get())?;
    let queue = Queue::new(pending.clone(), options.cpu.unwrap_or(cores * 100));
    println!("source tree {} in {}", inputs.tree, workspace.root.display());
    println!("{}", forecast(queue.clone()));
    if options.list {
        print!("{}", table(&suites, &dir, &inputs));
        return Ok(());
    }

    fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let lock = File::open(&dir)?;
    lock.try_lock().with_context(|| format!("another run is using {}", dir.display()))?;
    build(workspace, options, &pending, &dir)?;
    let ran = run_queue(workspace, queue, &dir, &inputs);
    let failed: Vec<_> = pending.iter().filter(|suite| !has_passed(suite)).map(|suite| suite.name).collect();
    if options.gate && ran.is_ok() {
        // In CI, only the output outlives the run.
        for name in &failed {
            println!("\n== the log of {name}\n{}", process::tail(&log_of(name, &dir), LOG_LINES_MAX));
        }
    }
    let table = table(&suites, &dir, &inputs);
    print!("\n{table}");
    fs::write(dir.join("results.md"), table)?;
    ran?;
    ensure!(failed.is_empty(), "suites failed: {}; their logs are in {}", failed.join(" "), dir.display());
    Ok(())
}

/// Builds everything that the suites run, so that no compiler competes with them.
fn build(workspace: &Workspace, options: &Options, suites: &[&Suite], dir: &Path) -> Result<()> {
    if suites.is_empty() {
        return Ok(());
    }
    let debug = workspace.build_for_tests(&["--workspace", "--all-targets"])?;
    let _ = install::if_available(tooling::sdk::build_typescript(workspace))?;
    // A named suite prepares the released binaries itself if it needs them.
    if options.only.is_empty() {
        released::prepare(workspace)?;
    }
    if options.gate {
        // An installation would delay the steps that already run.
        install::network_lab()?;
        install::browser()?;
    }
    let needs = |binary: Binary| suites.iter().any(|suite| suite.binary == binary);
    // A copy cannot be replaced by a build while the suites run.
    let keep = |binary: Binary, file: &Path| -> Result<()> {
        let copy = copy_of(binary, dir).context("this binary is not copied")?;
        shell::run("install", Command::new("install").arg("-D").arg(file).arg(copy))
    };
    if needs(Binary::Installed) {
        checkout::install(workspace)?;
    }
    if needs(Binary::Production) {
        let file = match &options.taskd {
            Some(file) => file.clone(),
            // The README's suite needs this build anyway.
            None if checkout::is_committed(workspace)? => checkout::install(workspace)?,
            None => workspace.build("taskd", Profile::Release)?,
        };
        keep(Binary::Production, &file)?;
    }
    if needs(Binary::Portable) {
        let file = match &options.taskd {
            Some(file) if Glibc::needed_by(file)? == Glibc::BASELINE => file.clone(),
            _ => portable::build(workspace, workspace.cargo(&[]), "release")?,
        };
        keep(Binary::Portable, &file)?;
    }
    if needs(Binary::Failpoints) {
        keep(Binary::Failpoints, options.failpoints_taskd.as_ref().unwrap_or(&debug.join("taskd")))?;
    }
    if suites.iter().any(|suite| suite.name == "model") {
        workspace.build("model", Profile::Release)?;
    }
    workspace.sync()
}

/// Returns the path of the copy that is passed to the suites of a binary.
fn copy_of(binary: Binary, dir: &Path) -> Option<PathBuf> {
    match binary {
        Binary::Production => Some(dir.join("production/taskd")),
        Binary::Portable => Some(dir.join("portable/taskd")),
        Binary::Failpoints => Some(dir.join("failpoints/taskd")),
        Binary::Installed | Binary::Own => None,
    }
}

fn log_of(name: &str, dir: &Path) -> PathBuf {
    dir.join(format!("{name}.log"))
}

fn run_queue(workspace: &Workspace, mut queue: Queue<'static>, dir: &Path, inputs: &Inputs) -> Result<()> {
    let (interrupt, begun) = (Interrupt::install()?, Instant::now());
    let say = |text: String| println!("{:>4} min  {text}", begun.elapsed().as_secs() / 60);
    let mut running: Vec<(&Suite, Running)> = Vec::new();
    loop {
        if running
            .iter()
            .all(|(suite, process)| suite.cpu == BACKGROUND || process.elapsed() >= START_INTERVAL)
            && let Some(suite) = queue.take(running.iter().map(|(suite, _)| *suite))
        {
            let log = log_of(suite.name, dir);
            let within = Duration::from_secs(60 * (suite.minutes * TIMEOUT_FACTOR + INSTALL_MINUTES));
            running.push((suite, Running::start(&mut command(workspace, suite, dir), &log, within)?));
            say(format!("started {}", suite.name));
        }
        if running.is_empty() {
            return Ok(());
        }
        if let Err(error) = interrupt.sleep(POLL_INTERVAL) {
            running.iter_mut().for_each(|(_, process)| process.interrupt());
            return Err(error);
        }
        for index in (0..running.len()).rev() {
            let Some((passed, summary)) = running[index].1.poll()? else { continue };
            let (suite, process) = running.remove(index);
            let seconds = process.elapsed().as_secs();
            say(format!(
                "{} {} after {seconds} s: {summary}",
                if passed { "passed" } else { "FAILED" },
                suite.name
            ));
            Outcome { inputs: inputs.of(suite), passed, seconds, summary }.write(dir, suite)?;
        }
    }
}

/// Returns a suite's command. It bypasses `cargo xtask`, which would build an optimized driver for some suites.
fn command(workspace: &Workspace, suite: &Suite, dir: &Path) -> Command {
    let (variable, words) = suite.words();
    let (program, args) = match words[0] {
        driver @ ("acceptance" | "bench" | "conformance" | "faults") => (driver, &words[1..]),
        _ => ("xtask", &words[..]),
    };
    let mut command = process::tied_to_us("nice", Signal::SIGINT, None);
    let niceness = if suite.cpu == BACKGROUND { shell::LOWEST_PRIORITY } else { 0 };
    command.args(["-n", &niceness.to_string()]).arg(workspace.target.join("debug").join(program));
    shell::without_package_variables(process::without_settings(&mut command));
    command.args(args).envs(variable).current_dir(&workspace.root);
    command.env(workspace::BUILT, "1").env(harness::REQUIRE_ALL, "1");
    command.envs(std::env::var_os(released::DIRECTORY).map(|dir| (released::DIRECTORY, dir)));
    // The files of a failed suite then survive the start of the next one.
    command.env(workspace::RUNS, dir.join(suite.name));
    command.envs(copy_of(suite.binary, dir).map(|file| (workspace::BINARY, file)));
    command
}

/// Describes when the suites will start, and how long they will take.
fn forecast(queue: Queue<'_>) -> String {
    let plan = queue.forecast();
    let mut rows = vec![["suite", "start", "minutes", "CPU", "binary"].map(str::to_owned).to_vec()];
    for (start, suite) in &plan {
        let cpu = match suite.cpu {
            ALONE => "alone".to_owned(),
            BACKGROUND => "background".to_owned(),
            percent => format!("{percent}%"),
        };
        let binary = format!("{:?}", suite.binary).to_lowercase();
        rows.push(vec![suite.name.to_owned(), start.to_string(), suite.minutes.to_string(), cpu, binary]);
    }
    let minutes = plan.iter().map(|(start, suite)| start + suite.minutes).max().unwrap_or(0);
    format!(
        "{}\n{} suites to run, in about {minutes} minutes after the build\n",
        stats::table(&rows),
        plan.len()
    )
}

/// Returns a Markdown table with the latest result of each suite.
fn table(suites: &[&Suite], dir: &Path, inputs: &Inputs) -> String {
    let rows = suites.iter().map(|suite| {
        let result = Outcome::read(dir, suite)
            .map_or_else(|| "**not run**".to_owned(), |it| it.cell(&inputs.of(suite)));
        format!("| `{}` | {} | `{}` | {result} |\n", suite.name, suite.description, suite.command())
    });
    format!("| Name | Suite | Command | Last result |\n|---|---|---|---|\n{}", rows.collect::<String>())
}
