//! Launches the tests of `taskd import keepalived`, which are the Python scripts in `tests/conformance/keepalived`.

use std::path::{self, PathBuf};

use anyhow::Result;
use clap::Args;
use tooling::workspace::{Profile, Workspace};
use tooling::{install, shell};

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Test this binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Also import each *.conf file in this directory, count the complete imports, and compare three of the files
    #[arg(long, value_name = "DIR")]
    corpus: Option<PathBuf>,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    install::programs(&[("python3", "python3"), ("unshare", "util-linux")])?;
    install::keepalived()?;
    let taskd = match &options.taskd {
        Some(taskd) => path::absolute(taskd)?,
        None => workspace.build_taskd(Profile::Dev)?,
    };
    let mut python = shell::command("unshare");
    python.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "python3", "-B"]);
    python.arg(workspace.root.join("tests/conformance/keepalived/compare.py")).arg(taskd);
    python.args(options.corpus.as_ref().map(path::absolute).transpose()?);
    shell::run("compare.py", harness::process::without_settings(&mut python))
}
