//! Commands beside programs that only run commands. `tests/bench` installs and measures them, taskd included.

use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::shell;
use crate::workspace::{Profile, Workspace};

/// Options of the program that measures.
#[derive(Args, Debug)]
pub(crate) struct Passed {
    /// Passed on, such as --rounds 3, --quick, --only true,output or --help
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

pub(crate) fn run(workspace: &Workspace, passed: &Passed) -> Result<()> {
    let taskd = workspace.build_taskd(Profile::Release)?;
    let mut command = Command::new(workspace.build("bench", Profile::Release)?);
    command.arg("commands").arg("--taskd").arg(taskd);
    command.arg("--dir").arg(workspace.target.join("commands")).args(&passed.args);
    shell::run("the comparison of commands", &mut command)
}
