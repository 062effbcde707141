//! Prepares the worker SDKs in `clients/` for the commands that use them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{fs, io};

use anyhow::Result;
use harness::process;

use crate::workspace::Workspace;
use crate::{install, shell};

/// The directory of the Python SDK.
pub const PYTHON: &str = "clients/python";
/// The directory of the TypeScript SDK.
pub const TYPESCRIPT: &str = "clients/typescript";
/// The directory of the Python examples for agent frameworks.
pub const PYTHON_AGENTS: &str = "examples/agents/python";
/// The directory of the example that streams a chat to a browser.
pub const CHAT: &str = "examples/chat";

/// The files and directories that the TypeScript build reads.
const INPUTS: [&str; 7] =
    ["scripts", "src", "test", "package.json", "package-lock.json", "tsconfig.json", "tsconfig.cjs.json"];

/// Returns the interpreter of an environment with the Python SDK's development tools.
pub fn python(workspace: &Workspace) -> Result<PathBuf> {
    install::virtual_env(workspace, &format!("{PYTHON}/requirements-dev.txt"), "python-sdk")
}

/// Returns the interpreter of an environment with the frameworks of the agent examples. It is separate,
/// because Sentry would instrument them in the SDK's own tests.
pub fn agents_python(workspace: &Workspace) -> Result<PathBuf> {
    install::virtual_env(workspace, &format!("{PYTHON_AGENTS}/requirements.txt"), "agents")
}

/// Returns the interpreter of an environment with the packages of the chat example.
pub fn chat_python(workspace: &Workspace) -> Result<PathBuf> {
    install::virtual_env(workspace, &format!("{CHAT}/requirements.txt"), "chat")
}

/// Builds the Python SDK's wheel in `output`, and returns its path. Installs only the build backend.
pub fn build_wheel(workspace: &Workspace, output: &Path) -> Result<PathBuf> {
    let mut flit = Command::new("python3");
    flit.env("PYTHONPATH", install::wheels(workspace, "tests/tooling/pins/flit", "flit")?);
    flit.args(["-m", "flit_core.wheel", "--outdir"]).arg(output).arg(workspace.root.join(PYTHON));
    process::run(&mut flit, "")?;
    Ok(output.join(concat!("taskd_worker-", env!("CARGO_PKG_VERSION"), "-py3-none-any.whl")))
}

/// Compiles the TypeScript SDK and its tests with strict type checking, and returns its directory. An
/// up-to-date build is left unchanged, because concurrent suites may be reading it.
pub fn build_typescript(workspace: &Workspace) -> Result<PathBuf> {
    let dir = workspace.root.join(TYPESCRIPT);
    install::npm_packages(&dir)?;
    let _lock = install::lock_directory(&dir)?;
    let modified = INPUTS.iter().map(|input| last_modified(&dir.join(input)));
    let inputs = format!("{:?}", modified.collect::<io::Result<Vec<_>>>()?);
    let stamp = dir.join("build/.inputs");
    if !dir.join("dist").exists() || !fs::read_to_string(&stamp).is_ok_and(|built| built == inputs) {
        shell::run("tsc", Command::new("npm").current_dir(&dir).args(["run", "--silent", "build"]))?;
        fs::write(stamp, inputs)?;
    }
    Ok(dir)
}

/// Returns the latest modification time of a file or within a directory tree.
fn last_modified(path: &Path) -> io::Result<SystemTime> {
    let metadata = path.symlink_metadata()?;
    let mut latest = metadata.modified()?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            latest = latest.max(last_modified(&entry?.path())?);
        }
    }
    Ok(latest)
}
