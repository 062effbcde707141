//! Launches the tests of `taskd import crontab`, which are the Python scripts in `tests/conformance/cron`.

use std::path::{self, PathBuf};

use anyhow::Result;
use clap::Args;
use tooling::install::{self, Unpacked};
use tooling::shell;
use tooling::workspace::{Profile, Workspace};

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Test this binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    install::programs(&[("python3", "python3"), ("unshare", "util-linux")])?;
    let cron = Unpacked::ensure(workspace, "cron")?;
    let taskd = match &options.taskd {
        Some(taskd) => path::absolute(taskd)?,
        None => workspace.build_taskd(Profile::Dev)?,
    };
    let packages = workspace.target.join("tools/crontabs");
    for (script, directory) in [("packages.py", packages), ("compare.py", cron.path(""))] {
        let mut python = shell::command("python3");
        python.arg("-B").arg(workspace.root.join("tests/conformance/cron").join(script));
        shell::run(script, harness::process::without_settings(python.arg(&taskd).arg(directory)))?;
    }
    Ok(())
}
