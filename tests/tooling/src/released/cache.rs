//! Unpacks and builds released binaries. Concurrent processes may share the cache: each entry is written
//! under a lock, and appears by a rename.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::process;

use super::list::PACKED_FORMAT_MAX;
use super::{DIRECTORY, Release};
use crate::install::{self, Unavailable, if_available};
use crate::shell;

/// The cache and its sources.
#[derive(Debug)]
pub(super) struct Cache {
    pub(super) dir: PathBuf,
    pub(super) repository: PathBuf,
    /// The commit that contains the binaries up to [`PACKED_FORMAT_MAX`].
    pub(super) packed_commit: String,
    /// The directory that [`DIRECTORY`] names.
    pub(super) published: Option<PathBuf>,
}

impl Cache {
    /// Returns the binary without building it. A published binary takes precedence over an earlier build.
    pub(super) fn find(&self, release: Release) -> Result<PathBuf> {
        let binary = self.dir.join(release.format.to_string()).join(release.file_name());
        if binary.exists() {
            return Ok(binary);
        }
        let is_packed = release.format <= PACKED_FORMAT_MAX;
        if is_packed && self.has_commit(&self.packed_commit) {
            let blob = format!("{}:tests/released/{}/taskd.lzma", self.packed_commit, release.format);
            unpack(release, &binary, &|packed| {
                let mut git = self.git(&["cat-file", "blob", &blob]);
                shell::run("git cat-file", git.stdout(File::create(packed)?))
            })?;
            return Ok(binary);
        }
        let published = self.published.as_ref().map(|dir| dir.join(published_path(release)));
        if let Some(published) = published.filter(|file| file.exists()) {
            unpack(release, &binary, &|packed| Ok(fs::write(packed, fs::read(&published)?)?))
                .with_context(|| format!("failed to unpack {}", published.display()))?;
            return Ok(binary);
        }
        let built = self.built(release);
        if built.exists() {
            return Ok(built);
        }
        let commit = if is_packed { self.packed_commit.as_str() } else { release.commit };
        bail!(Unavailable(format!(
            "the binary of release {} is missing: {}, or set {DIRECTORY} to a directory that contains {}",
            release.version,
            self.hint(commit),
            published_path(release)
        )))
    }

    /// Returns the binary, and builds it if no other source has it.
    pub(super) fn ensure(&self, release: Release) -> Result<PathBuf> {
        match if_available(self.find(release))? {
            Ok(binary) => Ok(binary),
            Err(_) if release.format > PACKED_FORMAT_MAX && self.has_commit(release.commit) => {
                self.build(release).with_context(|| format!("failed to build release {}", release.version))
            }
            Err(missing) => Err(missing.into()),
        }
    }

    fn built(&self, release: Release) -> PathBuf {
        self.dir.join("built").join(release.commit).join(release.file_name())
    }

    fn build(&self, release: Release) -> Result<PathBuf> {
        let binary = self.built(release);
        let _lock = install::lock_directory(&binary.with_file_name(""))?;
        if binary.exists() {
            return Ok(binary);
        }
        println!(
            "building release {} from its commit, which takes several minutes once; to avoid that, set \
             {DIRECTORY} to a directory that contains {}",
            release.version,
            published_path(release)
        );
        // An interrupted build resumes here, because `git archive` gives each file the time of the commit.
        let source = self.dir.join(format!("source-{}", release.commit));
        fs::create_dir_all(&source)?;
        let archive = source.join("source.tar");
        process::run(self.git(&["archive", "--output"]).arg(&archive).arg(release.commit), "")?;
        let mut tar = Command::new("tar");
        process::run(tar.args(["--no-same-owner", "-xf"]).arg(&archive).current_dir(&source), "")?;

        let target = source.join("target");
        let mut cargo = shell::command(shell::cargo());
        cargo.args(["build", "--release", "--locked", "--package", "taskd", "--bin", "taskd"]);
        cargo.arg("--target-dir").arg(&target).current_dir(&source);
        // The lints of a later toolchain must not reject a released commit.
        cargo.env_remove("RUSTC_WORKSPACE_WRAPPER").env("CARGO_PROFILE_RELEASE_STRIP", "true");
        // CI's flags are meant for debug builds.
        cargo.env_remove("RUSTFLAGS");
        shell::run("cargo build", &mut cargo)?;
        publish(release, &target.join("release/taskd"), &binary)?;
        removal::remove(&source)?;
        Ok(binary)
    }

    /// Describes how to get a binary that needs `commit`.
    fn hint(&self, commit: &str) -> String {
        if self.has_commit(commit) {
            return "run `cargo xtask released` to build it".to_owned();
        }
        let needed = format!("it needs the commit {commit:.8}");
        match self.git(&["rev-parse", "--is-shallow-repository"]).output() {
            Ok(output) if output.stdout.starts_with(b"true") => {
                format!("{needed}, which this shallow clone lacks; run `git fetch --unshallow`")
            }
            Ok(output) if output.status.success() => {
                format!("{needed}, which this repository lacks; fetch the project's history")
            }
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let cause = stderr.lines().next().unwrap_or_default();
                format!("{needed}, but this source tree has no Git history ({cause}); use a full clone")
            }
            Err(error) => format!("{needed}, but Git cannot be started ({error}); install it"),
        }
    }

    fn has_commit(&self, commit: &str) -> bool {
        process::succeeds(&mut self.git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]))
    }

    fn git(&self, args: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args(args).current_dir(&self.repository);
        command
    }
}

/// Returns the path of a binary below the directory that [`DIRECTORY`] names.
fn published_path(release: Release) -> String {
    format!("{}/taskd.xz", release.format)
}

/// Creates `binary` from the XZ or LZMA file that `write` creates, unless another process has done so.
fn unpack(release: Release, binary: &Path, write: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
    let _lock = install::lock_directory(&binary.with_file_name(""))?;
    if binary.exists() {
        return Ok(());
    }
    install::programs(&[("xz", "xz-utils")])?;
    let packed = binary.with_file_name("partial.xz");
    write(&packed)?;
    // xz writes the file itself. If this process did, a child of another thread could inherit the descriptor,
    // and executing the file would fail with ETXTBSY.
    process::run(Command::new("xz").args(["--decompress", "--force"]).arg(&packed), "")?;
    publish(release, &packed.with_extension(""), binary)
}

/// Renames `candidate` to `binary` if it reports the release's version.
fn publish(release: Release, candidate: &Path, binary: &Path) -> Result<()> {
    fs::set_permissions(candidate, Permissions::from_mode(0o755))?;
    let version = process::run(Command::new(candidate).arg("--version"), "")?;
    ensure!(
        version.split_whitespace().nth(1) == Some(release.version),
        "expected the binary of release {}, but it reports {:?}",
        release.version,
        version.trim()
    );
    fs::rename(candidate, binary).with_context(|| format!("failed to create {}", binary.display()))
}
