//! Installs pinned packages from npm and PyPI under the target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::{Unavailable, debian, run_installer};
use crate::workspace::Workspace;

/// The oldest releases that the SDKs support.
const NODE_MIN: [u32; 2] = [20, 0];
const PYTHON_MIN: [u32; 2] = [3, 10];

const SYSTEM_PYTHON: &str = "/usr/bin/python3";

/// Copies the files of the npm project `source` to `target/tools/NAME`, installs its locked packages there, and returns the copy.
pub fn npm_project(workspace: &Workspace, source: &str, name: &str) -> Result<PathBuf> {
    let (source, dir) = (workspace.root.join(source), workspace.target.join("tools").join(name));
    copy_files(&source, &dir)
        .with_context(|| format!("failed to copy {} to {}", source.display(), dir.display()))?;
    npm_packages(&dir)?;
    Ok(dir)
}

/// Installs Node.js and npm, and checks that the SDK supports that release.
pub fn node() -> Result<()> {
    super::programs(&[("node", "nodejs"), ("npm", "npm")])?;
    require_version("node", NODE_MIN)
}

/// Installs the locked packages of the npm project in `dir` into its `node_modules`.
pub fn npm_packages(dir: &Path) -> Result<()> {
    node()?;
    let mut npm = Command::new("npm");
    npm.current_dir(dir).args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]);
    install_if_changed(&dir.join("package-lock.json"), &dir.join("node_modules"), || run_installer(&mut npm))
}

/// Creates the virtual environment `target/tools/NAME` with the packages in the file `requirements`, and returns its interpreter.
pub fn virtual_env(workspace: &Workspace, requirements: &str, name: &str) -> Result<PathBuf> {
    let (requirements, dir) = (workspace.root.join(requirements), workspace.target.join("tools").join(name));
    let python = dir.join("bin/python");
    let base = base_interpreter()?;
    require_version(base, PYTHON_MIN)?;
    install_if_changed(&requirements, &dir, || {
        run_installer(Command::new(base).args(["-m", "venv", "--clear"]).arg(&dir))?;
        let with_uv = uv_install(workspace).and_then(|mut uv| {
            run_installer(uv.arg("--python").arg(&python).arg("--requirements").arg(&requirements))
        });
        if with_uv.is_ok() {
            return Ok(());
        }
        let mut pip = Command::new(&python);
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input"]);
        // Few of the modules are ever imported.
        run_installer(pip.args(["--no-compile", "--requirement"]).arg(&requirements))
    })?;
    Ok(python)
}

/// Returns the command `uv pip install`. Installing uv and using it takes a third of the time that pip needs.
/// Callers fall back to pip, because uv does not read pip's configuration, which may name the only index.
pub(super) fn uv_install(workspace: &Workspace) -> Result<Command> {
    let mut uv = Command::new(wheels(workspace, "tests/tooling/pins/uv", "uv")?.join("bin/uv"));
    uv.args(["pip", "install", "--quiet", "--no-cache", "--no-python-downloads"]);
    Ok(uv)
}

/// Selects the interpreter for virtual environments. The distribution's is preferred if it has the same minor
/// version as the one on `PATH`. It is built with profile-guided optimization, and needs a quarter less CPU
/// time than a default build from source.
fn base_interpreter() -> Result<&'static str> {
    let version = |python: &str| {
        let script = "import ensurepip, sys; print(sys.version_info[:2])";
        process::run(Command::new(python).args(["-c", script]), "").ok()
    };
    if let Some(selected) = version("python3") {
        return Ok(if version(SYSTEM_PYTHON) == Some(selected) { SYSTEM_PYTHON } else { "python3" });
    }
    debian::python()?;
    Ok(SYSTEM_PYTHON)
}

/// Installs the wheels in `SOURCE/requirements.txt` into `target/tools/NAME`, and returns that directory. This is faster than a
/// virtual environment, but suits only self-contained binaries and modules on `PYTHONPATH`.
pub fn wheels(workspace: &Workspace, source: &str, name: &str) -> Result<PathBuf> {
    let requirements = workspace.root.join(source).join("requirements.txt");
    let dir = workspace.target.join("tools").join(name);
    debian::install_unless(has_module("pip"), &["python3-pip"])?;
    require_version("python3", PYTHON_MIN)?;
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input", "--no-deps"]);
    pip.args(["--only-binary", ":all:", "--upgrade", "--target"]).arg(&dir);
    install_if_changed(&requirements, &dir, || run_installer(pip.arg("--requirement").arg(&requirements)))?;
    Ok(dir)
}

/// Runs `installer` unless `dir` contains a complete installation of the versions in the file `pins`.
pub(super) fn install_if_changed(
    pins: &Path,
    dir: &Path,
    installer: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let _lock = super::lock(pins)?;
    let wanted = fs::read(pins).with_context(|| format!("failed to read {}", pins.display()))?;
    let stamp = dir.join(".installed");
    if fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    println!("installing {} into {}", pins.display(), dir.display());
    installer().with_context(|| format!("failed to install {}", pins.display()))?;
    fs::write(&stamp, wanted).with_context(|| format!("failed to write {}", stamp.display()))
}

/// Fails with [`Unavailable`] if `program --version` reports a release before `minimum`.
fn require_version(program: &str, minimum: [u32; 2]) -> Result<()> {
    let output = process::run(Command::new(program).arg("--version"), "")?;
    let [major, minor] = minimum;
    ensure!(
        is_at_least(&output, minimum),
        Unavailable(format!("{program} {major}.{minor} or later is required, but found {}", output.trim()))
    );
    Ok(())
}

fn is_at_least(version: &str, minimum: [u32; 2]) -> bool {
    version.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse::<u32>().ok()).ge(minimum)
}

fn has_module(name: &str) -> bool {
    process::succeeds(Command::new("python3").args(["-c", &format!("import {name}")]))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_numerically() {
        assert!(is_at_least("Python 3.10.0\n", PYTHON_MIN));
        assert!(!is_at_least("Python 3.9.18\n", PYTHON_MIN));
        assert!(is_at_least("v22.1.0\n", NODE_MIN));
        assert!(!is_at_least("v18.20.4\n", NODE_MIN));
    }
}
