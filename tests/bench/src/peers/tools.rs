//! Installs the peers, and prepares the scripts and the TypeScript SDK.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Interrupt, process};
use serde_json::Value;
use tooling::install::npm_project;
use tooling::shell;
use tooling::workspace::{self, Workspace};

use super::contender::{Contender, Store, WORKER};
use super::server::postgres_programs;
use crate::install;

const SCRIPTS: &str = "tests/bench/scripts";

#[derive(Debug)]
pub(super) struct Tools {
    /// The directory with the scripts and their `node_modules`.
    pub(super) scripts: PathBuf,
    /// The directory for the data and the logs of this run.
    pub(super) run: PathBuf,
    /// The names and versions of the programs.
    pub(super) versions: Vec<String>,
    /// The default concurrency of taskd's worker.
    pub(super) concurrency_default: String,
}

impl Tools {
    pub(super) fn install(
        workspace: &Workspace,
        contenders: &[Contender],
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let run = install::fresh_run(&workspace.target.join("peers/run"))?;
        let uses_redis = contenders.iter().any(|it| matches!(it.store(), Store::Redis { .. }));
        let uses_postgres = contenders.iter().any(|it| it.store() == Store::Postgres);
        let missing = || {
            let redis = (uses_redis && process::find("redis-server").is_none()).then_some("redis-server");
            let postgres = (uses_postgres && postgres_programs().is_none()).then_some("postgresql");
            redis.into_iter().chain(postgres).collect()
        };
        install::packages(&run, &missing, interrupt)?;
        let scripts = scripts(workspace)?;
        let mut versions = vec![format!("Node.js {}", version("node".as_ref())?)];
        if uses_redis {
            versions.extend([package_version(&scripts, "bullmq")?, version("redis-server".as_ref())?]);
        }
        if let Some(programs) = postgres_programs().filter(|_| uses_postgres) {
            versions.extend([
                package_version(&scripts, "graphile-worker")?,
                version(&programs.join("postgres"))?,
            ]);
        }
        Ok(Self { concurrency_default: concurrency_default(&scripts)?, scripts, run, versions })
    }

    pub(super) fn remove_run(self) -> Result<()> {
        removal::remove(&self.run).with_context(|| format!("failed to remove {}", self.run.display()))
    }
}

/// Installs the scripts with their packages and a link to the SDK, and returns their directory.
fn scripts(workspace: &Workspace) -> Result<PathBuf> {
    let scripts = npm_project(workspace, SCRIPTS, "bench-peers")?;
    let sdk = tooling::sdk::build_typescript(workspace)?;
    let link = scripts.join("node_modules/taskd-worker");
    if !link.is_symlink() {
        symlink(&sdk, &link).with_context(|| format!("failed to create {}", link.display()))?;
    }
    if !workspace::is_built() {
        shell::run("tsc", Command::new(sdk.join("node_modules/.bin/tsc")).current_dir(&scripts))?;
    }
    Ok(scripts)
}

fn concurrency_default(scripts: &Path) -> Result<String> {
    let help = process::run(Command::new("node").args([WORKER, "--help"]).current_dir(scripts), "")?;
    let line = help.lines().find(|line| line.trim_start().starts_with("--concurrency"));
    let value = line.and_then(|line| line.split_once("[default: ")?.1.strip_suffix(']'));
    value.map(str::to_owned).context("the worker's help has no default for --concurrency")
}

fn version(program: &Path) -> Result<String> {
    let text = process::run(Command::new(program).arg("--version"), "")?;
    // Redis appends the details of its build.
    Ok(text.split(" sha=").next().unwrap_or_default().trim().to_owned())
}

fn package_version(scripts: &Path, name: &str) -> Result<String> {
    let path = scripts.join("node_modules").join(name).join("package.json");
    let text = fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    Ok(format!("{name} {}", serde_json::from_slice::<Value>(&text)?["version"].as_str().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peers_are_pinned_and_no_registry_is_named() {
        const LOCK: &str = include_str!("../../scripts/package-lock.json");
        let package: Value = serde_json::from_str(include_str!("../../scripts/package.json")).unwrap();
        let lock: Value = serde_json::from_str(LOCK).unwrap();
        for (name, version) in package["dependencies"].as_object().unwrap() {
            assert_eq!(&lock["packages"][format!("node_modules/{name}")]["version"], version, "{name}");
        }
        assert!(!LOCK.contains("http"));
    }
}
