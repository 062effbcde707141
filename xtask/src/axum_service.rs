//! Builds and checks `examples/axum-service`. It has a workspace of its own, so that its dependencies do not
//! change the features of taskd's.

use std::path::PathBuf;

use anyhow::Result;

use crate::check::linted;
use crate::shell;
use crate::workspace::Workspace;

/// Cargo's argument that selects the example.
pub(crate) const MANIFEST: &str = "--manifest-path=examples/axum-service/Cargo.toml";

/// Returns the path of the binary.
pub(crate) fn build(workspace: &Workspace) -> Result<PathBuf> {
    cargo(workspace, "build", &[])?;
    Ok(target_dir(workspace).join("debug/axum-service"))
}

/// Runs clippy, unless it is the compiler, and the unit tests.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    if !linted::while_building() {
        cargo(workspace, "clippy", &["--all-targets", "--", "-D", "warnings"])?;
    }
    cargo(workspace, "test", &[])
}

fn cargo(workspace: &Workspace, subcommand: &str, args: &[&str]) -> Result<()> {
    let mut command = workspace.cargo(&[subcommand, "--quiet", "--locked", MANIFEST, "--target-dir"]);
    command.arg(target_dir(workspace)).args(args);
    shell::run(&format!("cargo {subcommand} for examples/axum-service"), &mut command)
}

fn target_dir(workspace: &Workspace) -> PathBuf {
    workspace.target.join("axum-service")
}
