//! Installs the peers, and prepares the scripts, the TypeScript SDK and the Rust contenders.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Interrupt, process};
use serde_json::Value;
use tooling::install::{ZooKeeperJars, npm_project};
use tooling::shell;
use tooling::workspace::{self, Workspace};

use super::contender::{Contender, Language, Store, WORKER};
use super::server::postgres_programs;
use crate::install;

const SCRIPTS: &str = "tests/bench/scripts";
const RUST_MANIFEST: &str = "tests/bench/rust/Cargo.toml";

#[derive(Debug)]
pub(super) struct Tools {
    /// The directory with the scripts and their `node_modules`.
    scripts: Option<PathBuf>,
    /// The binary with the Rust contenders.
    rust_peers: Option<PathBuf>,
    /// The directory for the data and the logs of this run.
    pub(super) run: PathBuf,
    /// The names and versions of the programs.
    pub(super) versions: Vec<String>,
    /// The default concurrency of taskd's TypeScript worker.
    pub(super) concurrency_default: Option<String>,
}

impl Tools {
    pub(super) fn install(
        workspace: &Workspace,
        contenders: &[Contender],
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let run = install::fresh_run(&workspace.target.join("peers/run"))?;
        let uses_redis = contenders.iter().any(|it| matches!(it.store(), Store::Redis { .. }));
        let uses_postgres =
            contenders.iter().any(|it| matches!(it.store(), Store::Postgres | Store::PostgresQuorum));
        let missing = || {
            let redis = (uses_redis && process::find("redis-server").is_none()).then_some("redis-server");
            let postgres = (uses_postgres && postgres_programs().is_none()).then_some("postgresql");
            redis.into_iter().chain(postgres).collect()
        };
        install::packages(&run, &missing, interrupt)?;
        let uses = |language| contenders.iter().any(|it| it.language() == language);
        let scripts = uses(Language::Javascript).then(|| scripts(workspace)).transpose()?;
        let rust_peers = uses(Language::Rust).then(|| build_rust_peers(workspace)).transpose()?;
        let mut versions = Vec::new();
        if let Some(scripts) = &scripts {
            versions.push(format!("Node.js {}", version("node".as_ref())?));
            versions.push(package_version(scripts, "bullmq")?);
            versions.push(package_version(scripts, "graphile-worker")?);
        }
        if rust_peers.is_some() {
            versions.extend(pinned_crates());
        }
        if uses_redis {
            versions.push(version("redis-server".as_ref())?);
        }
        if let Some(programs) = postgres_programs().filter(|_| uses_postgres) {
            versions.push(version(&programs.join("postgres"))?);
        }
        if contenders.contains(&Contender::WorkerEnsemble) {
            // Debian's package provides Java.
            tooling::install::zookeeper()?;
            versions.push(format!("ZooKeeper {} in the ensemble", ZooKeeperJars::ensure(workspace)?.version));
        }
        let concurrency_default = scripts.as_deref().map(concurrency_default).transpose()?;
        Ok(Self { scripts, rust_peers, run, versions, concurrency_default })
    }

    /// Returns the command for a submitter or a worker, without its arguments.
    pub(super) fn command(&self, contender: Contender) -> Result<Command> {
        match contender.language() {
            Language::Javascript => {
                let mut command = process::tied_to_us("node", contender.stop_signal(), None);
                command.current_dir(self.scripts.as_ref().context("the scripts are not installed")?);
                Ok(command)
            }
            Language::Rust => {
                let binary = self.rust_peers.as_ref().context("the Rust contenders are not built")?;
                Ok(process::tied_to_us(binary, contender.stop_signal(), None))
            }
        }
    }

    pub(super) fn remove_run(self) -> Result<()> {
        removal::remove(&self.run).with_context(|| format!("failed to remove {}", self.run.display()))
    }
}

/// Builds the Rust contenders, and returns their binary. Cargo may update their lock file, which also lists
/// the dependencies of taskd's SDK.
fn build_rust_peers(workspace: &Workspace) -> Result<PathBuf> {
    let target = workspace.target.join("peers/rust");
    if !workspace::is_built() {
        let mut command = workspace.cargo(&["build", "--release", "--manifest-path", RUST_MANIFEST]);
        shell::run("build rust-peers", command.arg("--target-dir").arg(&target))?;
        workspace.sync()?;
    }
    Ok(target.join("release/rust-peers"))
}

/// Returns the names and versions of the Rust peers, which are the dependencies with an exact version.
fn pinned_crates() -> impl Iterator<Item = String> {
    include_str!("../../rust/Cargo.toml").lines().filter_map(|line| {
        let (name, requirement) = line.split_once(" = ")?;
        let version = requirement.split('"').nth(1)?.strip_prefix('=')?;
        Some(format!("{name} {version}"))
    })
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
    fn the_rust_peers_are_pinned() {
        let crates = Vec::from_iter(pinned_crates());
        let names = Vec::from_iter(crates.iter().filter_map(|it| it.split(' ').next()));
        assert_eq!(names, ["apalis", "apalis-postgres", "apalis-redis", "graphile_worker"]);
    }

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
