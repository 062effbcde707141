//! Mocks of the system's programs, so that the example pipelines run as shipped without changing this machine.
//!
//! The mocks come first in the nodes' `PATH`. Commands also run as `nobody`, for whom the real programs would do nothing.

use std::env;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::installed::{COMMAND_LINE, Site};
use crate::node::{NOBODY, Node};

const DIRECTORY: &str = "mocks";
const PROGRAMS: [&str; 6] = ["sudo", "systemctl", "apt-get", "unattended-upgrade", "pg_dump", "taskd"];

/// Sets the variables of a node that its commands need to use the mocks.
pub(super) fn prepare(node: &mut Node, dir: &Path) -> Result<()> {
    let mocks = dir.join(DIRECTORY).display().to_string();
    node.set_variable("PATH", format!("{mocks}:{}", env::var("PATH").context("PATH is not set")?));
    node.set_variable("SUITE_MOCKS", mocks);
    node.set_variable("SUITE_TASKD", dir.join(COMMAND_LINE).display().to_string());
    node.set_variable("SUITE_ADDR", node.listen().to_owned());
    Ok(())
}

/// Returns a script that succeeds only if it is unprivileged and finds every mock instead of the real program.
pub(super) fn guard() -> String {
    let checks = PROGRAMS.map(|name| format!(r#"[ "$(command -v {name})" = "$SUITE_MOCKS/{name}" ]"#));
    format!(r#"[ "$(id -u)" = {NOBODY} ] && {}"#, checks.join(" && "))
}

/// Writes a mock, which takes its name from `path`.
pub(super) fn write(path: &Path) -> Result<()> {
    fs::write(path, include_str!("mock.sh"))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o755))?)
}

/// The record of the mocks' calls. A line has the node, the program and up to two arguments.
#[derive(Debug)]
pub(super) struct Calls(PathBuf);

impl Calls {
    /// Installs the mocks, and begins an empty record.
    pub(super) fn install(site: &Site) -> Result<Self> {
        let (dir, calls) = (site.lab.dir.join(DIRECTORY), site.lab.dir.join("calls"));
        fs::create_dir_all(&dir)?;
        PROGRAMS.into_iter().try_for_each(|name| write(&dir.join(name)))?;
        let bundle = dir.join("operator.pem");
        fs::copy(site.credentials.operator(), &bundle)?;
        fs::write(&calls, "")?;
        [&bundle, &calls].into_iter().try_for_each(|file| chown(file, Some(NOBODY), None))?;
        Ok(Self(calls))
    }

    pub(super) fn lines(&self) -> Result<Vec<String>> {
        Ok(fs::read_to_string(&self.0)?.lines().map(str::to_owned).collect())
    }

    /// Appends an event of the suite, in one write.
    pub(super) fn record(&self, line: &str) -> Result<()> {
        Ok(File::options().append(true).open(&self.0)?.write_all(format!("{line}\n").as_bytes())?)
    }
}
