//! Checks the dependencies with cargo-deny.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use harness::process;

use super::Outcome;
use crate::workspace::Workspace;
use crate::{install, shell};

/// Checks the licenses, the banned crates and the sources.
pub(super) fn policies(workspace: &Workspace) -> Result<Outcome> {
    with_program(workspace, |program| check(workspace, program, &["bans", "licenses", "sources"]))
}

/// Checks the security advisories. Their database is a Git repository outside the crate registry.
pub(super) fn advisories(workspace: &Workspace) -> Result<Outcome> {
    with_program(workspace, |program| {
        let mut fetch = Command::new(program);
        fetch.current_dir(&workspace.root).args(["fetch", "db"]).env("GIT_TERMINAL_PROMPT", "0");
        if !process::succeeds(&mut fetch) {
            return Ok(Outcome::Skipped("cannot fetch the advisory database".to_owned()));
        }
        check(workspace, program, &["advisories"])
    })
}

/// Calls `step` with the path of cargo-deny, which only CI installs automatically.
fn with_program(workspace: &Workspace, step: impl FnOnce(&Path) -> Result<Outcome>) -> Result<Outcome> {
    match install::DENY.find(workspace) {
        Some(program) => step(&program),
        None if shell::require_all() => step(&install::DENY.install(workspace)?),
        None => {
            let command = install::DENY.remedy();
            Ok(Outcome::Skipped(format!("cargo-deny is not installed; to install it, run: {command}")))
        }
    }
}

fn check(workspace: &Workspace, program: &Path, checks: &[&str]) -> Result<Outcome> {
    shell::run("cargo deny", Command::new(program).current_dir(&workspace.root).arg("check").args(checks))?;
    Ok(Outcome::Passed)
}
