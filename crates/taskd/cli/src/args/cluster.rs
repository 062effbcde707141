//! `taskd cluster`.

use std::time::Duration;

use clap::{Args, Subcommand};
use proto::NodeId;

use super::values::duration;
use super::{Common, MachineCommand, PauseArgs};

/// Create a cluster, show its status, transfer leadership, and pause or resume it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  status    {\"health\": \"healthy\"|\"degraded\"|\"no_leader\", \"summary\",
             \"remedy\", \"notes\": [SENTENCE…], \"answered_by\", \"condition\": CONDITION,
             \"cluster\", \"level\", \"leader\": LEADER, \"members\": [MEMBER…],
             \"coordination\": COORDINATION,
             \"log\": {\"bytes\", \"live_bytes\", \"budget_bytes\", \"segments\"},
             \"tasks\": {STATE: COUNT…},
             \"fences\": [{\"node\", \"attempts\", \"run_again\", \"over_in_ms\"}…]}
  handover  {\"leader\"}
  priority  {\"node\", \"priority\"}
  finish-upgrade  {\"level\", \"was\", \"notes\": [SENTENCE…]}
  accept-rollback  {\"evidence\": null if no rollback was pending, \"resumes_in_ms\",
             \"tolerance_ms\": the part of it that --ignore-tolerance skips,
             \"leader\", \"epoch\": both null unless the command waited}
  init, join, invite, update  {\"summary\", \"files\": [PATH…],
             \"next\": [SENTENCE…]}
  pause, resume  see taskd node --help
  LEADER    {\"node\", \"address\", \"epoch\", \"sequence\", \"serving\", \"lease_ms\"}
  MEMBER    {\"index\", \"sequence\", \"node\", \"address\", \"role\", \"phase\",
             \"priority\", \"slots\": {\"total\", \"free\"}, \"version\", \"level\",
             \"note\", \"condition\": CONDITION, \"heard_ms\",
             \"clock_off_ms\": clock offset (positive if ahead), if excessive,
             \"fault\": see taskd node --help,
             \"encryption\": tls.peers setting and certificate expiry,
             \"audit_trouble\": audit log write error, if any,
             \"machine\": {\"zone\", \"zone_rules\", \"id\", \"boot\"}: time zone
             and hashed machine and boot IDs, used by taskd doctor}
  CONDITION the state that a node reports, or null if it is running normally:
             {\"kind\": \"wedged\"|\"stopping\"|\"suspended\"|\"recovering\"|
             \"resigning\"|\"handing_over\"|\"starting\"|\"rejoining\"|
             \"disconnected\"|\"barred\"|\"not_a_candidate\", \"words\", \"remedy\"}
  COORDINATION  {\"hosts\", \"state\", \"for_ms\", \"session\",
                 \"session_timeout_ms\", \"service\": SERVICE or null,
                 \"servers\": [{\"address\", \"state\"}…] while
                 disconnected}
  SERVICE   {\"kind\": \"embedded_keeper\"|\"keeper\"|\"standalone_zookeeper\"|
             \"ensemble\", \"version\", \"highly_available\": bool}")]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster's health, leader and members; exits with code 3 if the cluster is not healthy
    #[command(after_help = "\
Examples:
  taskd cluster status
  until taskd cluster status --nodes; do sleep 2; done    # after a restart
  taskd cluster status --redundant --wait 2m              # after an installation

With --nodes, these problems are only notes: suspended workflows, stalled
schedules and outboxes, problems of workers and runs, failing notification
targets, and a backlog that fills the task log's budget.")]
    Status(ClusterStatusArgs),
    /// Transfer leadership to another node
    #[command(visible_alias = "switchover")]
    Handover(HandoverArgs),
    /// Set a node's election priority; the node with the highest priority becomes the leader
    Priority(PriorityArgs),
    /// Enable the features of a new release after every node has been upgraded; nodes cannot be downgraded afterward
    FinishUpgrade(FinishUpgradeArgs),
    /// Accept data loss and resume work after the coordination service was restored to an older state
    #[command(after_long_help = "\
If the nodes detect that ZooKeeper or the keeper has been rolled back to an
older state, they elect no leader and start no tasks. This command confirms that
all changes after that state are lost. The nodes then wait until all earlier
attempts have stopped, and elect a leader with an epoch 1,000 higher than any
known epoch.

The wait includes the longest disconnect tolerance of any unfinished task. Use
--ignore-tolerance only after you have made sure that no such task is still
running on any node or worker. taskd cannot check that, and a task that is still
running could overlap with the next holder of its locks. You can add the option
when you repeat the command.

The command works on any node and does not require a leader. It is safe to
interrupt or repeat, and has no effect if no rollback is pending.")]
    AcceptRollback(AcceptRollbackArgs),
    /// Pause the cluster: running tasks continue, but no new tasks start
    Pause(PauseArgs),
    /// Resume a paused cluster
    Resume,
    #[command(flatten)]
    Machine(MachineCommand),
}

#[derive(Debug, Args)]
pub(crate) struct ClusterStatusArgs {
    /// Check only the nodes, their virtual IPs and their storage, and ignore the problems of applications
    #[arg(long)]
    pub(crate) nodes: bool,
    /// Also exit with code 3 unless ZooKeeper is known to survive the failure of one more server
    #[arg(long)]
    pub(crate) redundant: bool,
    /// Repeat the check for up to this time until it passes, and show only the last status
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct HandoverArgs {
    /// Node to transfer leadership to [default: the next candidate]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct FinishUpgradeArgs {
    /// Finish the upgrade even though this node is offline and has not been upgraded (repeatable)
    #[arg(long, value_name = "NODE")]
    pub(crate) without: Vec<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptRollbackArgs {
    /// Return immediately instead of waiting until the cluster has resumed
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Confirm that no task with a disconnect tolerance is still running, and wait only for the fence
    #[arg(long)]
    pub(crate) ignore_tolerance: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PriorityArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
    /// Election priority; nodes have priority 0 by default
    #[arg(value_name = "N", allow_negative_numbers = true)]
    pub(crate) priority: i32,
}
