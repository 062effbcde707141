//! `taskd vip` and `taskd config`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use proto::NodeId;
use proto::vip::{ServiceName, VipOrder};

use super::Common;
use super::values::{duration, path};

/// List virtual IPs and move them between nodes.
///
/// A service is a group of addresses that move together. Define services with `taskd config`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  list     {\"revision\", \"services\": [SERVICE…], \"nodes\": [NODE…],
            \"drained\": {NODE: {\"since_ms\", \"why\"}…},
            \"events\": [{\"at_ms\", \"service\", \"what\"}…], \"answered_by\",
            \"notes\": [SENTENCE…]}
  show     SERVICE
  why      {\"service\", \"state\", \"reasons\": [SENTENCE…], \"remedy\"}
  move, release, drain, undrain
           {\"done\": SENTENCE}
  SERVICE  {\"service\", \"state\": \"held\"|\"dry_run\"|\"taking\"|\"blocked\"|
            \"down\"|\"disabled\"|\"unknown\",
            \"vips\": [{\"address\", \"interface\"}…], \"holder\",
            \"since_ms\", \"order\": [NODE…], \"why\", \"trouble\", \"remedy\",
            \"nodes\": {NODE: LOCAL…}}
  LOCAL    {\"unfit\", \"phase\": \"idle\"|\"waiting\"|\"probing\"|\"held\"|
            \"blocked\"|\"releasing\", \"since_ms\", \"note\",
            \"conflict\": {\"address\", \"mac\", \"interface\"} or null}
  NODE     {\"node\", \"incarnation\", \"backend\": \"netlink\"|\"dry_run\",
            \"why_dry\", \"unreadable\", \"stopping\", \"labels\",
            \"services\": {SERVICE: LOCAL…}}
Times are in milliseconds since the Unix epoch.")]
pub(crate) struct VipArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: VipCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum VipCommand {
    /// List services with their state, holder and problems
    List,
    /// Show a service and its state on each node
    Show(Service),
    /// Explain why a service is in its current state and how to change it
    Why(Service),
    /// Move a service to another node
    #[command(after_help = "\
Examples:
  taskd vip move iscsi --to n2
  taskd vip move iscsi

A service with failback = true returns to a more preferred node after its
hold-down period. If the response is lost (exit code 6), run
`taskd vip why SERVICE` to see whether the service has moved. The command is
safe to repeat with --to. Without --to, repeating it moves the service again.")]
    Move(MoveArgs),
    /// Release a service from its holder, even if no other node can take over
    #[command(after_help = "\
During the hold-down period, the service returns to the node only if the other
nodes become ineligible. If no other node is eligible at the time of the release,
the service stays down for the hold-down period. To bring it back immediately,
run `taskd vip move SERVICE --to NODE`.")]
    Release(Service),
    /// Move all virtual IPs off a node, for example before maintenance
    #[command(after_help = "\
Examples:
  taskd vip drain n1 --why 'kernel update'
  taskd vip undrain n1

The command returns before the services have moved. Do not reboot the node until
`taskd vip list` no longer shows it as a holder. If no other node is eligible
for a service, `taskd vip why` reports this. The drain persists across node
restarts until you run `taskd vip undrain`. The command does not require a
leader.")]
    Drain(DrainArgs),
    /// Allow a drained node to hold services again
    Undrain(UndrainArgs),
}

#[derive(Debug, Args)]
pub(crate) struct Service {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub(crate) service: ServiceName,
}

impl Service {
    pub(crate) fn release(&self) -> VipOrder {
        VipOrder::Release { service: self.service.clone() }
    }
}

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    service: Service,
    /// Node to move the service to [default: the next eligible node]
    #[arg(long, value_name = "NODE")]
    to: Option<NodeId>,
}

impl MoveArgs {
    pub(crate) fn order(&self) -> VipOrder {
        VipOrder::Move { service: self.service.service.clone(), to: self.to.clone() }
    }
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    node: NodeId,
    /// Reason for the drain, shown in the status
    #[arg(long, value_name = "TEXT", default_value = "")]
    why: String,
}

impl DrainArgs {
    pub(crate) fn order(&self) -> VipOrder {
        VipOrder::Drain { node: self.node.clone(), why: self.why.clone() }
    }
}

#[derive(Debug, Args)]
pub(crate) struct UndrainArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    node: NodeId,
}

impl UndrainArgs {
    pub(crate) fn order(&self) -> VipOrder {
        VipOrder::Undrain { node: self.node.clone() }
    }
}

/// Manage the cluster configuration: virtual IPs, schedules, jobs, quotas and notifications.
///
/// The cluster configuration is versioned and stored in the coordination service, and every node applies the latest revision. It
/// is separate from the node configuration file (`taskd serve --config`), which only `check` accepts.
#[derive(Debug, Args)]
#[command(after_help = "\
Example file:
  [service.iscsi]
  vips = [{ address = \"172.0.20.241/24\", interface = \"storage\" }]
  preferred = [\"n1\", \"n2\"]

  [[service.iscsi.check]]
  tcp = \"127.0.0.1:3260\"

  [schedule.nightly]
  cron = \"30 3 * * *\"
  command = [\"backup\", \"--all\"]

  [quota.exec]
  running = 20

`interface` is an interface name, or a role that each node maps to a local
interface in the [vip.interfaces] section of its configuration file.")]
#[command(after_long_help = "\
Example file, showing the default for every service key:
  [service.iscsi]
  vips = [{ address = \"172.0.20.241/24\", interface = \"storage\" }]
  enabled = true            # if false, no node holds the service
  preferred = []            # preferred holders, most preferred first
  #priority = { n1 = 150 }  # the only eligible nodes; the highest wins
  labels = {}               # labels that a node must have in node.labels
  failback = false          # if true, return to a more preferred node
  failback_delay = \"0s\"     # time for which that node must rank higher first
  #spread = \"GROUP\"         # spread services of a group across nodes
  hold_down = \"10s\"         # time to skip a node after it loses the service
  takeover_grace = \"2s\"     # time to wait for the addresses of a holder
                            # that did not release them to be removed
  reset_connections = false # if true, a new holder resets old TCP connections
  routes = []               # such as { to = \"10.1.0.0/16\", via = \"10.0.0.1\" }

  [[service.iscsi.check]]   # repeatable; the carrier is always checked
  tcp = \"127.0.0.1:3260\"    # or: script = [PROGRAM, ARG…], process = NAME,
                            # carrier = INTERFACE; a script runs only on nodes
                            # that set vip.scripts = true
  interval = \"1s\"
  timeout = \"1s\"
  fall = 2                  # consecutive failures to become unhealthy
  rise = 2                  # consecutive successes to become healthy
  weight = 0                # if not 0, changes the priority instead: if
                            # negative while failing, if positive while passing
  #nodes = [\"n1\"]           # run only on these nodes

  [[service.iscsi.hook]]    # repeatable; requires vip.scripts = true
  on = \"fault\"              # or: take, release, standby, stop
  script = [\"/usr/local/bin/alert\"]
  timeout = \"10s\"

  [schedule.nightly]        # keys are the flags of `taskd schedule add`
  cron = \"30 3 * * *\"
  tz = \"UTC\"
  misfire = \"once\"
  misfire_grace = \"1m\"
  overlap = \"allow\"
  command = [\"backup\", \"--all\"]   # or: kind = KIND, payload = TEXT or { … }
  env = { LANG = \"C\" }     # repeatable flags are tables or lists: labels,
  locks = [\"volume/v1\"]    # secrets, limits; locks, require, prefer, avoid
  #paused = true            # if omitted, set by `taskd schedule pause`

  [job.backup]              # see docs/concepts/jobs.md
  params.volume = \"v1\"
  step.copy = { command = [\"copy\", \"{volume}\"] }
  step.check = { command = [\"check\", \"{volume}\"], after = [\"copy\"] }

  [quota.exec]              # keys are the flags of `taskd quota set`
  running = 20              # omitted limits are unlimited
  bytes = \"64MiB\"

`interface` is an interface name, or a role that each node maps to a local
interface in the [vip.interfaces] section of its configuration file.

[notify.NAME] sections define notification targets; see
docs/guides/notifications.md.

Manually added schedules and quotas are left unchanged unless a file defines
them.

With -o json (stable: fields may be added, but are never renamed or removed):
  check    {\"services\", \"addresses\", \"schedules\", \"quotas\", \"jobs\",
            \"notification_targets\", \"warnings\": [LINE…]}
  diff     {\"revision\", \"changes\": [LINE…], \"warnings\": [LINE…]}
  apply    {\"revision\", \"changes\": [LINE…], \"warnings\": [LINE…]}
           diff and apply: \"pending\": TEXT if not yet fully applied
  export   {\"revision\", \"text\"}
  history  [{\"revision\", \"applied_ms\", \"by\", \"bytes\"}…]
  history --show  {\"revision\", \"applied_ms\", \"by\", \"text\"}")]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a cluster configuration, node configuration or access rules file without contacting a node
    Check(CheckArgs),
    /// Show the changes that applying a file would make; exits with code 1 if there are any, or 2 on error
    Diff(FileArgs),
    /// Apply a file as the cluster configuration and show the changes
    #[command(after_help = "\
Examples:
  taskd config diff vips.toml
  taskd config apply vips.toml
  taskd config apply vips.toml --expect 7
  taskd config apply cluster.d/
  taskd config history --show 6 > old.toml && taskd config apply old.toml

The command fails without making changes if another file is applied concurrently,
or if the current revision does not match --expect. It also fails if the file
omits services, schedules or quotas from the current configuration, unless
--remove is given. Use --expect any to replace an unreadable configuration.

Manual changes made since the last apply are reverted to match the file. If the
cluster has no leader, virtual IP changes take effect immediately, and schedule
and quota changes take effect once a leader is elected. Scheduled tasks are owned
by the user who applies the file.")]
    Apply(ApplyArgs),
    /// Print the current configuration, including manually added schedules and quotas
    #[command(after_help = "\
Examples:
  taskd config export > cluster.toml
  taskd config diff cluster.toml")]
    Export,
    /// List the stored revisions, newest first, or print one with --show
    History(HistoryArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// Configuration file, or a directory of .toml files
    #[arg(value_name = "FILE", value_parser = path())]
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    pub(crate) file: FileArgs,
    /// Session timeout of the cluster (coordination.session_timeout)
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = duration)]
    pub(crate) session_timeout: Duration,
    /// Tick time of the ZooKeeper ensemble (coordination.tick)
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    pub(crate) tick: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Configuration file, or a directory of .toml files
    #[arg(value_name = "FILE", value_parser = path())]
    pub(crate) file: PathBuf,
    /// Apply only if this is the current revision. Use 0 to require that no configuration exists, or `any` to replace any
    /// revision, even an unreadable one
    #[arg(long, value_name = "REV")]
    pub(crate) expect: Option<Expect>,
    /// Remove services, schedules, jobs and quotas that are in the current configuration but not in the file
    #[arg(long)]
    pub(crate) remove: bool,
    /// Apply the file even if it leaves a held service without an eligible node, which takes its addresses down
    #[arg(long)]
    pub(crate) force: bool,
}

/// Condition on the revision of the cluster's configuration that `config apply` may replace.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expect {
    Any,
    Revision(u64),
}

impl FromStr for Expect {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "any" => Ok(Self::Any),
            number => number
                .parse()
                .map(Self::Revision)
                .map_err(|_| "expected a revision number or `any`".to_owned()),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Print the text of this revision
    #[arg(long, value_name = "REV")]
    pub(crate) show: Option<u64>,
}
