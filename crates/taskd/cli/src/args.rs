//! Grammar of the command line, and its help texts.

mod archive;
mod audit;
mod cert;
mod cluster;
mod coordination;
mod doctor;
mod documents;
mod events;
mod history;
mod incident;
mod job;
mod machines;
mod maintenance;
mod operate;
mod schedule;
mod task;
mod token;
mod values;
mod vip;
mod work;
mod worker;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use client::Addresses;

pub(super) use self::archive::{AdoptArgs, ArchiveArgs, ArchiveCommand, TrendsArgs};
pub(super) use self::audit::AuditArgs;
pub(super) use self::cert::{
    CaArgs, CertArgs, CertCommand, ClientCertArgs, MakeArgs, NodeCertArgs, ShowCertArgs,
};
pub(super) use self::cluster::{
    AcceptRollbackArgs, ClusterArgs, ClusterCommand, ClusterStatusArgs, FinishUpgradeArgs, HandoverArgs,
    PriorityArgs,
};
pub(super) use self::coordination::{CoordinationArgs, CoordinationCommand, SetupArgs};
pub(super) use self::doctor::DoctorArgs;
pub(super) use self::documents::{CompletionsArgs, ManArgs};
pub(super) use self::events::EventsArgs;
pub(super) use self::history::{
    DbArgs, DbCommand, DumpArgs, ListArgs, ManyArgs, ProtectArgs, ShowArgs, SnapshotArgs, SnapshotCommand,
    StoreArgs,
};
pub(super) use self::incident::{FailureCommand, GroupArgs, KindCommand};
pub(super) use self::job::{
    JobArgs, JobCommand, ResumeArgs, RunArgs, RunName, RunsArgs, StatusArgs, StepLogsArgs,
};
pub(super) use self::machines::{MachineCommand, RunOptions};
pub(super) use self::maintenance::{MaintenanceArgs, MaintenanceCommand, NodeWait};
pub(super) use self::operate::{
    DrainArgs, NodeArgs, NodeCommand, PauseArgs, QuotaArgs, QuotaCommand, SetQuotaArgs, Tasks,
};
pub(super) use self::schedule::{
    AddArgs, BackfillArgs, ScheduleArgs, ScheduleCommand, ScheduleLogsArgs, UpcomingArgs,
};
pub(super) use self::task::{
    AckArgs, CancelArgs, LogsArgs, RetryArgs, SendArgs, SignalArgs, SubmitArgs, TaskArgs, TaskCommand,
    TaskId, ValueArgs, WaitArgs, WakeArgs,
};
pub(super) use self::token::{InstallTokenArgs, NewTokenArgs, TokenArgs, TokenCommand};
use self::values::{duration, path};
pub(super) use self::vip::{ApplyArgs, CheckArgs, ConfigArgs, ConfigCommand, Expect, VipArgs, VipCommand};
pub(super) use self::work::{Value, WorkArgs};
pub(super) use self::worker::{WorkerArgs, WorkerCommand};

use crate::exit;

const EXAMPLES: &str = "\
Examples:
  taskd serve --config /etc/taskd/taskd.toml
  taskd serve --embedded --allow-exec     # single machine, no ZooKeeper
  taskd cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
  taskd task submit --wait -- sha256sum /etc/os-release
  taskd task list --state failed
  taskd task list --history --since 2026-12-22 --until 2026-12-23
  taskd schedule add nightly --cron '30 3 * * *' -- backup
  taskd job run backup --param volume=v2 --wait
  taskd task logs -f 3f2a
  taskd cluster status
  taskd doctor
  taskd config apply vips.toml
  taskd vip list

";

/// Durable tasks and virtual IPs for a cluster of Linux machines
#[derive(Debug, Parser)]
#[command(name = "taskd", version, subcommand_required = true, arg_required_else_help = true)]
#[command(after_help = "Run `taskd --help` for exit codes and examples.")]
#[command(after_long_help = format!("{EXAMPLES}{}", exit::HELP))]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a node
    #[command(after_help = "\
Examples:
  taskd serve --embedded --allow-exec
  taskd serve --node-id n1 --coordination zk1:2181,zk2:2181/taskd

With --embedded, the node runs its own coordination service. This is a
single-machine setup and is not highly available. For high availability, start
a ZooKeeper ensemble and pass it with --coordination instead. To migrate
existing tasks, see docs/guides/grow-a-cluster.md.

Every configuration key can also be set in the environment as
TASKD_<SECTION>__<KEY>, for example TASKD_EXEC__ALLOW=true. Flags override the
environment, and the environment overrides the file.

On a terminal, the node prints a short message and then only warnings, unless
log.level or log.format is set.

SIGTERM and SIGINT stop the node. SIGHUP reloads the configuration file. Some
settings take effect immediately: [vip] interfaces, on_take, on_release and
scripts, and node.labels for virtual IPs. Changes that require a restart are
logged. If the file is invalid, the node keeps its current configuration.

