//! The files of `taskd cert`: made on the desk, and brought to their machines as they are.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::process;
use serde::Deserialize;

use super::lab::{Lab, NODES};

/// Interval at which a node looks at its files.
pub(super) const LOOKED_AT_EVERY: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Folder of the CA, and that of another one.
const CA: &str = "ca";
const FOREIGN: &str = "another-ca";

/// The newest certificates. Each renewal makes some that last for one day less, which tells them apart.
pub(super) struct Certificates {
    /// Folder of the bundles.
    bundles: PathBuf,
    days: u64,
}

impl Certificates {
    /// Makes a CA, and certificates for every node and for ada.
    pub(super) fn make(lab: &Lab) -> Result<Self> {
        let mut certificates = Self { bundles: lab.path("bundles"), days: 365 };
        fs::create_dir_all(&certificates.bundles)?;
        lab.desk(&["cert", "ca", "--dir", CA])?;
        certificates.renew(lab)?;
        Ok(certificates)
    }

    /// Makes new certificates.
    pub(super) fn renew(&mut self, lab: &Lab) -> Result<()> {
        self.days -= 1;
        let (bundles, days) = (self.bundles.to_string_lossy(), self.days.to_string());
        let how = ["--new", "--days", &days, "--out", &bundles, "--dir", CA];
        lab.desk(&[&["cert", "node"], &NODES[..], &how].concat())?;
        lab.desk(&[&["cert", "client", "ada"], &how[..]].concat()).map(drop)
    }

    /// Renews or retires the CA.
    pub(super) fn ca(&self, lab: &Lab, order: &str) -> Result<()> {
        lab.desk(&["cert", "ca", order, "--dir", CA]).map(drop)
    }

    /// The bundle of ada.
    pub(super) fn ada(&self) -> PathBuf {
        self.bundles.join("ada.pem")
    }

    /// Brings a node's bundle to its machine.
    pub(super) fn bring(&self, lab: &Lab, node: &str) -> Result<()> {
        let (from, to) = (self.bundles.join(format!("{node}.pem")), lab.path(node).join("node.pem"));
        fs::copy(&from, &to).with_context(|| format!("failed to copy {}", from.display())).map(drop)
    }

    /// Brings each bundle to its machine, and calls `then` with the node.
    pub(super) fn distribute(&self, lab: &Lab, then: impl Fn(&str) -> Result<()>) -> Result<()> {
        NODES.into_iter().try_for_each(|node| {
            self.bring(lab, node)?;
            then(node)
        })
    }

    /// Returns whether every node uses its newest certificate.
    pub(super) fn are_used(&self, lab: &Lab) -> Result<bool> {
        let now_ms = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
        let at_most = u64::try_from(now_ms)? + self.days * DAY_MS;
        for node in NODES {
            let client = lab.client(node);
            let mut command = client.command(&client.addresses, &["cluster", "status", "--output", "json"]);
            let status: Status =
                serde_json::from_str(&process::output(&mut command, client.patience)?.stdout)?;
            let own = status.members.into_iter().find(|member| member.node == node);
            let expires = own.and_then(|own| own.encryption?.expires_ms);
            if expires.is_none_or(|expires| expires > at_most) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// What `taskd cluster status` says of certificates.
#[derive(Deserialize)]
struct Status {
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    node: String,
    encryption: Option<Encryption>,
}

#[derive(Deserialize)]
struct Encryption {
    expires_ms: Option<u64>,
}

/// Makes a CA that is not the cluster's, and returns the bundle that it has made for one of the nodes.
pub(super) fn foreign(lab: &Lab) -> Result<PathBuf> {
    let out = lab.path(FOREIGN);
    lab.desk(&["cert", "ca", "--dir", FOREIGN])?;
    lab.desk(&["cert", "node", NODES[1], "--dir", FOREIGN, "--out", &out.to_string_lossy()])?;
    Ok(Path::new(&out).join(format!("{}.pem", NODES[1])))
}
