//! Installs Debian packages for the benchmarks, and creates the directory of a run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::{Interrupt, process};
use nix::sys::signal::Signal;
use nix::unistd::geteuid;

use crate::owned::Owned;

/// A slow network, and a busy machine.
const INSTALL_WITHIN: Duration = Duration::from_secs(900);

/// `BASE/PID`, after removing what runs left that are over.
pub(crate) fn fresh_run(base: &Path) -> Result<PathBuf> {
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name.to_str().is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            // It is in nobody's way, and the next run tries again.
            let _ = removal::remove(entry.path());
        }
    }
    let run = base.join(std::process::id().to_string());
    fs::create_dir_all(&run).with_context(|| format!("failed to create {}", run.display()))?;
    Ok(run)
}

/// Installs those of Debian's packages that `wanted` names, until it names none.
pub(crate) fn packages(
    run: &Path,
    wanted: &dyn Fn() -> Vec<&'static str>,
    interrupt: &Interrupt,
) -> Result<()> {
    let missing = wanted();
    if missing.is_empty() {
        return Ok(());
    }
    let remedy = format!("sudo apt-get install -y --no-install-recommends {}", missing.join(" "));
    if !geteuid().is_root() || process::find("apt-get").is_none() {
        bail!("something is missing; this installs it: {remedy}");
    }
    println!("installing Debian's {}", missing.join(", "));
    let apt = |args: &[&str]| {
        let mut command = process::tied_to_us("apt-get", Signal::SIGTERM, None);
        command.args(["-qq", "-o", "Dpkg::Use-Pty=0"]).args(args).env("DEBIAN_FRONTEND", "noninteractive");
        finish("apt-get", command, run, interrupt)
    };
    apt(&["update"])?;
    apt(&[&["install", "-y", "--no-install-recommends"], &missing[..]].concat())?;
    let still = wanted();
    if still.is_empty() {
        Ok(())
    } else {
        bail!("{} did not bring what is expected: {remedy}", still.join(", "))
    }
}

fn finish(name: &str, command: Command, run: &Path, interrupt: &Interrupt) -> Result<()> {
    Owned::start(name, command, &run.join("install.log"), Signal::SIGTERM)?.succeed(INSTALL_WITHIN, interrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_dead_runs_left_is_removed_and_what_lives_stays() {
        let base = tempfile::tempdir().unwrap();
        for name in ["999999999", "1"] {
            fs::create_dir(base.path().join(name)).unwrap();
        }
        let run = fresh_run(base.path()).unwrap();
        assert!(run.is_dir());
        assert!(base.path().join("1").is_dir() && !base.path().join("999999999").exists());
    }
}
