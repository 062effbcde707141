//! Installs the S3 servers and the SQL engine that the archive is tested with.

use std::path::PathBuf;

use anyhow::Result;

use super::pinned::{install_if_changed, uv_install, wheels};
use super::{conda_package, run_installer};
use crate::workspace::Workspace;

const PACKAGES: &str = "tests/tooling/pins/archive";
const SEAWEEDFS_VERSION: &str = "4.18";

/// Installs moto and DuckDB from PyPI into `target/tools/archive`, and returns that directory.
pub fn moto_and_duckdb(workspace: &Workspace) -> Result<PathBuf> {
    let requirements = workspace.root.join(PACKAGES).join("requirements.txt");
    let dir = workspace.target.join("tools/archive");
    let with_uv = install_if_changed(&requirements, &dir, || {
        let mut uv = uv_install(workspace)?;
        uv.args(["--no-deps", "--only-binary", ":all:", "--python", "python3", "--target"]).arg(&dir);
        run_installer(uv.arg("--requirements").arg(&requirements))
    });
    with_uv.map(|()| dir).or_else(|_| wheels(workspace, PACKAGES, "archive"))
}

/// Installs SeaweedFS from conda-forge into the target directory, and returns the path of `weed`.
pub fn seaweedfs(workspace: &Workspace) -> Result<PathBuf> {
    Ok(conda_package(workspace, "seaweedfs", SEAWEEDFS_VERSION)?.join("bin/weed"))
}
