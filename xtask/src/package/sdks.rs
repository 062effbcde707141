//! Packages the worker SDKs.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tooling::sdk::{PYTHON, build_typescript, python};

use crate::shell;
use crate::workspace::Workspace;

/// Builds both wheels and the npm package in `output`. `licenses` contains the license texts of the binary's libraries.
/// With `fast`, the binary is not compressed.
pub(super) fn package(
    workspace: &Workspace,
    taskd: &Path,
    licenses: Option<&Path>,
    output: &Path,
    fast: bool,
) -> Result<()> {
    let python = python(workspace)?;
    let source = workspace.root.join(PYTHON);
    let mut node = Command::new(&python);
    node.arg(source.join("build_node_wheel.py")).args(fast.then_some("--fast"));
    if let Some(licenses) = licenses {
        node.arg("--license").arg(licenses);
    }
    shell::run("build_node_wheel.py", node.arg(taskd).arg(output))?;
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "--no-index"]);
    shell::run("pip wheel", pip.arg("--wheel-dir").arg(output).arg(&source))?;
    let mut npm = Command::new("npm");
    npm.current_dir(build_typescript(workspace)?).args(["pack", "--silent", "--ignore-scripts"]);
    shell::run("npm pack", npm.arg("--pack-destination").arg(output))?;
    println!("made the wheels and the npm package in {}", output.display());
    Ok(())
}
