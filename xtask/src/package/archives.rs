//! The tarball, the container image and the checksum file.

use std::env::consts::ARCH;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use harness::process;

use super::{NAME, Release};
use crate::workspace::Workspace;
use crate::{install, shell};

/// The file name extensions of artifacts.
const EXTENSIONS: [&str; 6] = [".deb", ".rpm", ".tar", ".tar.gz", ".tgz", ".whl"];

/// Packs the binary and the documentation in `usr`, the licenses, and the unit for installations without a package.
pub(super) fn tarball(workspace: &Workspace, release: &Release, usr: &Path, output: &Path) -> Result<()> {
    let name = format!("taskd-{}-linux-{ARCH}", release.version);
    let path = output.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--owner=root:0", "--group=root:0", "--mode=u+w,go=rX"]);
    tar.args(std::env::var("SOURCE_DATE_EPOCH").map(|seconds| format!("--mtime=@{seconds}")));
    tar.args(["--use-compress-program", if release.is_trial { "gzip -n -1" } else { "gzip -n" }]);
    tar.args([format!("--transform=s,^,{name}/,"), format!("--exclude=share/{NAME}")]);
    tar.arg("--file").arg(&path).arg("-C").arg(usr).args(["bin", "share"]);
    tar.arg("-C").arg(&workspace.root).args(["LICENSE-APACHE", "LICENSE-MIT"]);
    shell::run("tar", tar.args(["etc/access.toml", "etc/taskd.service"]))?;
    println!("made {}", path.display());
    Ok(())
}

/// Builds the OCI image archive around `binary`.
pub(super) fn image(workspace: &Workspace, release: &Release, binary: &Path, output: &Path) -> Result<()> {
    install::programs(&[("mmdebstrap", "mmdebstrap"), ("python3", "python3")])?;
    let path = output.join(format!("taskd-{}-linux-{ARCH}.oci.tar", release.version));
    let mut python = Command::new("python3");
    python.arg(workspace.root.join("etc/container/build_image.py"));
    python.arg(binary).arg(&release.version).arg(&path).args(release.is_trial.then_some("--fast"));
    if let Some(origins) = &release.origins {
        for file in origins.list.iter().chain([&origins.licences]) {
            python.arg("--doc").arg(file);
        }
    }
    shell::run("build_image.py", &mut python)?;
    println!("made {}", path.display());
    Ok(())
}

/// Writes `SHA256SUMS` for every artifact of `version` in `output`, including those that an earlier run built.
pub(super) fn checksums(output: &Path, version: &str) -> Result<()> {
    let mut names = Vec::new();
    for entry in fs::read_dir(output)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.contains(version) && EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
            names.push(name);
        }
    }
    names.sort();
    let sums = process::run(Command::new("sha256sum").args(names).current_dir(output), "")?;
    let path = output.join("SHA256SUMS");
    fs::write(&path, sums).with_context(|| format!("failed to write {}", path.display()))
}
