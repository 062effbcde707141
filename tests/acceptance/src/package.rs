//! `cargo xtask acceptance package`: Debian's package on a booted Debian, from its installation to its purge.
//!
//! A [machine](super::machines) gets this tree's package, and one around the released program with the unit of that release.
//! `guest.sh` installs, upgrades and downgrades them while a task runs, and prints how each check ended.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tooling::shell;
use tooling::workspace::{Profile, Workspace};

use super::machines::{Debian, Machines};

/// The release from which nodes are upgraded: its version, and its folder in `tests/released/`.
const RELEASED: (&str, &str) = ("0.1.0", "1");
/// Begins a line with the end of a check.
const RESULT: &str = "RESULT ";
/// Number of checks in `guest.sh`. A script that ends early fails none of them.
const CHECKS: usize = 17;
/// Longest that all checks may take; they took three minutes on two busy cores.
const CHECKED_WITHIN: Duration = Duration::from_secs(900);

pub(super) fn run(workspace: &Workspace, profile: Profile) -> Result<()> {
    let (version, folder) = RELEASED;
    let mut old = workspace.program("xtask", None)?;
    old.args(["package", "--dev", "--version", version, "--program"]).arg(released(workspace)?);
    let old = pack(
        old.arg("--unit").arg(workspace.root.join("tests/released").join(folder).join("taskd.service")),
    )?;
    let new = build(workspace, profile)?;
    let debian = Debian::make(workspace)?;
    let machines = Machines::boot(&debian, 1)?;
    for (name, package) in [("old", old), ("new", new)] {
        fs::copy(&package, machines.file(1, &format!("root/{name}.deb")))
            .with_context(|| format!("failed to copy {}", package.display()))?;
    }
    let start = Instant::now();
    fs::write(
        machines.file(1, "root/guest.sh"),
        concat!(include_str!("checks.sh"), include_str!("package/guest.sh")),
    )?;
    let output = machines.run(1, "bash guest.sh", CHECKED_WITHIN)?;
    println!("{}", output.stdout.trim_end());
    let results = output.stdout.lines().filter_map(|line| line.strip_prefix(RESULT));
    let (passed, failed): (Vec<_>, Vec<_>) = results.partition(|result| result.starts_with("ok "));
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), passed.len() + failed.len(), failed.join("; "));
    }
    ensure!(passed.len() == CHECKS, "only {} of {CHECKS} checks were made: {}", passed.len(), output.stderr);
    println!("{CHECKS} checks of the package under systemd passed in {} s", start.elapsed().as_secs());
    Ok(())
}

/// Builds this tree's package and returns its path.
pub(super) fn build(workspace: &Workspace, profile: Profile) -> Result<PathBuf> {
    let mut command = workspace.program("xtask", None)?;
    pack(command.args(["package", "--only", "deb"]).args((profile == Profile::Dev).then_some("--dev")))
}

/// Builds this tree's package around a prebuilt binary, and returns its path.
pub(super) fn around(workspace: &Workspace, binary: &Path) -> Result<PathBuf> {
    let binary = binary.canonicalize().with_context(|| format!("failed to find {}", binary.display()))?;
    pack(
        workspace
            .program("xtask", None)?
            .args(["package", "--only", "deb", "--dev", "--program"])
            .arg(binary),
    )
}

/// Runs `cargo xtask package` and returns the path that its last line reports.
fn pack(command: &mut Command) -> Result<PathBuf> {
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("failed to start {command:?}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    ensure!(output.status.success(), "cargo xtask package failed ({})", output.status);
    let made = stdout.lines().last().and_then(|line| line.strip_prefix("made ")?.split_once("; to install"));
    made.map(|(path, _)| PathBuf::from(path)).context("cargo xtask package did not report a package")
}

/// Unpacks the released program and returns its path.
pub(super) fn released(workspace: &Workspace) -> Result<PathBuf> {
    let (version, folder) = RELEASED;
    let folder = workspace.root.join("tests/released").join(folder);
    let program = workspace.target.join("package").join(format!("taskd-{version}"));
    fs::create_dir_all(workspace.target.join("package"))?;
    let mut unpack = Command::new("xz");
    unpack.args(["--format=lzma", "--decompress", "--stdout"]).arg(folder.join("taskd.lzma"));
    shell::run("xz", unpack.stdout(File::create(&program)?))?;
    shell::run("chmod", Command::new("chmod").arg("755").arg(&program))?;
    Ok(program)
}
