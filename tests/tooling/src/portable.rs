//! Builds the daemon for an older C library than this machine's, and finds the one that a binary needs.
//!
//! Zig links against the symbols of any glibc release. Static linking with musl would also be portable, but
//! would bypass NSS, and with it the users and host names from LDAP or SSSD.

use std::env::{self, consts::ARCH};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::process;

use crate::workspace::Workspace;
use crate::{install, shell};

/// A release of glibc 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Glibc {
    minor: u32,
}

impl Glibc {
    /// The oldest release that Rust supports, and the latest that a release binary may need.
    pub const BASELINE: Self = Self { minor: 17 };

    /// Returns the oldest release on which `binary` runs.
    pub fn needed_by(binary: &Path) -> Result<Self> {
        install::programs(&[("readelf", "binutils")])?;
        let mut readelf = Command::new("readelf");
        readelf.args(["--version-info", "--wide"]).arg(binary).env("LC_ALL", "C");
        Ok(Self::latest_in(&process::run(&mut readelf, "")?))
    }

    /// Returns the latest release that the output of `readelf` names, and at least the baseline.
    fn latest_in(versions: &str) -> Self {
        let minors = versions.split("Name: GLIBC_").skip(1).filter_map(|rest| {
            match rest.split_whitespace().next()? {
                // Marks packed relocations.
                "ABI_DT_RELR" => Some(36),
                version => version.strip_prefix("2.")?.split('.').next()?.parse().ok(),
            }
        });
        Self { minor: minors.fold(Self::BASELINE.minor, u32::max) }
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "2.{}", self.minor)
    }
}

/// Builds the daemon for [`Glibc::BASELINE`] with a Cargo profile, and returns its path. `cargo` is Cargo, or
/// a wrapper that accepts its subcommands.
pub fn build(workspace: &Workspace, mut cargo: Command, profile: &str) -> Result<PathBuf> {
    let tools = install::wheels(workspace, "tests/tooling/pins/zig", "zig")?;
    let inherited = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([tools.join("bin")].into_iter().chain(env::split_paths(&inherited)))
        .with_context(|| format!("failed to add {} to PATH", tools.display()))?;
    let target = format!("{ARCH}-unknown-linux-gnu");
    cargo.args(["zigbuild", "--locked", "--package", "taskd", "--bin", "taskd", "--profile", profile]);
    cargo.arg(format!("--target={target}.{}", Glibc::BASELINE));
    // cargo-zigbuild runs Zig as `python3 -m ziglang`.
    cargo.env("PATH", path).env("PYTHONPATH", tools);
    shell::run("cargo zigbuild", cargo.current_dir(&workspace.root))?;
    Ok(workspace.target.join(target).join(profile).join("taskd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_symbol_version_decides() {
        for (names, expected) in [
            ("", "2.17"),
            ("GLIBC_2.2.5 GLIBC_2.9 GCC_4.2.0", "2.17"),
            ("GLIBC_2.9 GLIBC_2.34 GLIBC_2.18", "2.34"),
            ("GLIBC_ABI_DT_RELR GLIBC_2.17", "2.36"),
        ] {
            let lines = names.split(' ').map(|name| format!("  0x0010:   Name: {name}  Flags: none\n"));
            assert_eq!(Glibc::latest_in(&lines.collect::<String>()).to_string(), expected, "{names}");
        }
    }
}
