//! `taskd node`, `taskd quota`, and pausing the cluster.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use proto::NodeId;
use proto::operate::Quota;

use super::Common;
use super::values::{duration, parse_bytes};

/// List, drain and manage nodes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  list      {\"paused\": ACTION or null, \"nodes\": [NODE…]}
  show      NODE
  drain, undrain, taskd cluster pause, resume
            {\"changed\": bool, \"now\": {\"paused\": ACTION or null,
             \"nodes\": [NODE…], \"quotas\": [see taskd quota --help]}}
  forget    {\"forgotten\": NAME}
  release   {\"attempts\": number of attempts released}
  NODE      {\"node\", \"state\": \"ready\"|\"draining\"|\"drained\"|\"stopping\"|
             \"silent\"|\"gone\", \"drain\": {\"said\": ACTION, \"deadline_ms\"} or null,
             \"slots\", \"used\", \"attempts\", \"labels\", \"kinds\", \"address\",
             \"heard_ms\", \"fault\": FAULT if the node cannot accept tasks, in
             which case its state is \"stopping\"}
  FAULT     {\"words\", \"remedy\", \"since_ms\"}
  ACTION      {\"by\", \"reason\", \"at_ms\"}
Times are in milliseconds since the Unix epoch, except heard_ms, which is the
time since the node was last seen.")]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: NodeCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes with their state, slots and tasks
    List,
    /// Show the details of a node
    Show(NodeName),
    /// Stop assigning tasks to a node, and let its running tasks finish or move them
    #[command(after_help = "\
Examples:
  taskd node drain n2 --reason 'new disks'          # let running tasks finish
  taskd node drain n2 --deadline 10m                # move them after 10 minutes
  taskd node drain n2 --tasks requeue               # move them immediately
  taskd node list                                   # draining, then drained
  taskd node undrain n2

The drain persists across node restarts and leader changes until you run
`taskd node undrain`. Tasks still running at the deadline are terminated
(SIGTERM, a grace period, then SIGKILL) and requeued. This does not count as a
failed attempt. Tasks submitted with --on-lost fail finish as lost instead.
Draining the node again replaces the deadline and the reason.

A drained node remains a member and can be the leader; see taskd cluster
handover. It also keeps its virtual IPs. To take the whole machine out of
service, use taskd maintenance enter.")]
    Drain(DrainArgs),
    /// Allow a drained node to accept tasks again
    Undrain(NodeName),
    /// Remove a decommissioned node from the list of known nodes
    #[command(after_help = "\
If a node disappears without a graceful shutdown, taskd cluster status reports
DEGRADED until the node returns, is removed with this command, or has been
absent for a week. A removed node rejoins the cluster if it is started again.

The command does not change the roster of failsafe mode. Power the machine off
and run taskd node release first.")]
    Forget(NodeName),
    /// Release the tasks of a powered-off node without waiting for its fence to expire
    #[command(after_help = "\
Use this command only after you have made sure that the machine is powered off.
taskd cannot check that. If the node is only disconnected, or only its daemon
has died, its tasks are still running. Releasing them would run two attempts of
each task concurrently, and both attempts would hold the task's locks.

Every unfinished attempt on the node counts as lost, including attempts with
processes that the node could not kill. Their locks are freed, and each task
continues according to its --on-lost policy. Virtual IPs are not affected. The
node is also removed from the roster of failsafe mode. Do not start it again
while it cannot reach ZooKeeper.

The command is rejected while the node is a member or is sending heartbeats. A
node remains a member for a few seconds after it loses power. If a new node has
the same name, the command applies to its predecessor: it removes that node from
the roster, and releases its attempts that have a disconnect tolerance. Make
sure that their processes have exited.

To release the tasks of a worker that has exited, pass its name as shown by taskd
worker list.

The command is safe to repeat. If the node returns, it terminates the released
attempts and accepts new tasks.")]
    Release(NodeNames),
}

#[derive(Debug, Args)]
pub(crate) struct NodeNames {
    /// Names of the nodes
    #[arg(value_name = "NODE", required = true)]
    pub(crate) nodes: Vec<NodeId>,
}

#[derive(Debug, Args)]
pub(crate) struct NodeName {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
    /// Time to let running tasks finish before they are terminated and requeued [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) deadline: Option<Duration>,
    /// How to handle running tasks: `wait` lets them finish, and `requeue` terminates and requeues them immediately
    #[arg(long, value_enum, default_value_t = Tasks::Wait, value_name = "POLICY")]
    pub(crate) tasks: Tasks,
    /// Reason for the drain, shown in the cluster status
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Drain the node even if it is not currently known to the cluster
    #[arg(long)]
    pub(crate) absent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Tasks {
    Wait,
    Requeue,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  taskd cluster pause --reason 'storage maintenance until 14:00'
  taskd cluster status
  taskd cluster resume

Running tasks continue. New submissions and scheduled runs are accepted but
not started. Queue timeouts still apply. The pause persists across leader
changes until you run `taskd cluster resume`. Virtual IPs are not affected.")]
pub(crate) struct PauseArgs {
    /// Reason for the pause, shown in the cluster status
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

/// Limit the number and size of tasks of a given kind.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  list      {\"quotas\": [{\"kind\", \"quota\": {\"running\", \"per_node\", \"queued\",
             \"bytes\"}, \"running\", \"queued\", \"bytes\"}…]}
  set, remove  same as taskd node drain")]
pub(crate) struct QuotaArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: QuotaCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List quotas and their current usage
    List,
    /// Set the quota for a task kind; omitted limits are left unchanged
    #[command(after_help = "\
Examples:
  taskd quota set exec --running 20 --per-node 4
  taskd quota set scrub --queued 1000 --bytes 64MiB
  taskd quota remove scrub

Tasks that would exceed --running or --per-node stay queued. Submissions that
would exceed --queued or --bytes are rejected; scheduled runs are delayed until
capacity is available.")]
    Set(SetQuotaArgs),
    /// Remove the quota for a task kind
    Remove(KindName),
}

#[derive(Debug, Args)]
pub(crate) struct KindName {
    /// Task kind: exec, sleep, noop, or a custom kind registered by the nodes
    #[arg(value_name = "KIND")]
    pub(crate) kind: String,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = ["running", "per_node", "queued", "bytes"])]
pub(crate) struct SetQuotaArgs {
    /// Task kind: exec, sleep, noop, or a custom kind registered by the nodes
    #[arg(value_name = "KIND")]
    pub(crate) kind: String,
    /// Maximum number of concurrent attempts in the cluster; 0 pauses the kind, and any other value resumes it
    #[arg(long, value_name = "N")]
    running: Option<u32>,
    /// Maximum number of concurrent attempts on each node
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    per_node: Option<u32>,
    /// Maximum number of waiting tasks; further submissions are rejected
    #[arg(long, value_name = "N")]
    queued: Option<u64>,
    /// Maximum total payload size of waiting and running tasks, such as 64MiB; further submissions are rejected
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    bytes: Option<u64>,
}

impl SetQuotaArgs {
    pub(crate) fn quota(&self) -> Quota {
        let Self { kind: _, running, per_node, queued, bytes } = self;
        Quota { running: *running, per_node: *per_node, queued: *queued, bytes: *bytes }
    }
}
