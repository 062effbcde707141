//! Switches a machine's taskd to the oldest supported C library.
//!
//! The library is that of CentOS 7, from conda-forge. Only the binary's loader and search path are changed, so
//! the daemon, its shims and the CLI use this library, while the commands of tasks use the machine's own.

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::process;
use tooling::install;
use tooling::portable::Glibc;
use tooling::workspace::Workspace;

use crate::machines::Machines;

const GLIBC: Glibc = Glibc::BASELINE;
/// The machine's directory for the library.
const DIRECTORY: &str = "/opt/glibc";
/// The time limit for restarting the node on a busy machine.
const RESTARTED_WITHIN: Duration = Duration::from_secs(120);

/// Restarts the packaged node of the first machine on the old library. `scratch` is a directory on the host.
pub(super) fn switch(workspace: &Workspace, machines: &Machines, scratch: &Path) -> Result<()> {
    let installed = machines.file(1, "usr/bin/taskd");
    let needed = Glibc::needed_by(&installed)?;
    ensure!(needed == GLIBC, "the binary needs glibc {needed}; test one that is built for {GLIBC}");

    let name = if ARCH == "x86_64" { "sysroot_linux-64" } else { "sysroot_linux-aarch64" };
    let prefix = install::conda_package(workspace, name, &GLIBC.to_string())?;
    let libraries = prefix.join(format!("{ARCH}-conda-linux-gnu/sysroot/lib64/."));
    process::run(Command::new("cp").arg("--archive").arg(libraries).arg(machines.file(1, DIRECTORY)), "")?;

    install::programs(&[("patchelf", "patchelf")])?;
    let patched = scratch.join("taskd");
    let mut patchelf = Command::new("patchelf");
    patchelf.args(["--set-interpreter", &format!("{DIRECTORY}/ld-{GLIBC}.so")]);
    // Unlike a RUNPATH, an RPATH also applies to the NSS modules that the library loads.
    patchelf.args(["--force-rpath", "--set-rpath", DIRECTORY, "--output"]);
    process::run(patchelf.arg(&patched).arg(&installed), "")?;
    process::run(Command::new("install").arg(patched).arg(installed), "")?;
    machines.done(1, "systemctl restart taskd-node", RESTARTED_WITHIN).map(drop)
}

/// Checks that the node has loaded only the old library, including its NSS module for users.
pub(super) fn verify(machines: &Machines) -> Result<()> {
    let list = r"grep -Eo '/\S+\.so\S*' /proc/$(systemctl show -P MainPID taskd-node)/maps | sort -u";
    let loaded = machines.done(1, list, RESTARTED_WITHIN)?;
    println!("the node has loaded:\n{}", loaded.trim_end());
    let has_loaded = |name: &str| loaded.contains(&format!("{DIRECTORY}/{name}-{GLIBC}.so"));
    ensure!(
        has_loaded("libc")
            && has_loaded("libnss_files")
            && loaded.lines().all(|it| it.starts_with(DIRECTORY)),
        "the node does not run on glibc {GLIBC} alone"
    );
    Ok(())
}
