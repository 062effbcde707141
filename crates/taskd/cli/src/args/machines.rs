//! Grammar of `taskd cluster init`, `join`, `invite` and `update`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use proto::NodeId;
use setup::cluster::{Location, Machine, Storage};

use super::values::{duration, path};

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// Create a cluster with TLS and ZooKeeper on its first machine, or grow a single node into one
    #[command(after_help = "\
Examples:
  sudo taskd cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --https
  sudo taskd cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 \\
    --archive s3://backups/taskd --archive-credentials ./s3.credentials

Run this on one of the listed machines, with the packages taskd-node and
taskd-zookeeper installed. It creates the CA, starts the services, and writes
NAME.join to the current directory for each other machine. Copy each file to its
machine, and run taskd cluster join there.

The archive stores the history, and payloads and results above 256 KiB. Without
one, the cluster rejects such values. The join files contain its settings and
credentials.

If this machine has a single-node cluster, the command waits until ZooKeeper has
a quorum, and then moves the data, which stops the node briefly.

The command is safe to repeat, and never overwrites a cluster.")]
    Init {
        /// Node names with IP addresses or host names: three machines, or five to tolerate two failures
        #[arg(required = true, value_name = "NAME=ADDRESS", value_delimiter = ',')]
        machines: Vec<Machine>,
        /// Serve HTTPS to other machines on port 10680 of every member, including those that join later
        #[arg(long)]
        https: bool,
        #[command(flatten)]
        storage: Box<StorageArgs>,
        #[command(flatten)]
        run: RunOptions,
    },
    /// Add this machine to a cluster with a join file
    #[command(after_help = "\
Examples:
  sudo taskd cluster join n2.join

The command installs the certificate, the access rules and the shared settings,
starts the services, and waits until the node is a member. Before it starts a
ZooKeeper server, it checks ports 2888 and 3888 to and from the other servers.
It is safe to repeat. Delete the file afterward, because it contains the node's
private key.")]
    Join {
        /// File that taskd cluster init or invite wrote for this machine
        #[arg(value_name = "FILE", value_parser = path())]
        file: PathBuf,
        #[command(flatten)]
        run: RunOptions,
    },
    /// Write the join file for an additional machine or a replacement
    #[command(after_help = "\
Examples:
  sudo taskd cluster invite n4=10.0.0.4
  sudo taskd cluster invite n4=10.0.0.4 --replaces n3
  sudo taskd cluster invite n3=10.0.0.3 --replaces n3    # n3 was reinstalled

Run this on the node that has the CA. It writes NAME.join to the current
directory. A new machine runs a ZooKeeper server only if it replaces one.")]
    Invite {
        /// Node name with the machine's IP address or host name
        #[arg(value_name = "NAME=ADDRESS")]
        machine: Machine,
        /// Remove this node, and reschedule its tasks. Its machine must be off and must not start again with its
        /// old disk, or tasks and virtual IPs can run twice
        #[arg(long, value_name = "NODE")]
        replaces: Option<NodeId>,
        #[command(flatten)]
        run: RunOptions,
    },
    /// Apply a changed server address, log budget, ZooKeeper package or Java runtime on this machine
    #[command(after_help = "\
Examples:
  sudo taskd cluster update
  sudo taskd cluster update --https
  sudo taskd cluster update n1=10.0.0.1 n2=10.0.0.2 n4=10.0.0.4

Run this on one machine at a time. It regenerates the ZooKeeper settings, and
restarts the server and the node if they are outdated. The server's restart
waits until the other servers form a quorum. Tasks keep running.")]
    Update {
        /// The new list of servers, as printed by taskd cluster join [default: the current list]
        #[arg(value_name = "NAME=ADDRESS", value_delimiter = ',')]
        machines: Vec<Machine>,
        /// Serve HTTPS to other machines on this node's HTTP port, with its own certificate
        #[arg(long)]
        https: bool,
        #[command(flatten)]
        run: RunOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StorageArgs {
    /// Location of the archive: a directory that all machines share, or s3://BUCKET/PREFIX
    /// [default: archive.url of this node]
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// URL of an S3-compatible server [default: Amazon S3]
    #[arg(long, value_name = "URL", requires = "archive")]
    archive_endpoint: Option<String>,
    /// Region of the S3 bucket
    #[arg(long, value_name = "REGION", requires = "archive")]
    archive_region: Option<String>,
    /// File with the S3 credentials, in the format of archive.credentials_file
    #[arg(long, value_name = "FILE", requires = "archive", value_parser = path())]
    archive_credentials: Option<PathBuf>,
    /// Obtain the S3 credentials from the cloud provider
    #[arg(long, requires = "archive", conflicts_with = "archive_credentials")]
    archive_instance_credentials: bool,
    /// File with the CA certificates of the S3 server [default: the system's]
    #[arg(long, value_name = "FILE", requires = "archive", value_parser = path())]
    archive_ca: Option<PathBuf>,
    /// Migrate a single node even if its tasks need large values that are not in the cluster's archive
    #[arg(long)]
    abandon_values: bool,
}

impl StorageArgs {
    pub(crate) fn storage(&self) -> Storage {
        let location = self.archive.clone().map(|url| Location {
            url,
            endpoint: self.archive_endpoint.clone(),
            region: self.archive_region.clone(),
            credentials_file: self.archive_credentials.clone(),
            instance_credentials: self.archive_instance_credentials,
            ca_file: self.archive_ca.clone(),
        });
        Storage { location, abandons_values: self.abandon_values }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RunOptions {
    /// Maximum duration of each wait for other machines or for running tasks. The initial checks fail within a minute
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Check this machine and the cluster, and print the planned steps without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}
