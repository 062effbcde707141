//! Grammar of `taskd coordination`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ensemble::Ports;

use super::Common;
use super::values::{duration, parse_size, path};

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct CoordinationArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: CoordinationCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CoordinationCommand {
    /// Configure Debian's ZooKeeper on this machine as an ensemble member, and check for a quorum
    #[command(after_help = "\
Examples:
  sudo taskd coordination setup --members 10.0.0.1,10.0.0.2,10.0.0.3
  sudo taskd coordination setup --members n1,n2,n3 --node
  sudo taskd coordination setup --check

For a new cluster, prefer taskd cluster init, which also sets up TLS.

Run the same command as root on each machine. It writes
/etc/zookeeper/conf_taskd and selects it as the configuration of the zookeeper
and zookeeperd packages, which can be installed before or after this step.

The command is safe to repeat and preserves settings that you add to the files.
It changes existing values, or replaces a configuration that taskd did not
write, only with --replace. In that case it keeps a copy of the previous files.

The command starts ZooKeeper, or restarts it if it has not been used yet. If
ZooKeeper is in use and needs a restart, the exit code is 3: rerun the command
with --restart, one machine at a time. ZooKeeper is restarted only if the other
members form a majority.

To replace a lost machine, substitute the new machine in --members and run the
command with --replace --restart, first on the new machine and then on the
others. Even if several machines are lost, replace one at a time and wait until
it is serving: machines with empty disks must never form a majority.")]
    #[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  {\"quorum\": bool, \"leader\": HOST or null, \"problems\": [SENTENCE…],
   \"members\": [{\"host\", \"id\", \"state\": \"leader\"|\"follower\"|\"observer\"|
                \"standalone\"|\"read-only\"|\"no quorum\"|\"not running\"|\"silent\"|
                \"unknown\",
                \"version\"}…],
   \"me\": HOST or null, \"files\": [{\"path\", \"state\": \"unchanged\"|\"written\"|
   \"would be written\"}…], \"done\": [SENTENCE…], \"next\": [SENTENCE…]}")]
    Setup(SetupArgs),
    /// Rewrite the key stores of taskd-zookeeper from the node's bundle; its systemd units run this command
    #[command(hide = true)]
    Certificates,
}

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Host names or IP addresses of the three or five ensemble members; use the same list on every machine
    #[arg(long, value_name = "HOST,HOST,HOST", num_args = 1.., required_unless_present = "check")]
    pub(crate) members: Vec<String>,
    /// This machine's entry in --members [default: the entry that resolves to a local address]
    #[arg(long, value_name = "HOST")]
    pub(crate) me: Option<String>,
    /// Check the members without changing anything; exits with code 3 if a member is missing. Without --members, the list is
    /// read from this machine's configuration
    #[arg(long, conflicts_with_all = ["me", "replace", "restart", "dry_run", "insecure_node", "log_budget"])]
    pub(crate) check: bool,
    /// Print the files without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Overwrite values that differ, and replace a configuration that taskd did not write. A copy of the previous files is kept
    #[arg(long)]
    pub(crate) replace: bool,
    /// Restart ZooKeeper to apply changes even if it is in use, provided that the other members form a majority
    #[arg(long)]
    pub(crate) restart: bool,
    /// Also configure this machine's node in /etc/taskd/taskd.toml: its address, the ensemble members and its certificate. The
    /// certificate must be in /etc/taskd/node.pem (see taskd cert node)
    #[arg(long, conflicts_with_all = ["check", "dir", "insecure_node"])]
    pub(crate) node: bool,
    /// Like --node, but without a certificate. Traffic between nodes is not encrypted, and anyone who can reach a node can
    /// impersonate one, so use this only on trusted networks. ZooKeeper credentials are read from /etc/taskd/coordination.auth
    /// if that file exists
    #[arg(long)]
    pub(crate) insecure_node: bool,
    /// Task log size that the ZooKeeper heap must accommodate [default: tasks.log_bytes_budget in /etc/taskd/taskd.toml, or
    /// 256M]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) log_budget: Option<u64>,
    /// Client, quorum and election ports, the same on every member
    #[arg(long, value_name = "PORT,PORT,PORT", value_parser = ports, default_value = "2181,2888,3888")]
    pub(crate) ports: Ports,
    /// Write the files to this directory without starting ZooKeeper, for installations other than Debian's package
    #[arg(long, value_name = "DIR", value_parser = path(), conflicts_with = "insecure_node")]
    pub(crate) dir: Option<PathBuf>,
    /// Maximum time to wait for the members
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

/// Parses the three ports of a member.
fn ports(text: &str) -> Result<Ports, String> {
    let wrong = || "expected three different ports, such as 2181,2888,3888".to_owned();
    let ports: Result<Vec<u16>, _> = text.split(',').map(|port| port.trim().parse()).collect();
    match ports.as_deref() {
        Ok(&[client, quorum, election])
            if client != quorum
                && quorum != election
                && election != client
                && ![client, quorum, election].contains(&0) =>
        {
            Ok(Ports { client, quorum, election })
        }
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_ports() {
        assert_eq!(ports(" 1,2, 3"), Ok(Ports { client: 1, quorum: 2, election: 3 }));
        for text in ["", "2181", "1,2,3,4", "1,1,2", "0,1,2", "1,2,70000"] {
            assert!(ports(text).is_err(), "{text}");
        }
    }
}
