//! `cargo xtask check scripts`: lints Python with ruff, and JavaScript and TypeScript with ESLint.

use std::process::Command;
use std::thread;

use anyhow::{Result, anyhow};

use crate::workspace::Workspace;
use crate::{install, shell};

/// The directories that ruff checks. Add every new directory that contains Python.
const PYTHON: &[&str] = &["tests/conformance/interop/python"];
/// The directories that ESLint checks. Add every new directory that contains JavaScript or TypeScript.
const JAVASCRIPT: &[&str] = &["tests/conformance/interop/typescript", LINTERS];
/// The pinned versions and the settings of both linters.
const LINTERS: &str = "xtask/lint";

/// Runs the linters concurrently, because installing them takes most of the time.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    thread::scope(|scope| {
        let python = scope.spawn(|| ruff(workspace));
        let javascript = eslint(workspace);
        python.join().map_err(|_| anyhow!("the thread that runs ruff panicked"))?.and(javascript)
    })
}

fn ruff(workspace: &Workspace) -> Result<()> {
    let program = install::wheels(workspace, LINTERS, "ruff")?.join("bin/ruff");
    for args in [&["check"][..], &["format", "--diff"]] {
        let mut command = Command::new(&program);
        command.current_dir(&workspace.root).args(args).args(["--quiet", "--no-cache"]);
        command.args(["--config", &format!("{LINTERS}/ruff.toml")]).args(PYTHON);
        shell::run(&format!("ruff {}", args.join(" ")), &mut command)?;
    }
    Ok(())
}

fn eslint(workspace: &Workspace) -> Result<()> {
    let project = install::npm_project(workspace, LINTERS, "eslint")?;
    let mut command = Command::new(project.join("node_modules/.bin/eslint"));
    // The copy of the configuration is next to the packages that it imports.
    command.current_dir(&workspace.root).arg("--config").arg(project.join("eslint.config.js"));
    shell::run("eslint", command.args(["--max-warnings", "0"]).args(JAVASCRIPT))
}
