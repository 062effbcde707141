//! The certificates, the tokens and the access rules of a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use harness::cluster::Host;
use harness::process;
use serde::Deserialize;

use crate::vips::ground::Ground;

/// The name of the application's token and certificate.
pub(crate) const APPLICATION: &str = "app";
const ROLES: &str =
    "operator = [\"user:root\", \"cert:admin\"]\nreader = [\"user:*\", \"token:prometheus\"]\n";

/// The output of `taskd token new`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Secret {
    pub(crate) token: String,
    pub(crate) sha256: String,
}

/// The files that all nodes share, and the secrets of their clients.
#[derive(Debug)]
pub(crate) struct Credentials {
    /// The secret of the workers and their clients.
    pub(crate) application: Secret,
    /// The secret of a reader.
    pub(crate) prometheus: Secret,
    dir: PathBuf,
    taskd: PathBuf,
    kinds: &'static [&'static str],
}

impl Credentials {
    /// Creates everything except the nodes' bundles. The application may run and submit `kinds`.
    pub(super) fn create(
        dir: &Path,
        taskd: &Path,
        ground: &Ground,
        kinds: &'static [&'static str],
    ) -> Result<Self> {
        fs::create_dir_all(dir.join("tls/installed"))?;
        let (application, prometheus) = Default::default();
        let mut this = Self { application, prometheus, dir: dir.to_owned(), taskd: taskd.to_owned(), kinds };
        this.run(taskd, "cert ca --dir ca")?;
        this.run(taskd, "cert client --dir ca admin")?;
        this.run(taskd, &format!("cert client --dir ca {APPLICATION}"))?;
        let addresses: Vec<_> = ground.nodes.iter().map(|(_, ip)| format!("IP:{ip}")).collect();
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=taskd -keyout http.key -out http.crt \
             -addext keyUsage=critical,digitalSignature,keyCertSign -addext subjectAltName={}",
            addresses.join(",")
        );
        this.run(Path::new("openssl"), &request)?;
        this.application = this.new_secret(APPLICATION)?;
        this.prometheus = this.new_secret("prometheus")?;
        this.write_rules(&format!("{:?}", this.application.sha256))?;
        Ok(this)
    }

    fn run(&self, program: &Path, line: &str) -> Result<String> {
        process::run(Host::Child.command(program).args(line.split(' ')).current_dir(self.dir.join("tls")), "")
    }

    /// Runs `taskd token new` with these arguments.
    pub(crate) fn new_secret(&self, arguments: &str) -> Result<Secret> {
        Ok(serde_json::from_str(&self.run(&self.taskd, &format!("token new {arguments} -o json"))?)?)
    }

    /// Writes the access rules. `hashes` is the TOML value of the application's `sha256`.
    pub(crate) fn write_rules(&self, hashes: &str) -> Result<()> {
        let Self { kinds, prometheus: Secret { sha256, .. }, .. } = self;
        let grant = format!("work = {kinds:?}\nsubmit = {kinds:?}\n");
        let callers = format!(
            "[token.prometheus]\nsha256 = {sha256:?}\n[cert.{APPLICATION}]\n{grant}\
             [token.{APPLICATION}]\nsha256 = {hashes}\n{grant}"
        );
        Ok(fs::write(self.rules(), format!("{ROLES}{callers}"))?)
    }

    /// Issues or renews a node's certificate, and installs it.
    pub(crate) fn issue(&self, node: &str) -> Result<()> {
        let renew = if self.bundle(node).exists() { " --new" } else { "" };
        self.install(node, renew)
    }

    /// Replaces a node's certificate with one of a different lifetime. By default, each expires with the CA.
    pub(crate) fn renew_for(&self, node: &str, days: u32) -> Result<()> {
        self.install(node, &format!(" --new --days {days}"))
    }

    fn install(&self, node: &str, options: &str) -> Result<()> {
        self.run(&self.taskd, &format!("cert node --dir ca {node}{options}"))?;
        Ok(fs::rename(self.dir.join(format!("tls/{node}.pem")), self.bundle(node))?)
    }

    pub(super) fn bundle(&self, node: &str) -> PathBuf {
        self.dir.join(format!("tls/installed/{node}.pem"))
    }

    pub(super) fn rules(&self) -> PathBuf {
        self.dir.join("access.toml")
    }

    /// Returns the path of the operator's bundle.
    pub(crate) fn operator(&self) -> PathBuf {
        self.dir.join("tls/admin.pem")
    }

    /// Returns the path of the application's bundle, which Rust workers use instead of its token.
    pub(crate) fn application_bundle(&self) -> PathBuf {
        self.dir.join(format!("tls/{APPLICATION}.pem"))
    }

    /// Returns the path of the HTTP API's self-signed certificate.
    pub(crate) fn http_certificate(&self) -> PathBuf {
        self.dir.join("tls/http.crt")
    }
}
