//! The current and the released SDKs, and the environment in which their programs reach the cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use harness::cluster::Host;
use harness::{Daemon, process};
use tooling::released::PREVIOUS;

use crate::installed::Site;
use crate::vips::ground::CLIENT;

/// The directories that `copy_sdks.sh` creates.
pub(super) const CURRENT: &str = "current";
pub(super) const RELEASED: &str = "released";

/// Copies of the SDKs and of the programs in `tests/workers`.
#[derive(Debug)]
pub(super) struct Sdks {
    /// The directory of the run.
    pub(super) dir: PathBuf,
    host: Host,
    urls: String,
    token: String,
    /// The RPC addresses of the nodes.
    addresses: String,
    /// The client certificate for those addresses.
    bundle: PathBuf,
    /// The certificate of the HTTP API.
    pub(super) certificate: PathBuf,
}

impl Sdks {
    pub(super) fn copy(root: &Path, rust_worker: &Path, site: &Site) -> Result<Self> {
        let (dir, mut copy) = (site.lab.dir.clone(), Command::new("sh"));
        copy.args(["-c", include_str!("copy_sdks.sh"), "sh"]).args([root, rust_worker]);
        copy.arg(PREVIOUS.fixtures());
        process::run(copy.current_dir(&dir), "")?;
        Ok(Self {
            dir,
            host: Host::on(&site.ground.net, CLIENT),
            urls: site.urls(),
            token: site.credentials.application.token.clone(),
            addresses: site.lab.client.addresses.join(","),
            bundle: site.credentials.application_bundle(),
            certificate: site.credentials.http_certificate(),
        })
    }

    /// Returns a command that runs on the workers' host, in the programs of `release`, which is [`CURRENT`] or [`RELEASED`].
    pub(super) fn command(&self, release: &str, program: impl AsRef<Path>) -> Command {
        let (tree, mut command) = (self.dir.join(release), self.host.command(program));
        command.current_dir(tree.join("apps")).env_remove("PYTHONDONTWRITEBYTECODE");
        command.env("PYTHONPATH", tree.join("clients/python/src"));
        command.env("TASKD_URL", &self.urls).env("TASKD_BEARER", &self.token);
        command.env("TASKD_CA_FILE", &self.certificate);
        command
    }

    /// Returns a command that runs `tests/workers/rust` on the workers' host.
    pub(super) fn rust_worker(&self) -> Command {
        let mut command = self.host.command(self.dir.join(CURRENT).join("rust-worker"));
        command.args(["--address", &self.addresses]).env("TASKD_CERT", &self.bundle);
        command
    }

    /// Returns a process that has not started, whose log is retained after a failure.
    pub(super) fn daemon(&self, name: &str) -> Daemon {
        Daemon::new(name, self.dir.join(format!("{name}.log")))
    }
}
