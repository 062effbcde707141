//! The list of libraries in the program, in the format CycloneDX, and their licences.
//!
//! `cargo cyclonedx` writes a list beside the manifest of each member of a workspace. So it gets a workspace of its own, with one
//! member that depends on taskd as the program does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{notices, vendored};
use crate::install;
use crate::shell;
use crate::workspace::Workspace;

/// Name of the file without its ending.
const NAME: &str = "taskd.cdx";

/// The name of the member. Cargo rejects the distribution's name, because a crate has the same one.
const MEMBER: &str = "taskd-sbom-root";

/// Files about what a program was built from.
#[derive(Debug)]
pub(crate) struct Origins {
    /// The software bill of materials, if it was requested.
    pub(crate) list: Option<PathBuf>,
    /// The licences' texts.
    pub(crate) licences: PathBuf,
}

/// Writes the license texts, and with `needs_sbom` also the software bill of materials.
pub(super) fn write(workspace: &Workspace, needs_sbom: bool) -> Result<Origins> {
    let folder = workspace.target.join("package/sbom");
    fs::create_dir_all(&folder).with_context(|| format!("failed to create {}", folder.display()))?;
    let manifest = folder.join("Cargo.toml");
    let taskd = workspace.root.join("crates/taskd");
    fs::write(
        &manifest,
        format!(
            "[package]\nname = {MEMBER:?}\nversion = {:?}\nedition = \"2024\"\n[lib]\npath = \"lib.rs\"\n[workspace]\n\
             [dependencies]\ntaskd = {{ path = {taskd:?} }}\n",
            env!("CARGO_PKG_VERSION"),
        ),
    )?;
    fs::write(folder.join("lib.rs"), "")?;
    // The versions that are built.
    fs::copy(workspace.root.join("Cargo.lock"), folder.join("Cargo.lock"))?;
    let list = needs_sbom.then(|| write_list(workspace, &folder)).transpose()?;
    Ok(Origins { list, licences: notices::write(workspace, &manifest)? })
}

/// Writes the software bill of materials of the package in `folder`, and returns its path.
fn write_list(workspace: &Workspace, folder: &Path) -> Result<PathBuf> {
    let mut command = Command::new(install::CYCLONEDX.ensure(workspace)?);
    command.args(["cyclonedx", "--quiet", "--format", "json", "--spec-version", "1.5"]);
    command.args(["--override-filename", NAME, "--manifest-path"]).arg(folder.join("Cargo.toml"));
    shell::run("cargo cyclonedx", &mut command)?;
    let list = folder.join(format!("{NAME}.json"));
    let text = fs::read_to_string(&list).context("cargo cyclonedx has written no list")?;
    // Where it was built concerns nobody else.
    let text = text
        .replace(MEMBER, super::NAME)
        .replace(&folder.display().to_string(), "/taskd")
        .replace(&workspace.root.display().to_string(), "/taskd");
    let mut sbom = serde_json::from_str(&text).context("failed to parse the output of cargo cyclonedx")?;
    vendored::add_to_sbom(&mut sbom).context("the output of cargo cyclonedx has an unexpected structure")?;
    fs::write(&list, serde_json::to_string_pretty(&sbom)?)?;
    Ok(list)
}
