//! `cargo xtask test`: installs the tests' tools and runs the tests. Long tests are marked `#[ignore = "long: REASON"]`.

use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use clap::Args;

use crate::workspace::Workspace;
use crate::{install, sdks, shell};

/// The packages whose simulations grow with `TASKD_LONG`.
const SIMULATIONS: &str = "package(dispatcher) | package(task-engine) | package(task-store) | package(vip)";

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Run the long tests instead: those that need a JVM or the whole machine, and full-size simulations
    #[arg(long, conflicts_with = "zookeeper")]
    long: bool,
    /// Run the tests that need a coordination service on real ZooKeeper ensembles instead of the keeper
    #[arg(long)]
    zookeeper: bool,
    /// Run only the tests of the Python and TypeScript SDKs; with --long, their fault, scale and overload tests
    #[arg(long, conflicts_with = "zookeeper")]
    workers: bool,
    /// Arguments for `cargo nextest run`, such as the name of a test; with --workers, for pytest in tests/workers
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    if options.workers {
        return sdks::Suites::install(workspace)?.run_selected(workspace, options.long, &options.args);
    }
    optional(install::test_tools())?;
    let promtool = optional(install::promtool(workspace))?;
    let nextest = optional(install::NEXTEST.ensure(workspace))?;
    if options.long || options.zookeeper {
        install::zookeeper()?;
        install::curator()?;
    }
    if options.long {
        optional(install::network_lab())?;
    }
    let is_default = options.args.is_empty() && !options.long && !options.zookeeper;
    let (binaries, suites) = thread::scope(|scope| -> Result<_> {
        let installation = is_default.then(|| scope.spawn(|| sdks::Suites::install(workspace)));
        let archive_tools = scope.spawn(|| install::moto_and_duckdb(workspace));
        let binaries = workspace.build_for_tests()?;
        optional(shell::join(archive_tools))?;
        let Some(installation) = installation else { return Ok((binaries, None)) };
        shell::run("the doctests", &mut workspace.cargo(&["test", "--quiet", "--workspace", "--doc"]))?;
        Ok((binaries, optional(shell::join(installation))?))
    })?;
    // While the kernel writes a fresh build to disk, a node's fsync can take longer than its session timeout.
    shell::run("sync", Command::new("sync").arg("--file-system").arg(&workspace.target))?;
    let commands = match nextest {
        None if !options.long && !options.zookeeper => {
            println!("using cargo test, without time limits; {}", install::NEXTEST.remedy());
            vec![workspace.cargo(&["test", "--workspace", "--lib", "--bins", "--tests"])]
        }
        nextest => {
            let nextest = nextest.context("these tests need cargo-nextest")?;
            let command = |selection| with_nextest(workspace, &binaries, &nextest, options, selection);
            selections(options).iter().copied().map(command).collect()
        }
    };
    let mut rust = Ok(());
    for mut command in commands {
        command.envs(promtool.as_ref().map(|path| ("TASKD_PROMTOOL", path)));
        rust = rust.and(shell::run("the tests", command.args(&options.args)));
    }
    // Not concurrently, because some of the Rust tests have tight deadlines.
    rust.and(suites.map_or(Ok(()), |suites| suites.run_default(workspace, &binaries.join("taskd"))))
}

/// Returns the arguments that select the tests, for each run of nextest.
fn selections(options: &Options) -> &'static [&'static [&'static str]] {
    match (options.zookeeper, options.long, options.args.is_empty()) {
        (true, ..) => &[&["--profile=zookeeper", "--run-ignored=all"]],
        // A filterset cannot select ignored tests, so this takes two runs.
        (_, true, true) => &[&["--filterset", SIMULATIONS], &["--profile=long", "--run-ignored=only"]],
        (_, true, false) => &[&["--profile=long", "--run-ignored=all"]],
        // A test that is requested by name runs even if it is long.
        (_, false, false) => &[&["--run-ignored=all"]],
        (_, false, true) => &[&[]],
    }
}

fn with_nextest(
    workspace: &Workspace,
    binaries: &Path,
    nextest: &Path,
    options: &Options,
    selection: &[&str],
) -> Command {
    let mut command = shell::command(nextest);
    if options.zookeeper {
        // The example starts one ensemble for all tests that do not need their own.
        command = shell::command(binaries.join("examples/ensemble"));
        command.arg(nextest);
    }
    // Always the whole workspace: a selection of packages has other features, and would be compiled again.
    command.current_dir(&workspace.root).args(["nextest", "run", "--workspace"]).args(selection);
    command.envs(options.long.then_some(("TASKD_LONG", "1")));
    command
}

/// Turns a tool that cannot be installed into a warning, except in CI. The tests that need it are then skipped.
fn optional<T>(installed: Result<T>) -> Result<Option<T>> {
    match installed {
        Err(error) if !shell::require_all() => {
            eprintln!("warning: {error:#}");
            Ok(None)
        }
        installed => installed.map(Some),
    }
}
