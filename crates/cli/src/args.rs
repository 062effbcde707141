//! Grammar of the command line, and its help texts.

mod audit;
mod cert;
mod cluster;
mod coordination;
mod doctor;
mod documents;
mod events;
mod history;
mod operate;
mod schedule;
mod task;
mod token;
mod values;
mod vip;
mod work;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use client::Addresses;

pub(super) use self::audit::AuditArgs;
pub(super) use self::cert::{
    CaArgs, CertArgs, CertCommand, ClientCertArgs, MakeArgs, NodeCertArgs, ShowCertArgs,
};
pub(super) use self::cluster::{
    AcceptRollbackArgs, ClusterArgs, ClusterCommand, FinishUpgradeArgs, HandoverArgs, PriorityArgs,
};
pub(super) use self::coordination::{CoordinationArgs, CoordinationCommand, SetupArgs};
pub(super) use self::doctor::DoctorArgs;
pub(super) use self::documents::{CompletionsArgs, ManArgs};
pub(super) use self::events::EventsArgs;
pub(super) use self::history::{
    DbArgs, DbCommand, DumpArgs, ListArgs, ManyArgs, ProtectArgs, ShowArgs, SnapshotArgs, SnapshotCommand,
    StoreArgs,
};
pub(super) use self::operate::{
    DrainArgs, NodeArgs, NodeCommand, PauseArgs, QuotaArgs, QuotaCommand, SetQuotaArgs, Tasks,
};
pub(super) use self::schedule::{AddArgs, ScheduleArgs, ScheduleCommand};
pub(super) use self::task::{
    CancelArgs, LogsArgs, RetryArgs, SubmitArgs, TaskArgs, TaskCommand, TaskId, WaitArgs,
};
pub(super) use self::token::{NewTokenArgs, TokenArgs, TokenCommand};
use self::values::{duration, path};
pub(super) use self::vip::{ApplyArgs, CheckArgs, ConfigArgs, ConfigCommand, Expect, VipArgs, VipCommand};
pub(super) use self::work::{Value, WorkArgs};

use crate::exit;

const EXAMPLES: &str = "\
Examples:
  taskd serve --config /etc/taskd/taskd.toml
  taskd serve --embedded --allow-exec     # one machine, nothing else needed
  taskd coordination setup --members 10.0.0.1,10.0.0.2,10.0.0.3
  taskd task submit --wait -- sha256sum /etc/os-release
  taskd task list --state failed
  taskd schedule add nightly --cron '30 3 * * *' -- backup
  taskd task logs -f 3f2a
  taskd cluster status
  taskd doctor
  taskd config apply vips.toml
  taskd vip list

";

/// Durable tasks and virtual IPs for a cluster of Linux machines
#[derive(Debug, Parser)]
#[command(name = "taskd", version, subcommand_required = true, arg_required_else_help = true)]
#[command(after_help = "`taskd --help` explains the exit codes and shows examples.")]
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

With --embedded the node runs its own coordination service: everything on one
machine, and not highly available. For high availability, start a ZooKeeper
ensemble and name it with --coordination instead. Existing tasks are not
moved: wait until the queue is empty, and start with an empty data directory.

Every key of the file can be set in the environment too, as
TASKD_<SECTION>__<KEY>, for example TASKD_EXEC__ALLOW=true. Flags win over
the environment, which wins over the file. SIGTERM and SIGINT stop the node.

SIGHUP reloads the file. Some values apply at once: [vip] interfaces, on_take,
on_release and scripts, and node.labels for virtual IPs. The others apply at
the next start, and the log names them. An invalid file changes nothing.

Virtual IPs need CAP_NET_ADMIN and CAP_NET_RAW, but not root. Without these
the node makes a dry run: it takes part and reports what it would do.")]
    Serve(ServeArgs),
    /// Run a ZooKeeper-compatible coordination service for one machine, without Java
    #[command(after_help = "\
Examples:
  taskd keeper
  taskd keeper --private
  taskd keeper --data-dir ./keeper --listen 127.0.0.1:2182
  taskd serve --coordination 127.0.0.1:2181

The keeper is one server on one machine, and not highly available. While it is
down, no node leads and no new task starts; running tasks go on until their
fence. For high availability, start a ZooKeeper ensemble and name it with
--coordination instead. Existing tasks are not moved: wait until the queue is
empty, and start with empty data directories. ZooKeeper's clients and tools
work with the keeper, container nodes included. It refuses reconfig, quotas,
SASL and nodes with a time to live (TTL).

Nothing is encrypted. Anyone who can reach the port can read and change data
that ACLs do not protect: listen beyond 127.0.0.1 only on a trusted network.
With --private, the port is closed to this machine's other users: only root and
the user that runs the keeper are served. Run the nodes as one of them.

Acknowledged writes are on the disk. SIGTERM and SIGINT stop the keeper; a
second signal ends it at once, without losing acknowledged writes.")]
    Keeper(KeeperArgs),
    /// Submit tasks, inspect them, wait for them
    Task(TaskArgs),
    /// Follow what happens: tasks, nodes, leaders, virtual IPs
    #[command(after_help = events::HELP)]
    Events(EventsArgs),
    /// Run tasks repeatedly, at the ticks of cron expressions
    Schedule(ScheduleArgs),
    /// Show the cluster's status, change the leader, pause tasks
    Cluster(ClusterArgs),
    /// Find misconfigurations of this machine and its cluster before they cause trouble
    Doctor(DoctorArgs),
    /// List nodes, and drain them of tasks
    Node(NodeArgs),
    /// Limit the number and size of tasks of one kind
    Quota(QuotaArgs),
    /// List virtual IPs, and move them between nodes
    Vip(VipArgs),
    /// Configure the whole cluster with one file: virtual IPs, schedules and quotas
    Config(ConfigArgs),
    /// Show who changed what, and who was refused
    Audit(AuditArgs),
    /// Set up ZooKeeper on the cluster's machines
    Coordination(CoordinationArgs),
    /// Make certificates for TLS between machines: the cluster's CA, nodes and clients
    Cert(CertArgs),
    /// Make bearer tokens, for callers over HTTP
    Token(TokenArgs),
    /// Inspect the task log in the coordination service, without any node
    Db(DbArgs),
    /// Save a cluster's state to a file, and restore it
    Snapshot(SnapshotArgs),
    /// Print a script that completes taskd's commands and flags in a shell
    #[command(after_help = "\
