//! Checks the workflows in `.github/` with actionlint, and their scripts with shellcheck.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::process;

use crate::shell;
use crate::workspace::Workspace;

/// The packages from conda-forge. The authors of actionlint publish it on neither PyPI nor npm.
const PACKAGES: [&str; 2] = ["actionlint=1.7.12", "shellcheck=0.11.0"];

/// Installs and runs both linters. Without micromamba, prints a note instead, or fails in CI.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let prefix = workspace.target.join("tools").join(PACKAGES.join("-").replace('=', "-"));
    let actionlint = prefix.join("bin/actionlint");
    let shellcheck = prefix.join("bin/shellcheck");
    if !(actionlint.exists() && shellcheck.exists()) {
        if !process::succeeds(Command::new("micromamba").arg("--version")) {
            let message = "the workflows in .github were not checked; to check them, install micromamba";
            ensure!(!shell::require_all(), message);
            println!("note: {message}");
            return Ok(());
        }
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]);
        shell::run("micromamba create", create.arg("--prefix").arg(&prefix).args(PACKAGES))?;
    }
    let mut command = Command::new(actionlint);
    command.arg("-shellcheck").arg(&shellcheck).args(files(workspace, "workflows")?);
    shell::run("actionlint", &mut command)?;
    shell::run("shellcheck", Command::new(shellcheck).args(files(workspace, "scripts")?))
}

fn files(workspace: &Workspace, directory: &str) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(workspace.root.join(".github").join(directory))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}
