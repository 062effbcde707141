//! `cargo xtask acceptance rpm`: installs, upgrades and removes the RPMs with `rpm`.
//!
//! The scratch root is a booted Debian [machine](super::machines), so the scriptlets control a real systemd.
//! `rpm/guest.sh` hides Debian's packaging tools from them, and prints the result of each check.

use std::env::consts::ARCH;
use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};
use tooling::released::PREVIOUS;
use tooling::workspace::{Profile, Workspace};

use crate::machines::{Debian, Machines};
use crate::package;

/// The number of checks in `guest.sh`.
const CHECKS: usize = 16;

pub(super) fn run(workspace: &Workspace, profile: Profile) -> Result<()> {
    let run = workspace.run_dir()?;
    let dir = run.path();
    let version = env!("CARGO_PKG_VERSION");
    let binary = workspace.build_taskd(profile)?;
    let packages = [
        ("new", package::around_as(workspace, "rpm", &binary, dir)?),
        ("zookeeper", dir.join(format!("taskd-zookeeper-{version}-1.noarch.rpm"))),
        ("old", package::of_release(workspace, PREVIOUS, "rpm", dir)?),
    ];
    let machines = Machines::boot(&Debian::make(workspace)?, 1)?;
    for (name, package) in packages {
        fs::copy(&package, machines.file(1, &format!("root/{name}.rpm")))
            .with_context(|| format!("failed to copy {}", package.display()))?;
    }
    let start = Instant::now();
    let script = concat!(include_str!("package/node.sh"), include_str!("rpm/guest.sh"));
    package::check(&machines, script, &format!("{version} {} {ARCH}", PREVIOUS.version), CHECKS)?;
    println!("{CHECKS} checks of the RPMs under systemd passed in {} s", start.elapsed().as_secs());
    Ok(())
}