Virtual IPs require CAP_NET_ADMIN and CAP_NET_RAW, but not root. Without these
capabilities, the node runs in dry-run mode: it participates in placement and
reports the changes it would make.")]
    Serve(ServeArgs),
    /// Run a single-machine, ZooKeeper-compatible coordination service (no Java required)
    #[command(after_help = "\
Examples:
  taskd keeper
  taskd keeper --private
  taskd keeper --data-dir ./keeper --listen 127.0.0.1:2182
  taskd serve --coordination 127.0.0.1:2181

The keeper is a single server and is not highly available. While it is down, the
cluster has no leader and no new tasks start; running tasks continue until they
are fenced. For high availability, start a ZooKeeper ensemble and pass it with
--coordination instead. To migrate existing tasks, see
docs/guides/grow-a-cluster.md.

The keeper works with ZooKeeper clients and tools and supports container nodes.
It does not support reconfig, quotas, SASL or TTL nodes.

Traffic is not encrypted. Anyone who can reach the port can read and modify data
that is not protected by ACLs, so listen on a non-loopback address only on a
trusted network. With --private, the keeper accepts connections only from root
and the user it runs as. Run the nodes as one of these users.

Writes are flushed to disk before they are acknowledged. SIGTERM and SIGINT stop
the keeper. A second signal terminates it immediately, without losing
acknowledged writes.")]
    Keeper(KeeperArgs),
    /// Submit, inspect and manage tasks
    Task(TaskArgs),
    /// Stream task, node, leader and virtual IP events
    #[command(after_help = events::HELP)]
    Events(EventsArgs),
    /// Run tasks on cron schedules
    Schedule(ScheduleArgs),
    /// Run jobs and inspect their runs
    Job(JobArgs),
    /// Show success rates, durations and queue waits over time
    Trends(TrendsArgs),
    /// Inspect and manage the archive of finished tasks, their output and the audit log
    Archive(ArchiveArgs),
    /// Create a cluster, show its status, transfer leadership, and pause or resume it
    Cluster(ClusterArgs),
    /// Check this machine and its cluster for configuration problems
    Doctor(DoctorArgs),
    /// List, drain and manage nodes
    Node(NodeArgs),
    /// Take a machine out of service, or return it
    Maintenance(MaintenanceArgs),
    /// List external workers and their backlog
    Worker(WorkerArgs),
    /// Pause or resume the tasks of one kind
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Kind {
        #[command(flatten)]
        common: Common,
        #[command(subcommand)]
        command: KindCommand,
    },
    /// List failures by error, and retry, cancel or acknowledge a group
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Failure {
        #[command(flatten)]
        common: Common,
        #[command(subcommand)]
        command: FailureCommand,
    },
    /// Limit the number and size of tasks of a given kind
    Quota(QuotaArgs),
    /// List virtual IPs and move them between nodes
    Vip(VipArgs),
    /// Manage the cluster configuration: virtual IPs, schedules, jobs, quotas and notifications
    Config(ConfigArgs),
    /// List and test notification targets
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Notify {
        #[command(flatten)]
        common: Common,
        #[command(subcommand)]
        command: crate::notify::Command,
    },
    /// Convert the configuration of cron or keepalived
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Import {
        #[command(subcommand)]
        command: crate::import::Command,
    },
    /// Show the audit log of changes and denied requests
    Audit(AuditArgs),
    /// Set up ZooKeeper on the cluster's machines
    Coordination(CoordinationArgs),
    /// Create and inspect TLS certificates for the cluster CA, nodes and clients
    Cert(CertArgs),
    /// Create bearer tokens for HTTP clients
    Token(TokenArgs),
    /// Inspect the task log directly in the coordination service
    Db(DbArgs),
    /// Save the cluster state to a file, or restore it
    Snapshot(SnapshotArgs),
    /// Print a shell completion script
    #[command(after_help = "\
Examples:
  taskd completions bash >~/.local/share/bash-completion/completions/taskd
  taskd completions zsh >/usr/local/share/zsh/site-functions/_taskd
  taskd completions fish >~/.config/fish/completions/taskd.fish

The taskd-node packages install all three scripts.")]
    Completions(CompletionsArgs),
    /// Generate a manual page for each command
    #[command(after_help = "\
Examples:
  sudo taskd man /usr/local/share/man/man1
  man taskd-task-submit

The taskd-node packages install these pages.")]
    Man(ManArgs),
}

