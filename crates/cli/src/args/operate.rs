//! `taskd node`, `taskd quota`, and pausing the cluster.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use proto::NodeId;
use proto::operate::Quota;

use super::Common;
use super::values::{duration, parse_bytes};

/// List nodes, and drain them of tasks.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, none is renamed or removed):
  list      {\"paused\": SAID or null, \"nodes\": [NODE…]}
  show      NODE
  drain, undrain, taskd cluster pause, resume
            {\"changed\": bool, \"now\": {\"paused\": SAID or null,
             \"nodes\": [NODE…], \"quotas\": [see taskd quota --help]}}
  forget    {\"forgotten\": NAME}
  release   {\"attempts\": number of attempts that were given up}
  NODE      {\"node\", \"state\": \"ready\"|\"draining\"|\"drained\"|\"stopping\"|
             \"silent\"|\"gone\", \"drain\": {\"said\": SAID, \"deadline_ms\"} or null,
             \"slots\", \"used\", \"attempts\", \"labels\", \"kinds\", \"address\",
             \"heard_ms\", \"fault\": FAULT if one keeps it from taking tasks; its
             state is \"stopping\" then}
  FAULT     {\"words\", \"remedy\", \"since_ms\"}
  SAID      {\"by\", \"reason\", \"at_ms\"}
Times are milliseconds since 1970; heard_ms is how long ago.")]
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
    /// Show one node
    Show(NodeName),
    /// Drain a node: it gets no new tasks, and its running ones end or move
    #[command(after_help = "\
Examples:
  taskd node drain n2 --reason 'new disks'          # running tasks may end
  taskd node drain n2 --deadline 10m                # after 10 minutes they move
  taskd node drain n2 --tasks requeue               # they move at once
  taskd node list                                   # draining, then drained
  taskd node undrain n2

The drain lasts until `taskd node undrain`, also when the node restarts or the
leader changes. Tasks that still run at the deadline are ended as by a cancel
(SIGTERM, a grace period, SIGKILL) and queued again, which does not count as a
failed attempt. Tasks submitted with --on-lost fail end as lost instead.
Draining the node again replaces the deadline and the reason.

The node stays a member and may lead: see taskd cluster handover. Its virtual
IPs stay too: taskd vip drain moves those.")]
    Drain(DrainArgs),
    /// Let a drained node take tasks again
    Undrain(NodeName),
    /// Remove a node that will not return from the list of known nodes
    #[command(after_help = "\
When a node disappears without an orderly stop, taskd cluster status is DEGRADED
until the node returns, is forgotten, or has been away for a week. A forgotten
node can be started again, and is known again then.")]
    Forget(NodeName),
    /// Release the tasks of a powered-off node without waiting for its fence
    #[command(after_help = "\
Use this command only after you have made sure that the machine is powered off.
taskd cannot check that. If the node is only disconnected, or only its daemon
has died, its tasks still run: they then run twice at the same time, and their
locks have two holders.

Every unfinished attempt on the node counts as lost, including attempts with
processes that the node could not kill. Their locks are freed, and each task
continues as its --on-lost policy specifies. Virtual IPs are not affected.

The command is rejected while the node is a member or sends heartbeats, which
lasts for some seconds after it loses power. Repeating the command is safe. If
the node returns, it terminates the released attempts and takes new tasks.")]
    Release(NodeName),
}

#[derive(Debug, Args)]
pub(crate) struct NodeName {
    /// Node's name
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Node's name
    #[arg(value_name = "NODE")]
    pub(crate) node: NodeId,
    /// Time that running tasks may go on; then they are ended and run elsewhere [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) deadline: Option<Duration>,
    /// Treatment of running tasks: `wait` lets them end, `requeue` ends them and runs them elsewhere at once
    #[arg(long, value_enum, default_value_t = Tasks::Wait, value_name = "POLICY")]
    pub(crate) tasks: Tasks,
    /// Reason, shown in the cluster's status
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Accept a node that the cluster does not know at the moment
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

Running tasks go on. Submissions are accepted and wait, and so do the ticks of
schedules; queue timeouts keep counting. The pause lasts until `taskd cluster
resume`, also when the leader changes. Virtual IPs are not affected.")]
pub(crate) struct PauseArgs {
    /// Reason, shown in the cluster's status
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

/// Limit the number and size of tasks of one kind.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, none is renamed or removed):
  list      {\"quotas\": [{\"kind\", \"quota\": {\"running\", \"per_node\", \"queued\",
             \"bytes\"}, \"running\", \"queued\", \"bytes\"}…]}
  set, remove  as taskd node drain")]
pub(crate) struct QuotaArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: QuotaCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List quotas and their use
    List,
    /// Set limits for a kind; limits that are not given stay as they are
    #[command(after_help = "\
Examples:
  taskd quota set exec --running 20 --per-node 4
  taskd quota set scrub --queued 1000 --bytes 64MiB
  taskd quota remove scrub

Tasks above --running or --per-node wait. Submissions above --queued or --bytes
are refused; ticks of schedules wait until there is room.")]
    Set(SetQuotaArgs),
    /// Remove the limits of a kind
    Remove(KindName),
}

#[derive(Debug, Args)]
pub(crate) struct KindName {
    /// Kind of task: exec, sleep, noop, or one that the nodes register
    #[arg(value_name = "KIND")]
    pub(crate) kind: String,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = ["running", "per_node", "queued", "bytes"])]
pub(crate) struct SetQuotaArgs {
    /// Kind of task: exec, sleep, noop, or one that the nodes register
    #[arg(value_name = "KIND")]
    pub(crate) kind: String,
    /// Number of attempts that may run at a time in the whole cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    running: Option<u32>,
    /// Number of attempts that may run at a time on one node
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    per_node: Option<u32>,
    /// Number of tasks that may wait; further ones are refused
    #[arg(long, value_name = "N")]
    queued: Option<u64>,
    /// Payload of all waiting and running tasks in bytes, for example 64MiB; further tasks are refused
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    bytes: Option<u64>,
}

impl SetQuotaArgs {
    pub(crate) fn quota(&self) -> Quota {
        let Self { kind: _, running, per_node, queued, bytes } = self;
        Quota { running: *running, per_node: *per_node, queued: *queued, bytes: *bytes }
    }
}
