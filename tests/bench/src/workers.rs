//! `cargo xtask bench workers`, `values`, `output` and `workflows`: installs the peers and starts the
//! benchmarks, which are in `tests/workers/bench`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context, Result};
use harness::Interrupt;
use tooling::install::{Unpacked, virtual_env};
use tooling::workspace::{Profile, Workspace};

use crate::install;

const REQUIREMENTS: &str = "tests/workers/bench/requirements.txt";
const WORKFLOW_REQUIREMENTS: &str = "tests/workers/bench/workflows/requirements.txt";
/// Names an existing binary to measure instead of a new release build.
const BINARY: &str = "TASKD_BIN";

/// Replaces this process with a Python module that compares taskd with queues on Redis. Returns only on
/// failure.
pub(crate) fn run(workspace: &Workspace, module: &str, args: &[OsString]) -> Result<()> {
    let mut command = Command::new("python3");
    if !wants_help(args) {
        let missing =
            || Vec::from_iter(harness::process::find("redis-server").is_none().then_some("redis-server"));
        let logs = install::fresh_run(&workspace.target.join("peers/run"))?;
        install::packages(&logs, &missing, &Interrupt::install()?)?;
        command = Command::new(virtual_env(workspace, REQUIREMENTS, "worker-peers")?);
    }
    launch(workspace, command.args(["-m", module, "--data-dir"]).arg(&workspace.target), args)
}

/// Replaces this process with the benchmark of workflows. Returns only on failure.
pub(crate) fn run_workflows(workspace: &Workspace, args: &[OsString]) -> Result<()> {
    let mut command = Command::new("python3");
    if !wants_help(args) {
        command = Command::new(virtual_env(workspace, WORKFLOW_REQUIREMENTS, "workflow-peers")?);
        command.env("TASKD_POSTGRES", Unpacked::postgres(workspace)?.path(""));
        tooling::sdk::build_typescript(workspace)?;
    }
    launch(workspace, command.args(["-m", "bench.workflows"]), args)
}

/// Replaces this process with the benchmark of live output. Returns only on failure.
pub(crate) fn run_output(workspace: &Workspace, args: &[OsString]) -> Result<()> {
    if !wants_help(args) {
        tooling::sdk::build_typescript(workspace)?;
    }
    launch(workspace, Command::new("python3").args(["-m", "bench.output"]), args)
}

fn wants_help(args: &[OsString]) -> bool {
    args.iter().any(|arg| arg == "--help" || arg == "-h")
}

fn launch(workspace: &Workspace, command: &mut Command, args: &[OsString]) -> Result<()> {
    let is_named = args.iter().any(|arg| arg.to_string_lossy().starts_with("--taskd"));
    if !is_named && !wants_help(args) && std::env::var_os(BINARY).is_none() {
        command.env(BINARY, workspace.build_taskd(Profile::Release)?);
    }
    let error = command.env("PYTHONPATH", workspace.root.join("tests/workers")).args(args).exec();
    Err(error).context("failed to start the benchmark")
}