Examples:
  taskd completions bash >~/.local/share/bash-completion/completions/taskd
  taskd completions zsh >/usr/local/share/zsh/site-functions/_taskd
  taskd completions fish >~/.config/fish/completions/taskd.fish

Debian's package taskd-node has all three.")]
    Completions(CompletionsArgs),
    /// Write a manual page for each command
    #[command(after_help = "\
Examples:
  taskd man /usr/local/share/man/man1
  man taskd-task-submit

Debian's package taskd-node has the pages.")]
    Man(ManArgs),
}

#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// Configuration file; see etc/taskd.toml
    #[arg(long, value_name = "FILE", env = "TASKD_CONFIG", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// This node's name, unique in the cluster [default: the machine's host name]
    #[arg(long, value_name = "NAME")]
    pub(super) node_id: Option<String>,
    /// Address to listen on [default: 127.0.0.1:10601]
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen: Option<String>,
    /// ZooKeeper's servers, and the path for the cluster's data [default path: /taskd]
    #[arg(long, value_name = "HOSTS[/ROOT]")]
    pub(super) coordination: Option<String>,
    /// Run the coordination service inside this node, on 127.0.0.1:2181: for one machine, not highly available
    #[arg(long, conflicts_with = "coordination")]
    pub(super) embedded: bool,
    /// Directory for identity and output [default: /var/lib/taskd, or ~/.local/state/taskd if that directory is not yours]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(super) data_dir: Option<PathBuf>,
    /// Run commands as tasks (kind exec), as this user
    #[arg(long)]
    pub(super) allow_exec: bool,
    /// Let everybody who reaches this node do everything. A new node without a --config file is private otherwise: only root and
    /// this user submit and change, other users of this machine look
    #[arg(long)]
    pub(super) open: bool,
    /// Address for HTTP: health checks, metrics, the API as JSON, the page; `off` for none [default: 127.0.0.1:10680 with
    /// --allow-exec and without a --config file, if that port is free, otherwise none]
    #[arg(long, value_name = "IP:PORT")]
    pub(super) http: Option<String>,
    /// Treatment of running tasks at a stop (SIGTERM). `leave`: they go on, and the next start adopts them, for upgrades;
    /// `drain`: the stop waits for them; `kill`: they end, and run elsewhere at once [default: kill]
    #[arg(long, value_name = "leave|drain|kill", value_parser = ["leave", "drain", "kill"])]
    pub(super) on_stop: Option<String>,
    /// User that commands run as if they would be root otherwise, because taskd is and the configuration has no exec.user
    #[arg(long, value_name = "USER")]
    pub(super) exec_user_default: Option<String>,
    /// Print the resulting configuration and exit
    #[arg(long)]
    pub(super) print_config: bool,
}

#[derive(Debug, Args)]
pub(super) struct KeeperArgs {
    /// Directory for the data [default: keeper in /var/lib/taskd, or in ~/.local/state/taskd if that directory is not yours]
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(super) data_dir: Option<PathBuf>,
    /// Address to listen on; beyond loopback only with --insecure
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:2181")]
    pub(super) listen: SocketAddr,
    /// Permit listening beyond loopback, although nothing is encrypted: for trusted networks
    #[arg(long)]
    pub(super) insecure: bool,
    /// Serve only root and this user; otherwise every user of this machine can read and change all tasks
    #[arg(long)]
    pub(super) private: bool,
    /// Unit of session timeouts, which are 2 to 20 ticks; use the same value as the nodes' coordination.tick
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    pub(super) tick: Duration,
    /// Number of clients that may be connected at a time
    #[arg(long, value_name = "N", default_value_t = 4_096)]
    pub(super) connections_max: usize,
    /// Format of log lines on stderr
    #[arg(long, value_enum, default_value_t = Lines::Human, value_name = "FORMAT", env = "TASKD_LOG__FORMAT")]
    pub(super) log_format: Lines,
    /// Levels to log: error, warn, info, debug, trace, or directives such as info,keeper=debug
    #[arg(long, value_name = "LEVEL", default_value = "info", env = "TASKD_LOG__LEVEL")]
    pub(super) log_level: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Lines {
    /// Text for people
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
        help = "Addresses of nodes, HOST:PORT or unix:PATH; the first one that answers is used\n\
                [default: 127.0.0.1:10601, or unix:/run/taskd/taskd.sock if a node answers there]"
    )]
    pub(super) addr: Option<Addresses>,
    /// Output format: `table` for people, `json` (stable) for scripts
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub(super) output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Text for people
    Table,
    /// Stable, for scripts
    Json,
}

/// Parses a task's id, or the first digits of an id. Hyphens are ignored.
fn parse_prefix(text: &str) -> Result<String, String> {
    let digits: String = text.trim().chars().filter(|c| *c != '-').map(|c| c.to_ascii_lowercase()).collect();
    if (4..=32).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err("a task's id is 32 hexadecimal digits; its first 4 or more will do if they are unique".to_owned())
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("use KEY=VALUE".to_owned()),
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
