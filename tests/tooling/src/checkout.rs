//! The source tree as Git sees it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::process;

use crate::shell;
use crate::workspace::Workspace;

/// Selects the files that can affect a long suite. The others are updated with the suites' results.
const TESTED: [&str; 4] = ["--", ".", ":!docs/internals", ":!CHANGELOG.md"];

/// Returns a hash of the names and contents of the source files, including uncommitted ones.
pub fn fingerprint(workspace: &Workspace) -> Result<String> {
    let mut list = git(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let listed = process::run(list.args(TESTED), "")?;
    let mut files: Vec<_> = listed.split('\0').filter(|file| workspace.root.join(file).is_file()).collect();
    files.sort_unstable();
    let hashes = process::run(git(workspace, &["hash-object", "--"]).args(&files), "")?;
    let hash = process::run(&mut git(workspace, &["hash-object", "--stdin"]), &(files.join("\n") + &hashes))?;
    Ok(hash.trim().to_owned())
}

/// Returns a hash of a file's contents.
pub fn hash(workspace: &Workspace, file: &Path) -> Result<String> {
    let mut command = git(workspace, &["hash-object", "--no-filters", "--"]);
    Ok(process::run(command.arg(std::path::absolute(file)?), "")?.trim().to_owned())
}

/// Returns whether the source files match the current commit.
pub fn is_committed(workspace: &Workspace) -> Result<bool> {
    Ok(process::run(git(workspace, &["status", "--porcelain"]).args(TESTED), "")?.is_empty())
}

/// Installs the current commit with the README's `cargo install --git` command into `target/cargo-install`, and returns the path of
/// the binary. Cargo builds nothing if that commit is already installed.
pub fn install(workspace: &Workspace) -> Result<PathBuf> {
    ensure!(
        is_committed(workspace)?,
        "`cargo install --git` would ignore the uncommitted changes: commit them first"
    );
    let readme =
        std::fs::read_to_string(workspace.root.join("README.md")).context("failed to read README.md")?;
    let mut commands = readme.lines().filter_map(|line| line.strip_prefix("$ "));
    let line = commands.find(|line| line.starts_with("cargo install --git "));
    let line = line.context("README.md has no `cargo install --git` command")?;
    let (root, build) = (workspace.target.join("cargo-install"), workspace.target.join("install-build"));
    // Cargo assumes that the sources in its Git checkouts never change, and would reuse the crates of an earlier commit.
    let mut clean = workspace.cargo(&["clean", "--quiet", "--release", "--workspace", "--target-dir"]);
    shell::run("cargo clean", clean.arg(&build))?;
    let mut command = shell::command("sh");
    // In the checkout, Cargo would read the project's configuration, which a user does not have.
    command.args(["-c", line]).current_dir(std::env::temp_dir());
    command
        .env("REPOSITORY", format!("file://{}", workspace.root.display()))
        .env("CARGO_INSTALL_ROOT", &root);
    // The compiled dependencies are then reused for the next commit.
    command.env("CARGO_TARGET_DIR", &build).env_remove("RUSTC_WORKSPACE_WRAPPER");
    shell::run("cargo install", &mut command)?;
    Ok(root.join("bin/taskd"))
}

fn git(workspace: &Workspace, args: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(args).current_dir(&workspace.root);
    command
}
