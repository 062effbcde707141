//! `cargo xtask package`: builds the release artifacts in `target/package/`, all around the same binary.
//!
//! The files of the package `taskd-node` are staged first, and the other artifacts reuse them. Both package
//! formats run the maintainer scripts in `etc/debian/`, and the image is defined in `etc/container/`.

mod archives;
mod contents;
mod deb;
mod notices;
mod rpm;
mod sbom;
mod sdks;
mod system;
mod vendored;
mod zookeeper;

use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use tooling::portable::{self, Glibc};

use self::sbom::Origins;
use self::system::Package;
use crate::workspace::Workspace;
use crate::{install, shell};

/// Name of the package and of its unit. Debian's own `taskd` is the server of Taskwarrior.
pub(crate) const NAME: &str = "taskd-node";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Artifact {
    /// The Debian packages taskd-node and taskd-zookeeper
    Deb,
    /// The same packages as RPMs, for Enterprise Linux 8 and later
    Rpm,
    /// The binary and its documentation, for other distributions
    Tarball,
    /// The wheels taskd-worker and taskd-node, and the npm package
    Workers,
    /// The container image, as an OCI archive
    Image,
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Build without optimization for this machine's C library, and compress less, for testing
    #[arg(long)]
    dev: bool,
    /// Build only these artifacts, separated by commas
    #[arg(long, value_name = "ARTIFACT", value_delimiter = ',')]
    only: Vec<Artifact>,
    /// Same as --only workers
    #[arg(long, conflicts_with_all = ["version", "only"])]
    workers: bool,
    /// Pack this binary instead of building one. The package then has no list of dependencies
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Write the artifacts to this directory [default: target/package]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Version of the binary, if it belongs to another release. Only taskd-node is then built, by default for Debian
    #[arg(long, value_name = "VERSION", requires = "program", requires = "unit")]
    version: Option<String>,
    /// Unit file of that release
    #[arg(long, value_name = "FILE", requires = "version")]
    unit: Option<PathBuf>,
}

impl Options {
    fn selects(&self, artifact: Artifact) -> bool {
        if self.workers {
            artifact == Artifact::Workers
        } else if self.only.is_empty() {
            self.version.is_none() || artifact == Artifact::Deb
        } else {
            self.only.contains(&artifact)
        }
    }
}

/// What a package is made around.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) program: PathBuf,
    /// The oldest C library on which the binary runs.
    pub(crate) glibc: Glibc,
    pub(crate) version: String,
    pub(crate) unit: PathBuf,
    /// Whether this tree's manual and examples describe the program.
    pub(crate) is_current: bool,
    /// What the program was built from, if that is known.
    pub(crate) origins: Option<Origins>,
    /// Whether the package is only tried, and may be larger if that is quicker.
    pub(crate) is_trial: bool,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let is_system_package = |artifact: &Artifact| matches!(artifact, Artifact::Deb | Artifact::Rpm);
    ensure!(
        options.version.is_none() || options.only.iter().all(is_system_package),
        "with --version, --only accepts deb and rpm"
    );
    // The wheels do not include the list of dependencies, whose tool takes minutes to install.
    let needs_sbom =
        Artifact::value_variants().iter().any(|it| *it != Artifact::Workers && options.selects(*it));
    let (program, origins) = match &options.program {
        Some(program) => (program.clone(), None),
        None => (build(workspace, options.dev)?, Some(sbom::write(workspace, needs_sbom)?)),
    };
    let glibc = Glibc::needed_by(&program)?;
    check_glibc(options, glibc)?;
    let release = Release {
        program,
        glibc,
        version: options.version.clone().unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned()),
        unit: options.unit.clone().unwrap_or_else(|| workspace.root.join("etc/taskd-node.service")),
        is_current: options.version.is_none(),
        origins,
        is_trial: options.dev,
    };
    let folder =
        options.output.as_ref().map_or_else(|| Ok(workspace.target.join("package")), path::absolute)?;
    let stage = folder.join("stage");
    if stage.exists() {
        removal::remove(&stage).with_context(|| format!("failed to remove {}", stage.display()))?;
    }
    let node = contents::stage(workspace, &release, &stage)?;
    let (usr, stripped) = (stage.join("root/usr"), stage.join("root/usr/bin/taskd"));
    if options.selects(Artifact::Tarball) {
        archives::tarball(workspace, &release, &usr, &folder)?;
    }
    if options.selects(Artifact::Workers) {
        let licenses = release.origins.as_ref().map(|origins| origins.licences.as_path());
        sdks::package(workspace, &stripped, licenses, &folder, options.dev)?;
    }
    if options.selects(Artifact::Image) {
        archives::image(workspace, &release, &stripped, &folder)?;
    }
    let mut packages = vec![node];
    if release.is_current && (options.selects(Artifact::Deb) || options.selects(Artifact::Rpm)) {
        // A single machine does not need this package.
        packages.extend(optional(zookeeper::NAME, zookeeper::stage(workspace, &release.version, &stage))?);
    }
    system_packages(options, &packages, &stage, &folder)?;
    if release.is_current {
        archives::checksums(&folder, &release.version)?;
    }
    Ok(())
}

