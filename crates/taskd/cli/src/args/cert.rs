//! Grammar of `taskd cert`.

use std::path::PathBuf;

use certificates::ClientName;
use clap::{Args, Subcommand, value_parser};
use proto::NodeId;

use super::Common;
use super::values::path;

/// Longest lifetime, which is that of a CA.
const DAYS_MAX: i64 = 3_650;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
#[command(after_help = "\
Examples:
  taskd cert ca
  taskd cert node n1 n2 n3
  taskd cert client ada
  taskd cert show n1.pem

Each node and client uses a single file, called a bundle, that contains its
private key, its certificate and the CA certificates it trusts. Run these
commands on one machine and copy the bundles to the others.")]
pub(crate) struct CertArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: CertCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create the cluster CA, which signs node and client certificates
    #[command(after_help = "\
Examples:
  taskd cert ca
  taskd cert ca --renew
  taskd cert ca --retire

The CA is valid for ten years. To rotate it on a running cluster:
  1. Run taskd cert ca --renew, reissue every bundle, and install the bundles
     one machine at a time. Old and new bundles trust each other.
  2. When every machine has its new bundle, run taskd cert ca --retire, then
     reissue and install the bundles again. Bundles signed by the previous CA
     are then rejected.

Anyone who can read the CA directory can impersonate a node. Keep a backup of it
in a secure location.")]
    Ca(CaArgs),
    /// Create or renew node bundles
    #[command(after_help = "\
Examples:
  taskd cert node n1 n2 n3
  cat n1.pem | ssh n1 sudo install -m 600 /dev/stdin /etc/taskd/node.pem

Set the path in the node configuration file: [tls] cert = \"/etc/taskd/node.pem\".
To renew a certificate, run the same command again and replace the file on the
machine. The node reloads it within a minute. A bundle with more than half of
its lifetime remaining is left unchanged.")]
    Node(NodeCertArgs),
    /// Create or renew a client bundle for a user or program that connects from another machine
    #[command(after_help = "\
Examples:
  taskd cert client
  taskd cert client ada
  taskd cert client ci.example.org --days 30

Without NAME, the bundle is issued to the current user and written to
~/.config/taskd/client.pem, where taskd commands load it by default. Set
TASKD_CERT to use another file. To grant the client a role, list it in
access.toml, for example as \"cert:ada\".")]
    Client(ClientCertArgs),
    /// Show the subject, expiry and issuer of certificates
    #[command(after_help = "\
Examples:
  taskd cert show n1.pem
  taskd cert show certificate.pem key.pem
  taskd cert show

Without FILE, the command shows the CA and all certificates it has issued. On a
machine without a CA, it shows the node's bundle or your client bundle.")]
    Show(ShowCertArgs),
}

/// Where the CA is.
#[derive(Debug, Args)]
pub(crate) struct CaDir {
    /// CA directory [default: /etc/taskd/ca for root, ~/.config/taskd/ca for other users]
    #[arg(long = "dir", value_name = "DIR", value_parser = path())]
    pub(crate) path: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    #[command(flatten)]
    pub(crate) dir: CaDir,
    /// Create a new CA. The current CA remains trusted until it is retired
    #[arg(long, conflicts_with = "retire")]
    pub(crate) renew: bool,
    /// Stop trusting the previous CA. Use this after every machine has a bundle issued since --renew
    #[arg(long)]
    pub(crate) retire: bool,
    /// Retire the previous CA even if some nodes or clients have no new bundle, for example because they were decommissioned
    #[arg(long, requires = "retire")]
    pub(crate) force: bool,
    /// Generate a new ZooKeeper password for node bundles issued from now on, for example after a node's disk was stolen
    #[arg(long, conflicts_with_all = ["renew", "retire"])]
    pub(crate) new_password: bool,
}

/// Flags of commands that make bundles.
#[derive(Debug, Args)]
pub(crate) struct MakeArgs {
    /// Issue a new key and certificate even if the current ones are not due for renewal
    #[arg(long)]
    pub(crate) new: bool,
    #[command(flatten)]
    pub(crate) dir: CaDir,
}

#[derive(Debug, Args)]
pub(crate) struct NodeCertArgs {
    /// Node IDs, as set in node.id
    #[arg(required = true, value_name = "NODE")]
    pub(crate) nodes: Vec<NodeId>,
    /// Directory to write NODE.pem to [default: the current directory]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) out: Option<PathBuf>,
    /// Certificate lifetime in days [default: as long as the CA]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=DAYS_MAX))]
    pub(crate) days: Option<u32>,
    #[command(flatten)]
    pub(crate) make: MakeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ClientCertArgs {
    /// Client name, for example ada or ci.example.org [default: your user name]
    #[arg(value_name = "NAME")]
    pub(crate) client: Option<ClientName>,
    /// Directory to write NAME.pem to [default: the current directory; without NAME, the bundle is ~/.config/taskd/client.pem]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) out: Option<PathBuf>,
    /// Certificate lifetime in days
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = value_parser!(u32).range(1..=DAYS_MAX))]
    pub(crate) days: u32,
    #[command(flatten)]
    pub(crate) make: MakeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ShowCertArgs {
    /// Bundles, certificates or keys in PEM format
    #[arg(value_name = "FILE", value_parser = path())]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) dir: CaDir,
}
