//! Installs missing Debian packages on this machine. Without root or apt, the functions fail with
//! [`Unavailable`].

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, bail};
use harness::process;

use super::{Unavailable, lock, run_installer};

/// The command that installs the same packages as [`python`].
pub const PYTHON_REMEDY: &str = "sudo apt-get install -y python3-venv python3-dev gcc libc6-dev";

/// Installs ZooKeeper and Java.
pub fn zookeeper() -> Result<()> {
    install_unless(harness::missing().is_none(), &["zookeeper"])?;
    match harness::missing() {
        Some(reason) => bail!("the package zookeeper was installed, but {reason}"),
        None => Ok(()),
    }
}

/// Installs Curator and a JDK.
pub fn curator() -> Result<()> {
    let has_recipes = Path::new("/usr/share/java/curator-recipes.jar").exists();
    let has_jdk = process::find("javac").is_some();
    install_unless(has_recipes && has_jdk, &["libcurator-recipes-java", "default-jdk-headless"])
}

/// Installs the system tools that the Rust tests call.
pub fn test_tools() -> Result<()> {
    programs(&[
        ("openssl", "openssl"),
        ("curl", "curl"),
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("strace", "strace"),
    ])?;
    faketime()
}

/// Installs Python with `venv`, and a compiler for packages without a wheel.
pub fn python() -> Result<()> {
    install(&["python3-venv", "python3-dev", "gcc", "libc6-dev"])
}

/// Installs the tools for fault injection in network namespaces.
pub fn network_lab() -> Result<()> {
    programs(&[("ip", "iproute2"), ("nft", "nftables")])?;
    faketime()?;
    zookeeper()
}

/// Installs keepalived.
pub fn keepalived() -> Result<()> {
    programs(&[("keepalived", "keepalived")])
}

/// Installs Chromium, Node.js and npm.
pub fn browser() -> Result<()> {
    programs(&[("chromium", "chromium"), ("node", "nodejs"), ("npm", "npm")])
}

/// Installs QEMU and the tools that build a Debian image for it.
pub fn emulator() -> Result<()> {
    programs(&[
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("mmdebstrap", "mmdebstrap"),
        ("cpio", "cpio"),
        ("strip", "binutils"),
    ])
}

/// Installs systemd-nspawn and the tools that build a Debian tree for it.
pub fn containers() -> Result<()> {
    programs(&[
        ("systemd-nspawn", "systemd-container"),
        ("mmdebstrap", "mmdebstrap"),
        ("dpkg-scanpackages", "dpkg-dev"),
        ("ip", "iproute2"),
    ])
}

/// Installs the package of each `(program, package)` whose program is not on `PATH`.
pub fn programs(programs: &[(&str, &str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| process::find(program).is_none());
    let packages: Vec<_> = missing.map(|(_, package)| *package).collect();
    install_unless(packages.is_empty(), &packages)
}

fn faketime() -> Result<()> {
    install_unless(harness::faketime().is_some(), &["libfaketime"])
}

pub(super) fn install_unless(is_present: bool, packages: &[&str]) -> Result<()> {
    if is_present { Ok(()) } else { install(packages) }
}

fn install(packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    if !nix::unistd::geteuid().is_root() || process::find("apt-get").is_none() {
        bail!(Unavailable(format!("packages are missing; on Debian, run `sudo apt-get install {names}`")));
    }
    let _lock = prepare_apt()?;
    println!("installing with apt: {names}");
    run_installer(apt().args(["install", "-y", "--no-install-recommends"]).args(packages))
}

/// Waits until no other suite or thread runs apt, which would fail instead of waiting, and returns the lock.
/// As root, also updates the package lists once per process.
pub(super) fn prepare_apt() -> Result<File> {
    static IS_UPDATED: AtomicBool = AtomicBool::new(false);
    let lock = lock(Path::new("/etc/apt"))?;
    if nix::unistd::geteuid().is_root() && !IS_UPDATED.swap(true, Ordering::Relaxed) {
        run_installer(apt().arg("update"))?;
    }
    Ok(lock)
}

fn apt() -> Command {
    let mut command = Command::new("apt-get");
    command.args(["-qq", "-o", "Dpkg::Use-Pty=0"]).env("DEBIAN_FRONTEND", "noninteractive");
    command
}