/// Rejects a release build that would not run on the oldest supported distribution.
fn check_glibc(options: &Options, needed: Glibc) -> Result<()> {
    if needed > Glibc::BASELINE && !options.dev {
        let problem =
            format!("the binary needs glibc {needed}, but releases must run on {}", Glibc::BASELINE);
        ensure!(options.program.is_some(), problem);
        eprintln!("warning: {problem}");
    }
    Ok(())
}

/// Builds `packages` in the selected formats.
fn system_packages(options: &Options, packages: &[Package], stage: &Path, output: &Path) -> Result<()> {
    for package in packages {
        let work = |format: &str| stage.join(format).join(package.name);
        if options.selects(Artifact::Deb) {
            report(&deb::build(package, &work("deb"), output, options.dev)?, "apt")?;
        }
        if options.selects(Artifact::Rpm) {
            let built = rpm::build(package, &work("rpm"), output, options.dev);
            // Without `--only`, a machine that lacks rpmbuild still gets the other artifacts.
            let built = if options.only.is_empty() { optional("an RPM", built)? } else { Some(built?) };
            if let Some(path) = built {
                report(&path, "dnf")?;
            }
        }
    }
    Ok(())
}

/// Turns a missing tool into a warning, except in CI.
fn optional<T>(artifact: &str, built: Result<T>) -> Result<Option<T>> {
    match install::if_available(built)? {
        Ok(built) => Ok(Some(built)),
        Err(reason) if shell::require_all() => bail!(reason),
        Err(reason) => {
            eprintln!("warning: {artifact} was not built: {reason}");
            Ok(None)
        }
    }
}

/// Prints the path of a package, and the command that installs it.
fn report(package: &Path, installer: &str) -> Result<()> {
    // apt treats an argument that does not begin like a path as a package name.
    let here = std::env::current_dir()?;
    let shown =
        package.strip_prefix(here).map_or_else(|_| package.to_owned(), |path| Path::new(".").join(path));
    println!("made {}; to install it: sudo {installer} install {}", package.display(), shown.display());
    Ok(())
}

/// Builds this tree's binary and returns its path.
fn build(workspace: &Workspace, dev: bool) -> Result<PathBuf> {
    if dev {
        return workspace.build_plain_taskd();
    }
    // cargo-auditable embeds the list of dependencies, where vulnerability scanners look for it.
    let mut cargo = shell::command(install::AUDITABLE.ensure(workspace)?);
    cargo.arg("auditable");
    portable::build(workspace, cargo, "dist")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn a_release_build_must_run_on_the_baseline() {
        let recent = Glibc::needed_by(&std::env::current_exe().unwrap()).unwrap();
        if recent == Glibc::BASELINE {
            return harness::skip("the binaries of this machine need no recent glibc");
        }
        let check = |line: &str, glibc| check_glibc(&Line::parse_from(line.split(' ')).options, glibc);
        assert!(check("package", Glibc::BASELINE).is_ok());
        assert!(check("package", recent).is_err());
        assert!(check("package --dev", recent).is_ok());
        assert!(check("package --program taskd", recent).is_ok());
    }
}
