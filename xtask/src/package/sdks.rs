//! Packages the worker SDKs. Only their build tools are installed, not the dependencies of their tests.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use harness::process;
use tooling::sdk::{PYTHON, TYPESCRIPT, build_wheel};

use crate::workspace::Workspace;
use crate::{install, shell};

/// Builds both wheels and the npm package in `output`. `licenses` contains the license texts of the binary's libraries.
/// With `fast`, the binary is not compressed.
pub(super) fn package(
    workspace: &Workspace,
    taskd: &Path,
    licenses: Option<&Path>,
    output: &Path,
    fast: bool,
) -> Result<()> {
    build_wheel(workspace, output)?;
    let mut node = Command::new("python3");
    node.arg(workspace.root.join(PYTHON).join("build_node_wheel.py")).args(fast.then_some("--fast"));
    if let Some(licenses) = licenses {
        node.arg("--license").arg(licenses);
    }
    shell::run("build_node_wheel.py", node.arg(taskd).arg(output))?;

    install::node()?;
    let source = workspace.root.join(TYPESCRIPT);
    let _lock = install::lock_directory(&source)?;
    // The package's own scripts fetch the compiler and run it.
    let mut npm = Command::new("npm");
    npm.current_dir(source).args(["pack", "--ignore-scripts=false", "--pack-destination"]);
    process::run(npm.arg(output), "")?;
    println!("made the wheels and the npm package in {}", output.display());
    Ok(())
}
