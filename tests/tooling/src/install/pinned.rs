//! Installs pinned packages from npm and PyPI under the target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::FETCH_WITHIN;
use crate::workspace::Workspace;

/// Copies the files of the npm project `source` to `target/tools/NAME`, installs its locked packages there, and returns the copy.
pub fn npm_project(workspace: &Workspace, source: &str, name: &str) -> Result<PathBuf> {
    let (source, dir) = (workspace.root.join(source), workspace.target.join("tools").join(name));
    super::programs(&[("node", "nodejs"), ("npm", "npm")])?;
    copy_files(&source, &dir)
        .with_context(|| format!("failed to copy {} to {}", source.display(), dir.display()))?;
    let mut npm = Command::new("npm");
    npm.current_dir(&dir).args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]);
    install_if_changed(&source.join("package-lock.json"), &dir.join("node_modules"), &mut npm)?;
    Ok(dir)
}

/// Installs the wheels in `SOURCE/requirements.txt` into `target/tools/NAME`, and returns that directory. This is faster than a
/// virtual environment, but suits only self-contained binaries.
pub fn wheels(workspace: &Workspace, source: &str, name: &str) -> Result<PathBuf> {
    let requirements = workspace.root.join(source).join("requirements.txt");
    let dir = workspace.target.join("tools").join(name);
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input", "--no-deps"]);
    pip.args(["--only-binary", ":all:", "--upgrade", "--target"]).arg(&dir);
    install_if_changed(&requirements, &dir, pip.arg("--requirement").arg(&requirements))?;
    Ok(dir)
}

/// Runs `installer` unless `dir` contains a complete installation of the versions in the file `pins`.
fn install_if_changed(pins: &Path, dir: &Path, installer: &mut Command) -> Result<()> {
    let wanted = fs::read(pins).with_context(|| format!("failed to read {}", pins.display()))?;
    let stamp = dir.join(".installed");
    if fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    let output = process::output(installer, FETCH_WITHIN)?;
    ensure!(output.status.success(), "failed to install {}: {}", pins.display(), output.stderr.trim());
    fs::write(&stamp, wanted).with_context(|| format!("failed to write {}", stamp.display()))
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
