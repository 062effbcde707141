//! `cargo xtask package`: builds the release artifacts in `target/package/`, all around the same binary.
//!
//! The files of the Debian package `taskd-node` are staged first, and the other artifacts reuse them. The package's maintainer
//! scripts are in `etc/debian/`, and the image is defined in `etc/container/`.

mod archives;
mod contents;
mod notices;
mod sbom;
mod sdks;
mod vendored;
mod zookeeper;

use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};

use self::contents::Contents;
use self::sbom::Origins;
use crate::workspace::{Profile, Workspace};
use crate::{install, shell};

/// Name of the package and of its unit. Debian's own `taskd` is the server of Taskwarrior.
pub(crate) const NAME: &str = "taskd-node";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Artifact {
    /// The Debian packages taskd-node and taskd-zookeeper
    Deb,
    /// The binary and its documentation, for other distributions
    Tarball,
    /// The wheels taskd-worker and taskd-node, and the npm package
    Workers,
    /// The container image, as an OCI archive
    Image,
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Build without optimization and compress less, for testing
    #[arg(long)]
    dev: bool,
    /// Build only these artifacts, separated by commas
    #[arg(long, value_name = "ARTIFACT", value_delimiter = ',', conflicts_with = "version")]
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
    /// Version of the binary, if it belongs to another release. Only the Debian package taskd-node is then built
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
        } else if self.version.is_some() {
            artifact == Artifact::Deb
        } else {
            self.only.is_empty() || self.only.contains(&artifact)
        }
    }
}

/// What a package is made around.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) program: PathBuf,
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
    // The wheels do not include the list of dependencies, whose tool takes minutes to install.
    let needs_sbom =
        [Artifact::Deb, Artifact::Tarball, Artifact::Image].iter().any(|it| options.selects(*it));
    let (program, origins) = match &options.program {
        Some(program) => (program.clone(), None),
        None => (
            build(workspace, Profile::from_dev_flag(options.dev))?,
            Some(sbom::write(workspace, needs_sbom)?),
        ),
    };
    let release = Release {
        program,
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
    let contents = Contents::lay_out(workspace, &release, &stage)?;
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
    if options.selects(Artifact::Deb) {
        report(&deb(workspace, &release, &contents, &stage, &folder)?)?;
    }
    if options.selects(Artifact::Deb) && release.is_current {
        match install::if_available(zookeeper::deb(workspace, &release.version, &stage, &folder))? {
            Ok(package) => report(&package)?,
            Err(reason) if shell::require_all() => bail!(reason),
            // A single machine does not need this package.
            Err(reason) => eprintln!("warning: {} was not built: {reason}", zookeeper::NAME),
        }
    }
    if release.is_current {
        archives::checksums(&folder, &release.version)?;
    }
    Ok(())
}

/// Prints the path of a Debian package, and the command that installs it.
fn report(package: &Path) -> Result<()> {
    // apt treats an argument that does not begin like a path as a package name.
    let here = std::env::current_dir()?;
    let shown =
        package.strip_prefix(here).map_or_else(|_| package.to_owned(), |path| Path::new(".").join(path));
    println!("made {}; to install it: sudo apt install {}", package.display(), shown.display());
    Ok(())
}

/// Builds this tree's binary and returns its path.
fn build(workspace: &Workspace, profile: Profile) -> Result<PathBuf> {
    Ok(match profile {
        Profile::Dev => workspace.build_plain_taskd()?,
        Profile::Release => {
            // The program then has the list of its dependencies in itself, where scanners look for it.
            let mut command = Command::new(install::AUDITABLE.ensure(workspace)?);
            command.args("auditable build --profile dist --locked --package taskd --bin taskd".split(' '));
            shell::run("cargo auditable build", command.current_dir(&workspace.root))?;
            workspace.target.join("dist/taskd")
        }
    })
}

/// Packs the staged files as the Debian package in `folder`, and returns its path.
fn deb(
    workspace: &Workspace,
    release: &Release,
    contents: &Contents,
    stage: &Path,
    folder: &Path,
) -> Result<PathBuf> {
    // A package of cargo's that has nothing but the description.
    fs::write(stage.join("lib.rs"), "")?;
    fs::write(stage.join("Cargo.toml"), contents.manifest(release))?;
    let mut command = Command::new(install::DEB.ensure(workspace)?);
    command.args(["--quiet", "--no-build", "--no-strip"]);
    // cargo deb was built without optimisation, and would take minutes for what xz does in seconds.
    command.arg("--compress-system");
    if release.is_trial {
        command.args(["--fast", "--compress-type", "gzip"]);
    }
    command.arg("--manifest-path").arg(stage.join("Cargo.toml"));
    command.arg("--output").arg(folder).env("CARGO_TARGET_DIR", stage.join("target"));
    shell::run("cargo deb", command.current_dir(stage))?;
    the_package(folder, &release.version)
}

/// Finds the package of a version, whose name ends with the machine's architecture.
fn the_package(folder: &Path, version: &str) -> Result<PathBuf> {
    let start = format!("{NAME}_{version}-");
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(&start) && name.ends_with(".deb") {
            return Ok(path);
        }
    }
    bail!("cargo deb has left no package {start}….deb in {}", folder.display())
}
