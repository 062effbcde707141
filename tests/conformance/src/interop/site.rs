//! The node under test, with the access rules and the certificate that the guides describe.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use harness::cluster::{Host, Node, NodeConfig};
use harness::{Interrupt, free_ports, process};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{PROMPTLY, curl};

/// The node's ID, which is also a name in its certificate.
pub(super) const NODE: &str = "n1";

/// The address and the credentials that clients use.
#[derive(Debug)]
pub(super) struct Site {
    /// The directory of this run.
    pub(super) dir: PathBuf,
    /// The loopback port that serves both HTTP and HTTPS.
    pub(super) port: u16,
    /// A file with the certificates of the node's bundle.
    pub(super) ca: PathBuf,
    pub(super) operator_token: String,
    pub(super) reader_token: String,
    pub(super) interrupt: Interrupt,
}

#[derive(Deserialize)]
struct Token {
    token: String,
    sha256: String,
}

impl Site {
    /// Starts a node in `dir` and waits until it is the leader.
    pub(super) fn start(taskd: &Path, dir: &Path, interrupt: &Interrupt) -> Result<(Self, Node)> {
        // Local users have no role, so a client that fails to send its token is rejected.
        let (site, node) = Self::with_roles(
            taskd,
            dir,
            "operator = ['token:ci']\nreader = ['token:prometheus']",
            interrupt,
        )?;
        let anonymous = curl::send(&mut curl::get(site.port, "/v1/tasks"))?.status;
        ensure!(matches!(anonymous, 401 | 403), "a request without a token returned {anonymous}");
        Ok((site, node))
    }

    /// Starts a node whose access rules consist of `roles` and the tokens `ci` and `prometheus`.
    pub(super) fn with_roles(
        taskd: &Path,
        dir: &Path,
        roles: &str,
        interrupt: &Interrupt,
    ) -> Result<(Self, Node)> {
        let cli = |args: &[&str]| process::run(Host::Child.command(taskd).current_dir(dir).args(args), "");
        cli(&["cert", "ca", "--dir", "ca"])?;
        cli(&["cert", "node", NODE, "--dir", "ca"])?;
        let (bundle, ca) = (dir.join(format!("{NODE}.pem")), dir.join("taskd-ca.pem"));
        let mut sed = Host::Child.command("sed");
        fs::write(
            &ca,
            process::run(sed.args(["-n", "/BEGIN CERTIFICATE/,/END CERTIFICATE/p"]).arg(&bundle), "")?,
        )?;

        let operator: Token = serde_json::from_str(&cli(&["token", "new", "ci", "-o", "json"])?)?;
        let reader: Token = serde_json::from_str(&cli(&["token", "new", "prometheus", "-o", "json"])?)?;
        let rules = format!(
            "{roles}\n[token.ci]\nsha256 = '{}'\n[token.prometheus]\nsha256 = '{}'\n",
            operator.sha256, reader.sha256
        );
        fs::write(dir.join("access.toml"), rules)?;

        let port = free_ports(Ipv4Addr::LOCALHOST, 2)?;
        let mut config = NodeConfig::standard(NODE, &format!("127.0.0.1:{}", port + 1), "", &dir.join(NODE));
        config.embed();
        config.set("node.slots", "8");
        config.set_quoted("node.socket", "");
        config.set("exec.allow", "true");
        config.set_quoted("access.file", dir.join("access.toml"));
        config.set_quoted("tls.cert", &bundle);
        config.set_quoted("http.cert", &bundle);
        config.set_quoted("http.listen", format!("127.0.0.1:{port}"));
        let mut node = Node::new(config, dir, taskd, Host::Loopback)?;
        node.start()?;

        let site = Self {
            dir: dir.to_owned(),
            port,
            ca,
            operator_token: operator.token,
            reader_token: reader.token,
            interrupt: interrupt.clone(),
        };
        interrupt.poll("the election of a leader", PROMPTLY, || {
            node.check_alive()?;
            Ok(curl::send(&mut curl::get(port, "/leader")).ok().filter(|response| response.status == 200))
        })?;
        Ok((site, node))
    }

    /// Submits a command through `port`, and returns the ID of the task.
    pub(super) fn submit(&self, port: u16, command: &[&str]) -> Result<String> {
        let mut request = curl::get(port, "/v1/tasks");
        request.args(["--oauth2-bearer", &self.operator_token]);
        let accepted: Value =
            curl::send(request.args(["--json", &json!({ "command": command }).to_string()]))?.json()?;
        Ok(accepted["id"].as_str().with_context(|| format!("the response has no ID: {accepted}"))?.to_owned())
    }
}
