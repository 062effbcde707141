//! Downloads the jars of the package `taskd-zookeeper`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::process;

use super::debian::{install_unless, prepare_apt, programs};
use super::{Unavailable, lock_directory, run_installer};
use crate::workspace::Workspace;

const DOWNLOAD: &str = include_str!("jars/download.sh");
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
/// The variable that overrides the Debian mirror.
const MIRROR: &str = "TASKD_DEBIAN_MIRROR";
/// The difference between a class file's major version and its Java release.
const CLASS_VERSION_OFFSET: u32 = 44;

/// Debian unstable's ZooKeeper server and its libraries, cached in `target/tools/zookeeper`.
#[derive(Debug)]
pub struct ZooKeeperJars {
    root: PathBuf,
    /// ZooKeeper's release, such as `3.9.6`.
    pub version: String,
}

impl ZooKeeperJars {
    /// The oldest Java release on which the jars must run. The quorum's Ed25519 certificates rule out Java 11.
    pub const JAVA: u32 = 17;

    /// Downloads the jars, unless an earlier run has done so.
    ///
    /// # Errors
    /// The download failed, the release can lose writes, or the jars need a later Java than [`Self::JAVA`].
    pub fn ensure(workspace: &Workspace) -> Result<Self> {
        let dir = workspace.target.join("tools/zookeeper");
        let _lock = lock_directory(&dir)?;
        let root = dir.join("files");
        let recipe = root.join("recipe");
        if !fs::read_to_string(&recipe).is_ok_and(|recipe| recipe == DOWNLOAD) {
            download(&root).context("failed to download ZooKeeper from Debian unstable")?;
        }
        let sources = fs::read_to_string(root.join("sources"))?;
        let class_version = fs::read_to_string(root.join("class-version"))?.trim().parse()?;
        let version = accepted_version(&sources, class_version)?.to_owned();
        fs::write(recipe, DOWNLOAD)?;
        Ok(Self { root, version })
    }

    /// Returns the directory of the jars. The class path is this directory followed by `/*`.
    pub fn lib(&self) -> PathBuf {
        self.root.join("lib")
    }

    /// Returns the directory of the copyright notices and licenses.
    pub fn licenses(&self) -> PathBuf {
        self.root.join("licenses")
    }

    /// Returns the file that lists the Debian packages and their source versions.
    pub fn sources(&self) -> PathBuf {
        self.root.join("sources")
    }
}

fn download(root: &Path) -> Result<()> {
    programs(&[("apt-get", "apt"), ("zip", "zip"), ("unzip", "unzip")])?;
    install_unless(Path::new(KEYRING).exists(), &["debian-archive-keyring"])?;
    let mirror = mirror()?;
    if root.exists() {
        removal::remove(root)?;
    }
    fs::create_dir(root)?;
    println!("downloading ZooKeeper into {}", root.display());
    fs::write(root.join("download.sh"), DOWNLOAD)?;
    run_installer(Command::new("bash").args(["download.sh", &mirror, KEYRING]).current_dir(root))?;
    Ok(removal::remove(root.join("work"))?)
}

/// Returns the URL in [`MIRROR`], or else that of this machine's own Debian mirror.
fn mirror() -> Result<String> {
    let configured = || {
        let mut list = Command::new("apt-get");
        list.args(["indextargets", "--format", "$(REPO_URI)", "Label: Debian"]);
        process::run(&mut list, "").ok()?.lines().next().map(str::to_owned)
    };
    if let Some(mirror) = std::env::var(MIRROR).ok().or_else(configured) {
        return Ok(mirror);
    }
    // A fresh machine has no package lists yet.
    let _apt = prepare_apt()?;
    match configured() {
        Some(mirror) => Ok(mirror),
        None => bail!(Unavailable(format!("apt lists no Debian mirror; set {MIRROR} to the URL of one"))),
    }
}

/// Returns ZooKeeper's release from the list of packages, if it is fit to be shipped.
fn accepted_version(sources: &str, class_version: u32) -> Result<&str> {
    let version = sources
        .lines()
        .find_map(|line| line.strip_prefix("libzookeeper-java ")?.split(['-', '+', ' ']).next())
        .context("libzookeeper-java was not downloaded")?;
    let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
    let numbers = numbers.with_context(|| format!("failed to parse the ZooKeeper version {version}"))?;
    ensure!(
        numbers.as_slice() >= [3, 9, 4].as_slice(),
        "the mirror has ZooKeeper {version}, but 3.9.4 or later is required, because several earlier releases \
         can lose committed writes"
    );
    let java = class_version.saturating_sub(CLASS_VERSION_OFFSET);
    ensure!(java <= ZooKeeperJars::JAVA, "the jars need Java {java} instead of {}", ZooKeeperJars::JAVA);
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(version: &str) -> String {
        format!("libnetty-java 1:4.1.48-16\nlibzookeeper-java {version} (source: zookeeper {version})\n")
    }

    #[test]
    fn releases_that_lose_writes_are_rejected() {
        for version in ["3.8.0-11+deb12u2", "3.9.1-1", "3.9.3-1", "3.9.4~rc1-1", "unknown"] {
            assert!(accepted_version(&sources(version), 52).is_err(), "{version}");
        }
        assert_eq!(accepted_version(&sources("3.9.4-2"), 52).unwrap(), "3.9.4");
        assert_eq!(accepted_version(&sources("3.10.0+dfsg-1"), 52).unwrap(), "3.10.0");
    }

    #[test]
    fn jars_for_a_later_java_are_rejected() {
        assert!(accepted_version(&sources("3.9.6-2"), 61).is_ok());
        assert!(accepted_version(&sources("3.9.6-2"), 62).is_err());
    }
}