#[derive(Clone, Debug, Args)]
pub(super) struct ServeArgs {
    /// Node configuration file; see docs/reference/configuration.md
    #[arg(long, value_name = "FILE", env = "TASKD_CONFIG", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// Name of this node, unique within the cluster [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(super) node_id: Option<String>,
    /// Address to listen on [default: 127.0.0.1:10601]
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen: Option<String>,
    /// ZooKeeper servers and the root path of the cluster's data [default path: /taskd]
    #[arg(long, value_name = "HOSTS[/ROOT]")]
    pub(super) coordination: Option<String>,
    /// Run an embedded coordination service on 127.0.0.1:2181 (single machine, not highly available)
    #[arg(long, conflicts_with = "coordination")]
    pub(super) embedded: bool,
    /// Directory for the node's identity and task output [default: /var/lib/taskd, or ~/.local/state/taskd if you do not own that
    /// directory]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(super) data_dir: Option<PathBuf>,
    /// Allow tasks that run commands (kind exec) as the current user
    #[arg(long)]
    pub(super) allow_exec: bool,
    /// Grant full access to every client that can reach this node. By default, a new node started without --config is private:
    /// root and the current user have full access, and other local users have read-only access
    #[arg(long)]
    pub(super) open: bool,
    /// HTTP address for health checks, metrics, the JSON API and the web UI, or `off` to disable HTTP [default: 127.0.0.1:10680
    /// with --allow-exec and without --config, if the port is free; otherwise off]
    #[arg(long, value_name = "IP:PORT")]
    pub(super) http: Option<String>,
    /// How to handle running tasks on SIGTERM: `leave` keeps them running across a restart (for upgrades), `drain`
    /// waits for them to finish, and `kill` terminates them so that they are immediately requeued to run on the remaining nodes
    /// [default: kill]
    #[arg(long, value_name = "leave|drain|kill", value_parser = ["leave", "drain", "kill"])]
    pub(super) on_stop: Option<String>,
    /// User to run commands as when taskd runs as root and exec.user is not set
    #[arg(long, value_name = "USER")]
    pub(super) exec_user_default: Option<String>,
    /// Print the effective configuration and exit
    #[arg(long)]
    pub(super) print_config: bool,
}

#[derive(Debug, Args)]
pub(super) struct KeeperArgs {
    /// Data directory [default: /var/lib/taskd/keeper, or ~/.local/state/taskd/keeper if you do not own /var/lib/taskd]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(super) data_dir: Option<PathBuf>,
    /// Address to listen on; a non-loopback address requires --insecure
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:2181")]
    pub(super) listen: SocketAddr,
    /// Allow listening on a non-loopback address without encryption; use only on trusted networks
    #[arg(long)]
    pub(super) insecure: bool,
    /// Accept connections only from root and the current user; by default, any local user can read and modify all tasks
    #[arg(long)]
    pub(super) private: bool,
    /// Base unit of session timeouts, which range from 2 to 20 ticks; use the same value as coordination.tick on the nodes
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    pub(super) tick: Duration,
    /// Maximum number of concurrent client connections
    #[arg(long, value_name = "N", default_value_t = 4_096)]
    pub(super) connections_max: usize,
    /// Format of the log written to stderr
    #[arg(long, value_enum, default_value_t = Lines::Human, value_name = "FORMAT", env = "TASKD_LOG__FORMAT")]
    pub(super) log_format: Lines,
    /// Log level: error, warn, info, debug, trace, or filter directives such as info,keeper=debug
    #[arg(long, value_name = "LEVEL", default_value = "info", env = "TASKD_LOG__LEVEL")]
    pub(super) log_level: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Lines {
    /// Human-readable text
    Human,
    /// One JSON object per line
    Json,
}

/// Flags of every command that talks to a node.
#[derive(Debug, Args)]
pub(super) struct Common {
    // The line break keeps the default in one piece.
    #[arg(
        long,
        global = true,
        env = "TASKD_ADDR",
        value_name = "ADDR[,ADDR…]",
        help = "Node addresses, as HOST:PORT or unix:PATH; the first node that responds is used\n\
                [default: 127.0.0.1:10601, or unix:/run/taskd/taskd.sock if a node responds there]"
    )]
    pub(super) addr: Option<Addresses>,
    /// Output format; use `json` in scripts
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub(super) output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Human-readable text
    Table,
    /// Stable JSON for scripts
    Json,
}

/// Parses a task's id, or the first digits of an id. Hyphens are ignored.
fn parse_prefix(text: &str) -> Result<String, String> {
    let digits: String = text.trim().chars().filter(|c| *c != '-').map(|c| c.to_ascii_lowercase()).collect();
    if (4..=32).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err("expected a task ID of 32 hexadecimal digits, or a unique prefix of at least 4 digits".to_owned())
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_grammar_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn prefixes() {
        assert_eq!(parse_prefix(" 0123-ABcd\r"), Ok("0123abcd".to_owned()));
        for bad in ["", "abc", "xyzw", &"0".repeat(33)] {
            assert!(parse_prefix(bad).is_err(), "{bad:?}");
        }
    }
}
