//! The workspace as cargo describes it.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use harness::cluster::RunDir;
use serde::Deserialize;

use crate::shell;

/// Cargo profile of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Unoptimized.
    Dev,
    /// Optimized.
    Release,
}

impl Profile {
    /// Returns the profile that a `--dev` flag selects.
    pub const fn from_dev_flag(dev: bool) -> Self {
        if dev { Self::Dev } else { Self::Release }
    }

    /// Returns the profile for a suite that is optimized by default: `Dev` if its arguments contain `--dev` or only request help.
    pub fn from_args(args: &[impl AsRef<OsStr>]) -> Self {
        Self::from_dev_flag(
            args.iter().any(|arg| ["--dev", "--help", "-h", "help"].iter().any(|flag| arg.as_ref() == *flag)),
        )
    }
}

/// The workspace.
#[derive(Debug)]
pub struct Workspace {
    /// Its root folder.
    pub root: PathBuf,
    /// Cargo's target folder.
    pub target: PathBuf,
    /// Its packages, by name.
    pub packages: Vec<Package>,
}

/// A package of the workspace.
#[derive(Clone, Debug, Deserialize)]
pub struct Package {
    /// Its name.
    pub name: String,
    /// Dependencies, as the manifest names them.
    pub dependencies: Vec<Dependency>,
    /// The library, binaries, tests and examples.
    pub targets: Vec<Target>,
    /// Folder of the manifest.
    #[serde(rename = "manifest_path", deserialize_with = "folder")]
    pub folder: PathBuf,
    /// `true` below `tests/`: such a package is never shipped.
    #[serde(skip)]
    pub is_proof: bool,
}

/// The folder of a manifest.
fn folder<'de, D: serde::Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let mut path = PathBuf::deserialize(from)?;
    path.pop();
    Ok(path)
}

/// A target of a package.
#[derive(Clone, Debug, Deserialize)]
pub struct Target {
    /// The name of the crate, which for a library also begins its log targets.
    pub name: String,
    /// The kinds of the target, such as `lib`, `bin` or `test`.
    pub kind: Vec<String>,
    /// Whether the manifest enables doctests for the target.
    pub doctest: bool,
}

/// An entry of a dependency table.
#[derive(Clone, Debug, Deserialize)]
pub struct Dependency {
    /// The package's name.
    pub name: String,
    /// `None` is a normal dependency; else `dev` or `build`.
    pub kind: Option<String>,
    /// Features that are switched on.
    #[serde(default)]
    pub features: Vec<String>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_root: PathBuf,
    target_directory: PathBuf,
}

/// Gives a selection of packages the features of the test build, including failpoints, so that all
/// selections share their artifacts.
pub const TEST_FEATURES: &str = "--package=test-features";
/// Set to run a suite on existing binaries, without calling cargo.
pub const BUILT: &str = "TASKD_BUILT";
/// Names the taskd binary that a suite tests instead of building one.
pub const BINARY: &str = "TASKD_BIN";
/// Names the parent of a suite's run directories. Each new run removes the files of finished runs there, including failed ones.
pub const RUNS: &str = "TASKD_RUNS";

/// Returns the binary that [`BINARY`] names.
pub fn prebuilt() -> Result<Option<PathBuf>> {
    let find =
        |path| std::fs::canonicalize(&path).with_context(|| format!("failed to find {BINARY}={path:?}"));
    std::env::var_os(BINARY).map(find).transpose()
}

/// Returns whether everything is built that the tests use.
pub fn is_built() -> bool {
    std::env::var_os(BUILT).is_some()
}

