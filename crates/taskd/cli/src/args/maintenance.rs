//! Grammar of `taskd maintenance`.

use std::time::Duration;

use clap::{Args, Subcommand};
use proto::NodeId;

use super::Common;
use super::operate::NodeName;
use super::values::duration;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  all commands {\"in_maintenance\": bool, \"waiting_for\": [TEXT…],
                \"warnings\": [TEXT…]}")]
pub(crate) struct MaintenanceArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: MaintenanceCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Take a node out of service, and wait until its machine can be switched off
    #[command(after_help = "\
Examples:
  taskd maintenance enter n2 --reason 'new disks' && ssh n2 poweroff
  taskd maintenance enter n2 --deadline 10m     # requeue tasks after 10 minutes
  taskd maintenance exit n2

The node's virtual IPs and leadership move to other nodes, its running tasks
finish, and it leaves the roster of failsafe mode. The command is rejected if no
other node can hold one of the addresses, or if ZooKeeper would lose its quorum
without the machine.

Maintenance continues if you interrupt the command, and persists across restarts
until you run `taskd maintenance exit`. The command is safe to repeat. It
retains the deadline and the reason unless you pass new ones.")]
    Enter(EnterArgs),
    /// Return a node to service, and wait until it can run tasks and hold virtual IPs
    #[command(after_help = "\
The command also removes drains that were set with `taskd node drain` or `taskd
vip drain`, unless you pass --keep-drains. Virtual IPs move back only if their
service sets failback = true.")]
    Exit(ExitArgs),
    /// Show whether a node can be switched off, or what it is waiting for
    Status(NodeName),
}

#[derive(Debug, Args)]
pub(crate) struct EnterArgs {
    #[command(flatten)]
    pub(crate) wait: NodeWait,
    /// Time to let running tasks finish before they are terminated and requeued [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) deadline: Option<Duration>,
    /// Reason for the maintenance, shown in the cluster status
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Continue even if virtual IPs are left on no node, or ZooKeeper would lose its quorum
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExitArgs {
    #[command(flatten)]
    pub(crate) wait: NodeWait,
    /// Keep the drains of tasks and virtual IPs that the node had before its maintenance
    #[arg(long)]
    pub(crate) keep_drains: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NodeWait {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
    /// Stop waiting after this time, and exit with code 1 [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Return without waiting
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
}
