//! `cargo xtask acceptance image`: builds the container image and runs `image/scenario.py` on it.

use std::env::consts::ARCH;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use harness::process;
use nix::sys::signal::Signal;
use tooling::workspace::{Workspace, prebuilt};
use tooling::{install, shell};

const SOURCE: &str = "tests/acceptance/image";

#[derive(Args, Debug)]
pub(super) struct Options {
    /// Build the image around this binary instead of an unoptimized build
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Test this image archive instead of building one
    #[arg(long, value_name = "FILE", conflicts_with = "taskd")]
    archive: Option<PathBuf>,
}

pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    install::programs(&[("umoci", "umoci"), ("pgrep", "procps"), ("ss", "iproute2")])?;
    let modules = install::wheels(workspace, SOURCE, "image-scenario")?;
    let dir = workspace.run_dir()?;
    let archive = options.archive.clone().map_or_else(|| build(workspace, options, dir.path()), Ok)?;
    // The namespaces take all processes, mounts and interfaces with them, however the scenario ends.
    let mut command = process::tied_to_us("unshare", Signal::SIGKILL, None);
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "python3", "-Bu"]);
    command.arg(workspace.root.join(SOURCE).join("scenario.py")).arg(archive);
    shell::run("the image scenario", process::without_settings(&mut command).env("PYTHONPATH", modules))
}

/// Builds the image archive in `dir` and returns its path.
fn build(workspace: &Workspace, options: &Options, dir: &Path) -> Result<PathBuf> {
    let mut xtask = workspace.program("xtask")?;
    let binary = match &options.taskd {
        Some(binary) => std::path::absolute(binary)?,
        None => prebuilt()?.map_or_else(|| workspace.build_plain_taskd(), Ok)?,
    };
    xtask.args(["package", "--only", "image", "--dev", "--program"]).arg(binary).arg("--output").arg(dir);
    shell::run("cargo xtask package", &mut xtask)?;
    Ok(dir.join(format!("taskd-{}-linux-{ARCH}.oci.tar", env!("CARGO_PKG_VERSION"))))
}
