//! `cargo xtask check scripts`: checks Python with ruff and mypy, and JavaScript and TypeScript with ESLint,
//! Prettier and tsc.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use anyhow::{Context, Result};
use tooling::sdk;

use super::files;
use crate::workspace::Workspace;
use crate::{install, shell};

/// The directories that ruff checks. Add every new directory that contains Python.
const PYTHON: &[&str] = &[
    "clients/python",
    "etc/container",
    "examples/agents",
    sdk::CHAT,
    "examples/fulfillment",
    "examples/orders",
    "examples/workflows/python",
    "tests/acceptance/image",
    "tests/conformance/cron",
    "tests/conformance/interop/python",
    "tests/conformance/keepalived",
    "tests/web-ui",
    "tests/workers",
];
/// The projects that mypy checks in strict mode. Their `pyproject.toml` selects the files.
const TYPED_PYTHON: &[&str] = &["clients/python", "tests/workers"];
/// The directories that ESLint checks. Add every new directory that contains JavaScript or TypeScript.
const JAVASCRIPT: &[&str] = &[
    "clients/typescript/scripts",
    "clients/typescript/src",
    "clients/typescript/test",
    "crates/taskd/web/page",
    PAGE_TYPES,
    AGENT_EXAMPLE,
    sdk::CHAT,
    "examples/workflows/typescript",
    "tests/bench/scripts",
    "tests/conformance/interop/typescript",
    "tests/web-ui",
    "tests/workers/apps",
    "tests/workers/bench/systems",
    "tests/workers/frameworks/nest",
    "tests/workers/libraries",
    "tests/workers/names",
    LINTERS,
];
/// The type declarations of the web UI. Its `tsconfig.json` lists the files that tsc and ESLint skip.
const PAGE_TYPES: &str = "crates/taskd/web/types";
/// The example for Vercel's AI SDK, whose types are in JSDoc comments.
const AGENT_EXAMPLE: &str = "examples/agents/typescript";
/// The extensions of the files that Prettier checks.
const FORMATTED: [&str; 6] = [".cjs", ".cts", ".js", ".mjs", ".mts", ".ts"];
/// The pinned versions and the settings of the linters.
const LINTERS: &str = "xtask/lint";

/// Runs the checks concurrently, because installing them takes most of the time.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let checks: [fn(&Workspace) -> Result<()>; 4] = [ruff, mypy, javascript, tsc];
    thread::scope(|scope| {
        let threads = checks.map(|check| scope.spawn(move || check(workspace)));
        threads.map(shell::join).into_iter().collect()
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

fn mypy(workspace: &Workspace) -> Result<()> {
    let python = sdk::python(workspace)?;
    for project in TYPED_PYTHON {
        let mut command = Command::new(&python);
        command.current_dir(workspace.root.join(project)).args(["-m", "mypy", "--no-error-summary"]);
        shell::run(
            &format!("mypy in {project}"),
            command.arg("--cache-dir").arg(workspace.target.join("mypy")),
        )?;
    }
    // These examples have environments of their own.
    for (project, packages, cache) in [
        (sdk::PYTHON_AGENTS, sdk::agents_python(workspace)?, "mypy-agents"),
        (sdk::CHAT, sdk::chat_python(workspace)?, "mypy-chat"),
    ] {
        let mut command = Command::new(&python);
        command.current_dir(workspace.root.join(project)).args(["-m", "mypy", "--no-error-summary"]);
        command.arg("--python-executable").arg(packages);
        shell::run(
            &format!("mypy in {project}"),
            command.arg("--cache-dir").arg(workspace.target.join(cache)),
        )?;
    }
    Ok(())
}

fn tsc(workspace: &Workspace) -> Result<()> {
    let package = sdk::build_typescript(workspace)?;
    agent_types(workspace, &package)
}

/// Checks a copy of the agent example, which has its locked packages and a link to the SDK's `package`.
fn agent_types(workspace: &Workspace, package: &Path) -> Result<()> {
    let project = install::npm_project(workspace, AGENT_EXAMPLE, "agents-typescript")?;
    let link = project.join("node_modules/taskd-worker");
    if link.is_symlink() {
        fs::remove_file(&link).with_context(|| format!("failed to remove {}", link.display()))?;
    }
    symlink(package, &link).with_context(|| format!("failed to create {}", link.display()))?;
    let mut command = Command::new(package.join("node_modules/.bin/tsc"));
    shell::run("tsc for the agent example", command.arg("--project").arg(&project))
}

/// Runs ESLint, Prettier and the type check of the web UI, which share one installation.
fn javascript(workspace: &Workspace) -> Result<()> {
    let project = install::npm_project(workspace, LINTERS, "eslint")?;
    thread::scope(|scope| {
        let types = scope.spawn(|| page_types(workspace, &project));
        eslint(workspace, &project).and(prettier(workspace, &project)).and(shell::join(types))
    })
}

fn page_types(workspace: &Workspace, project: &Path) -> Result<()> {
    let mut command = Command::new(project.join("node_modules/.bin/tsc"));
    shell::run("tsc for the web UI", command.current_dir(&workspace.root).args(["--project", PAGE_TYPES]))
}

fn eslint(workspace: &Workspace, project: &Path) -> Result<()> {
    let mut command = Command::new(project.join("node_modules/.bin/eslint"));
    // The copy of the configuration is next to the packages that it imports.
    command.current_dir(&workspace.root).arg("--config").arg(project.join("eslint.config.js"));
    shell::run("eslint", command.args(["--max-warnings", "0"]).args(JAVASCRIPT))
}

fn prettier(workspace: &Workspace, project: &Path) -> Result<()> {
    let mut sources = files::all(workspace)?;
    sources.retain(|file| FORMATTED.iter().any(|extension| file.ends_with(extension)));
    let program = project.join("node_modules/.bin/prettier");
    let mut command = Command::new(&program);
    command.current_dir(&workspace.root).args(["--check", "--log-level=warn"]).args(sources);
    shell::run("prettier", &mut command)
        .with_context(|| format!("to format a file, run {} --write FILE", program.display()))
}
