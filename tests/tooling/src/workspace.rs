//! The workspace as cargo describes it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::shell;

/// Cargo profile of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    Dev,
    Release,
}

/// The workspace.
#[derive(Debug)]
pub(crate) struct Workspace {
    /// Its root folder.
    pub(crate) root: PathBuf,
    /// Cargo's target folder.
    pub(crate) target: PathBuf,
    /// Its packages, by name.
    pub(crate) packages: Vec<Package>,
}

/// A package of the workspace.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Package {
    /// Its name.
    pub(crate) name: String,
    /// Dependencies, as the manifest names them.
    pub(crate) dependencies: Vec<Dependency>,
    /// Folder of the manifest.
    #[serde(rename = "manifest_path", deserialize_with = "folder")]
    pub(crate) folder: PathBuf,
    /// `true` below `tests/`: such a package is never shipped.
    #[serde(skip)]
    pub(crate) is_proof: bool,
}

/// The folder of a manifest.
fn folder<'de, D: serde::Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let mut path = PathBuf::deserialize(from)?;
    path.pop();
    Ok(path)
}

/// An entry of a dependency table.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Dependency {
    /// The package's name.
    pub(crate) name: String,
    /// `None` is a normal dependency; else `dev` or `build`.
    pub(crate) kind: Option<String>,
    /// Features that are switched on.
    #[serde(default)]
    pub(crate) features: Vec<String>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_root: PathBuf,
    target_directory: PathBuf,
}

/// Set by the gate once it has built everything that the tests use. Cargo is not asked again then: another part of the gate may
/// hold its lock for minutes.
const BUILT: &str = "TASKD_BUILT";

/// Returns whether everything is built that the tests use.
pub(crate) fn is_built() -> bool {
    std::env::var_os(BUILT).is_some()
}

/// Returns whether [`Workspace::build`] builds what the tests use, with the faults that they switch on. A package that is built
/// alone has other features, and all its dependencies would be compiled once more.
pub(crate) fn builds_for_tests(profile: Profile) -> bool {
    profile == Profile::Dev && shell::require_all()
}

impl Workspace {
    /// Asks cargo.
    pub(crate) fn load() -> Result<Self> {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml");
        let output = Command::new(shell::cargo())
            .args(["metadata", "--format-version", "1", "--no-deps", "--manifest-path"])
            .arg(&manifest)
            .output()
            .context("failed to run cargo metadata")?;
        if !output.status.success() {
            bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        let metadata: Metadata =
            serde_json::from_slice(&output.stdout).context("failed to read what cargo metadata printed")?;
        let mut packages = metadata.packages;
        packages.sort_by(|a, b| a.name.cmp(&b.name));
        let tests = metadata.workspace_root.join("tests");
        packages.iter_mut().for_each(|package| package.is_proof = package.folder.starts_with(&tests));
        Ok(Self { root: metadata.workspace_root, target: metadata.target_directory, packages })
    }

    /// A cargo command at the workspace's root.
    pub(crate) fn cargo(&self, args: &[&str]) -> Command {
        let mut command = Command::new(shell::cargo());
        command.args(args).current_dir(&self.root);
        command
    }

    /// Builds the daemon and says where it is.
    pub(crate) fn build_taskd(&self, profile: Profile) -> Result<PathBuf> {
        self.build("taskd", profile)
    }

    /// Builds a package's program of the same name and says where it is.
    pub(crate) fn build(&self, name: &str, profile: Profile) -> Result<PathBuf> {
        let [program] = &self.build_together(&[name], profile)?[..] else {
            bail!("cargo built something else")
        };
        Ok(program.clone())
    }

    /// Builds several packages' programs at once, so that what one turns on is on in all of them.
    pub(crate) fn build_together(&self, names: &[&str], profile: Profile) -> Result<Vec<PathBuf>> {
        let folder = if builds_for_tests(profile) {
            self.build_for_tests()?
        } else {
            let mut args = vec!["build"];
            for name in names {
                args.extend(["--package", name, "--bin", name]);
            }
            if profile == Profile::Release {
                args.push("--release");
            }
            shell::run(&format!("build {}", names.join(" and ")), &mut self.cargo(&args))?;
            self.target.join(if profile == Profile::Release { "release" } else { "debug" })
        };
        Ok(names.iter().map(|name| folder.join(name)).collect())
    }

    /// Builds what the tests use, unless the gate has, and says in which folder the programs are.
    fn build_for_tests(&self) -> Result<PathBuf> {
        if !is_built() {
            shell::run("build", &mut self.cargo(&["build", "--workspace", "--all-targets"]))?;
        }
        Ok(self.target.join("debug"))
    }

    /// A command that runs a package's program, or an example of it, and takes arguments.
    pub(crate) fn program(&self, package: &str, example: Option<&str>) -> Result<Command> {
        if builds_for_tests(Profile::Dev) {
            let folder = self.build_for_tests()?;
            let path =
                example.map_or_else(|| folder.join(package), |name| folder.join("examples").join(name));
            let mut command = Command::new(path);
            command.current_dir(&self.root);
            return Ok(command);
        }
        let mut command = self.cargo(&["run", "--quiet", "--package", package]);
        command.args(example.map(|name| ["--example", name]).iter().flatten()).arg("--");
        Ok(command)
    }
}
