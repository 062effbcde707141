//! `taskd cluster`.

use clap::{Args, Subcommand};
use proto::NodeId;

use super::{Common, PauseArgs};

/// Show the cluster's status, change the leader, pause tasks.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, none is renamed or removed):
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
  accept-rollback  {\"evidence\": null if none was pending, \"resumes_in_ms\",
             \"leader\", \"epoch\": both null unless the command has waited}
  pause, resume  see taskd node --help
  LEADER    {\"node\", \"address\", \"epoch\", \"sequence\", \"serving\", \"lease_ms\"}
  MEMBER    {\"index\", \"sequence\", \"node\", \"address\", \"role\", \"phase\",
             \"priority\", \"slots\": {\"total\", \"free\"}, \"version\", \"level\",
             \"note\", \"condition\": CONDITION, \"heard_ms\",
             \"clock_off_ms\": how far its clock is ahead, if too far,
             \"fault\": see taskd node --help,
             \"encryption\": the step of its tls.peers, and when its certificate expires,
             \"audit_trouble\": why its audit log is not written, if so,
             \"machine\": {\"zone\", \"zone_rules\", \"id\", \"boot\"}: its time zone,
             and hashes of its ids, for taskd doctor}
  CONDITION what a node says of itself if it is not simply running, or null:
             {\"kind\": \"wedged\"|\"stopping\"|\"suspended\"|\"recovering\"|
             \"resigning\"|\"handing_over\"|\"starting\"|\"rejoining\"|
             \"disconnected\"|\"barred\"|\"not_a_candidate\", \"words\", \"remedy\"}
  COORDINATION  {\"hosts\", \"state\", \"for_ms\", \"session\",
                 \"session_timeout_ms\", \"service\": SERVICE or null,
                 \"servers\": [{\"address\", \"state\"}…] while there is no
                 connection}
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
    /// Show the cluster's health, its leader and every member; exit code 3 if it is not healthy
    Status,
    /// Hand the leadership over to another node
    #[command(visible_alias = "switchover")]
    Handover(HandoverArgs),
    /// Set a node's priority for leading; the highest leads
    Priority(PriorityArgs),
    /// Finish an upgrade once every node runs the new release: enables its new features, and no node can go back
    FinishUpgrade(FinishUpgradeArgs),
    /// Accept the loss of data after the coordination service was restored to an older state, and resume work
    #[command(after_long_help = "\
When the nodes detect that ZooKeeper or the keeper holds an older state than
they have seen, no node leads and no task starts. This command accepts that
everything after that state is lost. The nodes wait until all earlier attempts
have ended, and elect a leader with an epoch 1,000 above every known one.

The command works on any node, without a leader. It is safe to interrupt and to
repeat, and changes nothing if no rollback is pending.")]
    AcceptRollback(AcceptRollbackArgs),
    /// Pause the cluster: no new task starts, running tasks go on, submissions wait
    Pause(PauseArgs),
    /// End a pause
    Resume,
}

#[derive(Debug, Args)]
pub(crate) struct HandoverArgs {
    /// Next leader [default: the next in line]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct FinishUpgradeArgs {
    /// Do not wait for this absent node with an older release (repeatable)
    #[arg(long, value_name = "NODE")]
    pub(crate) without: Vec<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptRollbackArgs {
    /// Return immediately instead of waiting until the cluster has resumed
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PriorityArgs {
    /// Node to set the priority of
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
    /// Priority, 0 by default
    #[arg(value_name = "N", allow_negative_numbers = true)]
    pub(crate) priority: i32,
}
