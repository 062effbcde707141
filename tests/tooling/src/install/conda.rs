//! Installs packages from conda-forge under the target directory.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::{lock_directory, run_installer};
use crate::workspace::Workspace;

/// Installs a package with its dependencies into `target/tools/NAME-VERSION`, and returns that directory.
pub fn conda_package(workspace: &Workspace, name: &str, version: &str) -> Result<PathBuf> {
    let tools = workspace.target.join("tools");
    let _lock = lock_directory(&tools)?;
    let prefix = tools.join(format!("{name}-{version}"));
    let stamp = prefix.join(".installed");
    if stamp.exists() {
        return Ok(prefix);
    }
    ensure!(
        process::succeeds(Command::new("micromamba").arg("--version")),
        "{name} is installed with micromamba, which is missing; install micromamba and add it to PATH"
    );
    println!("installing {name} {version} into {}", prefix.display());
    let mut create = Command::new("micromamba");
    create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]);
    create.arg("--prefix").arg(&prefix).arg(format!("{name}={version}"));
    run_installer(&mut create).with_context(|| format!("failed to install {name} from conda-forge"))?;
    fs::write(stamp, "")?;
    Ok(prefix)
}
