//! `cargo xtask acceptance package`: Debian's package on a booted Debian, from its installation to its purge.
//!
//! A [machine](super::machines) gets this tree's package, and one for each release, with its binary and its unit.
//! `guest.sh` installs, upgrades and downgrades them while a task runs, and prints how each check ended.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tooling::released::{RELEASES, Release};
use tooling::workspace::{Profile, Workspace, prebuilt};

use super::machines::{Debian, Machines};

/// Begins a line with the end of a check.
const RESULT: &str = "RESULT ";
/// Number of checks in `guest.sh`, which makes seven for each release. A script that ends early fails none.
const CHECKS: usize = 18 + 7 * RELEASES.len();
/// Longest that all checks may take; each release takes about two minutes on two busy cores.
const CHECKED_WITHIN: Duration = Duration::from_secs(240 * RELEASES.len() as u64);

/// Builds an earlier release's package in `dir` and returns its path. `format` is `deb` or `rpm`.
pub(super) fn of_release(
    workspace: &Workspace,
    release: Release,
    format: &str,
    dir: &Path,
) -> Result<PathBuf> {
    let mut command = xtask_package(workspace, dir)?;
    command.args(["--only", format, "--dev", "--version", release.version]);
    command.arg("--program").arg(release.copy_to(workspace, dir)?);
    pack(command.arg("--unit").arg(workspace.root.join(release.fixtures()).join("taskd.service")))
}

pub(super) fn run(workspace: &Workspace, profile: Profile) -> Result<()> {
    let dir = workspace.run_dir()?;
    let node = build(workspace, profile, dir.path())?;
    let mut packages = vec![("zookeeper", zookeeper(dir.path())), ("new", node)];
    for &release in RELEASES {
        packages.push((release.version, of_release(workspace, release, "deb", dir.path())?));
    }
    let machines = Machines::boot(&Debian::make(workspace)?, 1)?;
    for (name, package) in packages {
        fs::copy(&package, machines.file(1, &format!("root/{name}.deb")))
            .with_context(|| format!("failed to copy {}", package.display()))?;
    }
    let start = Instant::now();
    let script = concat!(include_str!("package/node.sh"), include_str!("package/guest.sh"));
    let versions: Vec<_> = RELEASES.iter().map(|release| release.version).collect();
    check(&machines, script, &versions.join(" "), CHECKS)?;
    println!("{CHECKS} checks of the package under systemd passed in {} s", start.elapsed().as_secs());
    Ok(())
}

/// Runs `script` with `arguments` and the functions of `checks.sh` on the first machine. It must pass exactly `count` checks.
pub(super) fn check(machines: &Machines, script: &str, arguments: &str, count: usize) -> Result<()> {
    fs::write(machines.file(1, "root/guest.sh"), format!("{}{script}", include_str!("checks.sh")))?;
    let output = machines.run(1, &format!("bash guest.sh {arguments}"), CHECKED_WITHIN)?;
    println!("{}", output.stdout.trim_end());
    let results = output.stdout.lines().filter_map(|line| line.strip_prefix(RESULT));
    let (passed, failed): (Vec<_>, Vec<_>) = results.partition(|result| result.starts_with("ok "));
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), passed.len() + failed.len(), failed.join("; "));
    }
    ensure!(passed.len() == count, "only {} of {count} checks were made: {}", passed.len(), output.stderr);
    Ok(())
}

/// Builds this tree's package in `dir`, around the binary in `TASKD_BIN` if that is set, and returns its path.
pub(super) fn build(workspace: &Workspace, profile: Profile, dir: &Path) -> Result<PathBuf> {
    if let Some(binary) = prebuilt()? {
        return around(workspace, &binary, dir);
    }
    pack(
        xtask_package(workspace, dir)?
            .args(["--only", "deb"])
            .args((profile == Profile::Dev).then_some("--dev")),
    )
}

/// Builds this tree's package in `dir` around a prebuilt binary, and returns its path.
pub(super) fn around(workspace: &Workspace, binary: &Path, dir: &Path) -> Result<PathBuf> {
    around_as(workspace, "deb", binary, dir)
}

/// Like [`around`], in the format `deb` or `rpm`.
pub(super) fn around_as(workspace: &Workspace, format: &str, binary: &Path, dir: &Path) -> Result<PathBuf> {
    let binary = binary.canonicalize().with_context(|| format!("failed to find {}", binary.display()))?;
    pack(xtask_package(workspace, dir)?.args(["--only", format, "--dev", "--program"]).arg(binary))
}

/// Returns the path of the package `taskd-zookeeper`, which [`build`] and [`around`] also write to `dir`.
pub(super) fn zookeeper(dir: &Path) -> PathBuf {
    dir.join(concat!("taskd-zookeeper_", env!("CARGO_PKG_VERSION"), "-1_all.deb"))
}

/// Returns `cargo xtask package` with its own output directory, so that concurrent suites keep each other's packages.
fn xtask_package(workspace: &Workspace, dir: &Path) -> Result<Command> {
    let mut command = workspace.program("xtask")?;
    command.args(["package", "--output"]).arg(dir);
    Ok(command)
}

/// Runs `cargo xtask package` and returns the first package that it reports, which is `taskd-node`.
fn pack(command: &mut Command) -> Result<PathBuf> {
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("failed to start {command:?}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    ensure!(output.status.success(), "cargo xtask package failed ({})", output.status);
    let made = stdout.lines().find_map(|line| line.strip_prefix("made ")?.split_once("; to install"));
    made.map(|(path, _)| PathBuf::from(path)).context("cargo xtask package did not report a package")
}