impl Workspace {
    /// Asks cargo.
    pub fn load() -> Result<Self> {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.toml");
        let output = Command::new(shell::cargo())
            .args(["metadata", "--format-version", "1", "--no-deps", "--manifest-path"])
            .arg(&manifest)
            .output()
            .context("failed to run cargo metadata")?;
        if !output.status.success() {
            bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        let metadata: Metadata =
            serde_json::from_slice(&output.stdout).context("failed to parse the output of cargo metadata")?;
        let mut packages = metadata.packages;
        packages.sort_by(|a, b| a.name.cmp(&b.name));
        let tests = metadata.workspace_root.join("tests");
        packages.iter_mut().for_each(|package| package.is_proof = package.folder.starts_with(&tests));
        Ok(Self { root: metadata.workspace_root, target: metadata.target_directory, packages })
    }

    /// Creates a directory for one run below the target directory, after removing those of finished runs.
    pub fn run_dir(&self) -> Result<RunDir> {
        RunDir::fresh(&std::env::var_os(RUNS).map_or_else(|| self.target.join("run"), PathBuf::from))
    }

    /// A cargo command at the workspace's root.
    pub fn cargo(&self, args: &[&str]) -> Command {
        let mut command = shell::command(shell::cargo());
        command.args(args).current_dir(&self.root);
        command
    }

    /// Builds the daemon, unless [`BINARY`] names one, and returns its path.
    pub fn build_taskd(&self, profile: Profile) -> Result<PathBuf> {
        prebuilt()?.map_or_else(|| self.build("taskd", profile), Ok)
    }

    /// Builds the daemon with fault injection, unless [`BINARY`] names one, and returns its path.
    pub fn build_taskd_with_failpoints(&self, profile: Profile) -> Result<PathBuf> {
        if profile == Profile::Dev {
            return self.build_taskd(profile);
        }
        prebuilt()?.map_or_else(|| self.build_with("taskd", profile, &["--features=failpoints/enabled"]), Ok)
    }

    /// Builds the daemon like a plain `cargo build`, without failpoints, and returns its path. With [`BUILT`],
    /// returns the existing debug binary instead.
    pub fn build_plain_taskd(&self) -> Result<PathBuf> {
        self.build_with("taskd", Profile::Dev, &[])
    }

    /// Builds a package's binary of the same name, and returns its path. A debug build has [`TEST_FEATURES`].
    pub fn build(&self, name: &str, profile: Profile) -> Result<PathBuf> {
        self.build_with(name, profile, (profile == Profile::Dev).then_some(TEST_FEATURES).as_slice())
    }

    fn build_with(&self, name: &str, profile: Profile, flags: &[&str]) -> Result<PathBuf> {
        let is_release = profile == Profile::Release;
        if is_release || !is_built() {
            let mut command = self.cargo(&["build", "--package", name, "--bin", name]);
            command.args(flags).args(is_release.then_some("--release"));
            shell::run(&format!("build {name}"), &mut command)?;
        }
        Ok(self.target.join(if is_release { "release" } else { "debug" }).join(name))
    }

    /// Builds a suite and replaces this process with it, so that signals and the exit status need no forwarding. Returns only
    /// on failure.
    pub fn launch(
        &self,
        suite: &str,
        profile: Profile,
        args: impl IntoIterator<Item: AsRef<OsStr>>,
    ) -> Result<()> {
        let error = shell::command(self.build(suite, profile)?).args(args).exec();
        Err(error).with_context(|| format!("failed to start {suite}"))
    }

    /// Builds the packages and targets that `selection` names with [`TEST_FEATURES`], and returns the directory
    /// of the binaries.
    pub fn build_for_tests(&self, selection: &[impl AsRef<OsStr>]) -> Result<PathBuf> {
        if !is_built() {
            shell::run("build", self.cargo(&["build", TEST_FEATURES]).args(selection))?;
        }
        Ok(self.target.join("debug"))
    }

    /// Builds a package's binary, and returns a command that runs it in the workspace's root.
    pub fn program(&self, package: &str) -> Result<Command> {
        let mut command = shell::command(self.build(package, Profile::Dev)?);
        command.current_dir(&self.root);
        Ok(command)
    }

    /// Flushes the target directory. While the kernel writes a fresh build to disk, a node's fsync can take
    /// longer than its session timeout.
    pub fn sync(&self) -> Result<()> {
        shell::run("sync", Command::new("sync").arg("--file-system").arg(&self.target))
    }
}
