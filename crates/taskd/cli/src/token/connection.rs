//! The connection file, from which the SDKs read the cluster's URLs, its CA and the secret of a token.

use std::io;
use std::path::Path;

use atomic_file::AtomicFile;
use certificates::Facts;
use client::Client;
use node_config::Config;
use proto::status::ClusterStatus;
use serde::Serialize;

use super::{cannot, node_config, read, temporary};
use crate::args::NewTokenArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

const ENABLE_HTTPS: &str = "run sudo taskd cluster update --https on each machine, or set http.cert and \
    a non-loopback http.listen. For a proxy or a load balancer, pass --url";

/// The content of a connection file. Its format is stable.
#[derive(Serialize)]
struct Connection<'a> {
    urls: Vec<String>,
    token: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_name: Option<String>,
}

/// Writes the connection file `path` for the secret `token`.
pub(super) async fn write(
    client: &Client,
    args: &NewTokenArgs,
    path: &Path,
    token: &str,
) -> Result<(), Failure> {
    let config = node_config(args.config.as_deref())?;
    let ca = cluster_ca(&config)?;
    let urls = if args.url.is_empty() {
        let port = https_port(&config, ca.is_some())?;
        member_urls(&client.status().await?, port)
    } else {
        args.url.clone()
    };
    if urls.is_empty() {
        return Err(Failure::new(Exit::Unavailable, "the node does not know its cluster's members yet")
            .with_hint("see taskd cluster status"));
    }
    let name = config.tls.name.unwrap_or_else(|| certificates::NODE_NAME.to_owned());
    let connection = Connection { urls, token, server_name: ca.is_some().then_some(name), ca };
    let json =
        serde_json::to_string_pretty(&connection).map_err(|error| cannot("write", path)(error.into()))?;

    let temporary = temporary(path);
    let mut file = AtomicFile::new(path, &temporary);
    // Under sudo, the file belongs to the calling user, who can then copy it with their own SSH key.
    let id = |name| std::env::var(name).ok()?.parse().ok();
    if let Some((uid, gid)) = id("SUDO_UID").zip(id("SUDO_GID")).filter(|_| nix::unistd::geteuid().is_root())
    {
        file = file.owner(uid, gid);
    }
    file.create(format!("{json}\n").as_bytes()).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let message = format!("{} exists, and may contain a secret that is in use", path.display());
            Failure::new(Exit::Failure, message).with_hint("remove it, or choose another name")
        }
        _ => cannot("write", path)(error),
    })?;
    output::eprint_line(&format!("taskd: {} connects to {}", path.display(), connection.urls.join(", ")));
    Ok(())
}

/// Returns the CA certificates in PEM format if the node serves HTTPS with its node certificate.
fn cluster_ca(config: &Config) -> Result<Option<String>, Failure> {
    let Some(cert) = config.http.cert.as_ref().filter(|cert| config.tls.cert.as_ref() == Some(cert)) else {
        return Ok(None);
    };
    let path = config.tls.ca.as_ref().unwrap_or(cert);
    let all = certificates::read(read(path)?.as_bytes())
        .map_err(|error| Failure::new(Exit::Failure, format!("{}: {error}", path.display())))?;
    let trusted = all.iter().filter(|it| config.tls.ca.is_some() || it.is_self_signed);
    Ok(Some(trusted.map(Facts::to_pem).collect()))
}

/// Returns the port on which other machines reach this node with the cluster's CA.
fn https_port(config: &Config, has_ca: bool) -> Result<u16, Failure> {
    let address = config.http.address().ok().flatten().filter(|address| !address.ip().is_loopback());
    match address.filter(|_| config.http.cert.is_some()) {
        Some(address) if has_ca => Ok(address.port()),
        Some(_) => Err(Failure::new(Exit::Usage, "http.cert is not the node's bundle")
            .with_hint("pass --url with a name that its certificate covers")),
        None => Err(Failure::new(Exit::Failure, "this node does not serve HTTPS to other machines")
            .with_hint(ENABLE_HTTPS)),
    }
}

/// Returns the URLs of all nodes, and warns about those that cannot be used now.
fn member_urls(status: &ClusterStatus, port: u16) -> Vec<String> {
    for member in &status.members {
        if member.encryption.as_ref().is_some_and(|it| it.http_expires_ms.is_none()) {
            output::eprint_line(&format!(
                "taskd: warning: {} does not serve HTTPS; run there: sudo taskd cluster update --https",
                member.node
            ));
        }
        if client::net::is_loopback(&member.address) {
            output::eprint_line(&format!(
                "taskd: warning: other machines cannot use the loopback address of {}; for them, pass --url",
                member.node
            ));
        }
    }
    // An absent node may only be rebooting, and the SDKs skip a URL that does not respond.
    let members = status.members.iter().map(|member| &member.address);
    let addresses = members.chain(status.absent.iter().map(|node| &node.address));
    addresses.filter_map(|address| url(address, port)).collect()
}

/// Returns the URL for the host of the RPC address `HOST:PORT`.
fn url(address: &str, port: u16) -> Option<String> {
    address.rsplit_once(':').map(|(host, _)| format!("https://{host}:{port}"))
}
