//! The whole configuration with its defaults, and the sections that are only data.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use proto::{DEFAULT_PORT, NodeId};
use serde::{Deserialize, Serialize};

use crate::{Access, Archive, Coordination, Http, Log, LogFormat, Node, Tls, Vip, VipBackend};

/// Data directory of a system service.
pub(crate) const DATA_DIR: &str = "/var/lib/taskd";

/// The complete configuration of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Config {
    /// Identity, addresses and capacity of this node.
    pub node: Node,
    /// Access control settings.
    pub access: Access,
    /// TLS settings for connections between machines.
    pub tls: Tls,
    /// HTTP settings for health checks, metrics, the JSON API and the web UI.
    pub http: Http,
    /// Coordination service settings.
    pub coordination: Coordination,
    /// Leader election settings.
    pub election: Election,
    /// Settings for tasks that run commands.
    pub exec: Exec,
    /// Task execution and storage settings.
    pub tasks: Tasks,
    /// Settings of the archive of finished tasks, their output and the audit log.
    #[serde(default)]
    pub archive: Archive,
    /// Virtual IP settings.
    pub vip: Vip,
    /// Shutdown settings.
    pub stop: Stop,
    /// Logging settings. Used only by the `taskd` binary.
    pub log: Log,
}

/// Leader election settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Election {
    /// Maximum number of nodes that are candidates for leadership at the same time.
    pub eligible_max: usize,
    /// Time that the first candidate has to claim leadership before the next candidate may claim it.
    #[serde(with = "crate::duration")]
    pub claim_grace: Duration,
    /// Time within which a newly elected leader must start serving, or resign. The deadline is extended, up to a limit, while
    /// the leader makes progress loading the task log.
    #[serde(with = "crate::duration")]
    pub serve_deadline: Duration,
    /// Time that a node is excluded from elections after it fails as leader. Doubles with each further failure.
    #[serde(with = "crate::duration")]
    pub hold_down: Duration,
    /// Maximum time that a node is excluded from elections after failures.
    #[serde(with = "crate::duration")]
    pub hold_down_max: Duration,
    /// Whether the next leader preloads the task log before a handover, to shorten the handover.
    pub head_start: bool,
}

/// Settings for tasks that run commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exec {
    /// Whether this node runs tasks of kind `exec`.
    pub allow: bool,
    /// Name or ID of the user that runs commands that do not specify one. The node must run as root or as that user. Defaults to
    /// the node's user.
    pub user: Option<String>,
    /// Names of additional users that tasks may run as. The node must run as root.
    pub users: Vec<String>,
    /// Whether a command that runs as `user`, or as one of `users`, gets that user's supplementary groups.
    pub supplementary_groups: bool,
    /// Whether the environment variables that supply the archive's credentials are removed from the environment of commands.
    #[serde(default)]
    pub withhold_archive_credentials: bool,
    /// Directory that contains one file per secret. By default, no secrets are available to commands.
    pub secrets: Option<PathBuf>,
    /// Whether each task runs in a PID namespace, so that all of its processes terminate with its supervisor.
    pub pid_namespace: PidNamespace,
    /// Whether tasks may opt out of the PID namespace. Such tasks can see and signal all processes on the machine.
    pub machine_processes: bool,
}

/// Whether tasks run in PID namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PidNamespace {
    /// Uses PID namespaces if the kernel permits it.
    Auto,
    /// Never uses PID namespaces.
    Never,
}

/// Task execution and storage settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tasks {
    /// How long a node keeps running tasks without contact with the leader. The node then terminates the tasks, and they run
    /// again on other nodes.
    #[serde(with = "crate::duration")]
    pub fence_after: Duration,
    /// Maximum disconnect tolerance that a task can request. At most 30 days; zero forbids tolerances. Only the leader's setting
    /// applies.
    #[serde(with = "crate::duration")]
    pub disconnect_tolerance_max: Duration,
    /// Maximum clock drift between two machines over `fence_after`.
    #[serde(with = "crate::duration")]
    pub drift: Duration,
    /// Interval between a node's heartbeats to the leader.
    #[serde(with = "crate::duration")]
    pub heartbeat: Duration,
    /// Time between SIGTERM and SIGKILL for a task without its own stop grace. When the fence expires, at most 2 s apply.
    #[serde(with = "crate::duration")]
    pub kill_grace: Duration,
    /// Maximum output stored per attempt, in bytes.
    pub output_bytes_max: u64,
    /// How long a node retains the output of a finished attempt.
    #[serde(with = "crate::duration")]
    pub output_retention_age: Duration,
    /// Maximum total size of the output of finished attempts that a node retains, in bytes.
    pub output_retention_bytes: u64,
    /// Maximum number of finished attempts whose output a node retains.
    pub output_retention_count: usize,
    /// Maximum total size of the workspaces of finished runs that a node retains, in bytes.
    pub workspace_retention_bytes: u64,
    /// Maximum number of waiting and running tasks. Kinds with a small backlog can together exceed it by one eighth.
    pub queue_tasks_max: usize,
    /// Waiting time that raises a task's effective priority by one point, to prevent starvation. Zero disables aging.
    #[serde(with = "crate::duration")]
    pub priority_ageing: Duration,
    /// Maximum number of aged tasks that start in a row while a task of a higher priority could start instead.
    /// Zero removes the limit. Only the leader's setting applies.
    pub priority_overtakes_max: u32,
    /// Maximum offset between this node's wall clock and the coordination service's clock. A node with a larger offset becomes
    /// leader only if no other node can, because schedules use the leader's clock.
    #[serde(with = "crate::duration")]
    pub clock_offset_max: Duration,
    /// Maximum number of finished tasks to retain.
    pub retention_count: usize,
    /// How long a finished task is retained.
    #[serde(with = "crate::duration")]
    pub retention_age: Duration,
    /// Maximum size of finished tasks in the task log, in bytes, including large payloads. Capped at half of `log_bytes_budget`.
    pub retention_bytes: u64,
    /// Number of failed tasks retained beyond `retention_count` and `retention_age`. Together with the retained runs of
    /// schedules, they use at most half of `retention_bytes`.
    pub failed_retention_count: usize,
    /// How long a failed task is retained, regardless of `retention_count` and `retention_age`.
    #[serde(with = "crate::duration")]
    pub failed_retention_age: Duration,
    /// Number of finished runs retained per schedule, regardless of age.
    pub schedule_retention_count: usize,
    /// How long after a task finishes its idempotency key still returns that task instead of creating a new one.
    #[serde(with = "crate::duration")]
    pub idempotency_retention: Duration,
    /// Maximum number of idempotency keys retained for purged tasks.
    pub idempotency_count: usize,
    /// Maximum number of purged tasks whose ID and final state are retained. They use at most one sixteenth of
    /// `log_bytes_budget`. Half as many aliases of merged submissions are retained in addition.
    pub state_retention_count: usize,
    /// How long after a task finishes its ID and final state are retained.
    #[serde(with = "crate::duration")]
    pub state_retention_age: Duration,
    /// Shell command that runs as a task when a task without its own `on_failure` command fails. Only the leader's setting
    /// applies.
    pub on_failure: Option<String>,
    /// Number of retries for an `on_failure` command, whether it is set here or on the task.
    pub on_failure_retries: u32,
    /// The policy for running tasks when this node stops.
    pub on_stop: OnStop,
    /// Time in addition to `fence_after` that tasks keep running while the daemon restarts, with [`OnStop::Leave`]. At most 10
    /// minutes.
    #[serde(with = "crate::duration")]
    pub restart_extension: Duration,
    /// Maximum time that shutdown waits for running tasks, with [`OnStop::Drain`].
    #[serde(with = "crate::duration")]
    pub drain_deadline: Duration,
    /// Maximum size of the task log in the coordination service, in bytes, excluding obsolete entries. New tasks are rejected
    /// when the log is full.
    pub log_bytes_budget: u64,
    /// Space beyond `log_bytes_budget` for accepted tasks and for kinds with a small backlog, in bytes.
    pub log_bytes_reserve: u64,
}

/// The policy for running tasks when their node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnStop {
    /// Commands keep running while the daemon restarts, and the new daemon adopts them. In-process tasks are terminated and run
    /// again on other nodes.
    Leave,
    /// The node accepts no new tasks, and stops when its running tasks have finished or `tasks.drain_deadline` expires.
    Drain,
    /// Running tasks are terminated immediately and run again on other nodes.
    Kill,
}

/// Shutdown settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stop {
    /// Maximum duration of a shutdown. The process then exits even if some components are still running.
    #[serde(with = "crate::duration")]
    pub deadline: Duration,
}

impl Config {
    /// Returns the default configuration for node `id` with the ZooKeeper servers `hosts` (`HOST:PORT,HOST:PORT[/ROOT]`).
    ///
    /// Virtual IPs are disabled, whereas [`load`](crate::load()) defaults to [`VipBackend::Auto`], because an application that
    /// embeds a node must opt in to changing the machine's addresses. To enable them, set [`vip`](Self::vip) and pass the guard
    /// executable to `Builder::vip_guard`. The Unix socket and the HTTP port are also disabled.
    pub fn new(id: NodeId, hosts: impl Into<String>) -> Self {
        Self {
            node: Node {
                id,
                listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT),
                advertise: None,
                socket: Some(PathBuf::new()),
                data_dir: PathBuf::from(DATA_DIR),
                labels: BTreeMap::new(),
                slots: None,
                insecure: false,
                eligible: true,
                priority: None,
                connections_max: 4_096,
            },
            access: Access::default(),
            tls: Tls::default(),
            http: Http::default(),
            coordination: Coordination { hosts: Some(hosts.into()), ..Coordination::default() }
                .settled(false),
            election: Election {
                eligible_max: 7,
                claim_grace: Duration::from_secs(1),
                serve_deadline: Duration::from_secs(10),
                hold_down: Duration::from_secs(5),
                hold_down_max: Duration::from_secs(300),
                head_start: true,
            },
            exec: Exec {
                allow: false,
                user: None,
                users: Vec::new(),
                supplementary_groups: false,
                withhold_archive_credentials: false,
                secrets: None,
                pid_namespace: PidNamespace::Auto,
                machine_processes: false,
            },
            tasks: Tasks {
                fence_after: Duration::from_secs(30),
                disconnect_tolerance_max: Duration::from_secs(24 * 60 * 60),
                drift: Duration::from_secs(1),
                heartbeat: Duration::from_secs(1),
                kill_grace: Duration::from_secs(2),
                output_bytes_max: 64 << 20,
                output_retention_age: Duration::from_secs(30 * 24 * 60 * 60),
                output_retention_bytes: 1 << 30,
                output_retention_count: 10_000,
                workspace_retention_bytes: 10 << 30,
                queue_tasks_max: 1_000_000,
                priority_ageing: Duration::from_secs(60),
                priority_overtakes_max: 1,
                clock_offset_max: Duration::from_secs(10),
                retention_count: 10_000,
                retention_age: Duration::from_secs(24 * 60 * 60),
                retention_bytes: 64 << 20,
                failed_retention_count: 10_000,
                failed_retention_age: Duration::from_secs(30 * 24 * 60 * 60),
                schedule_retention_count: 10,
                idempotency_retention: Duration::from_secs(24 * 60 * 60),
                idempotency_count: 100_000,
                state_retention_count: 500_000,
                state_retention_age: Duration::from_secs(24 * 60 * 60),
                on_failure: None,
                on_failure_retries: 5,
                on_stop: OnStop::Kill,
                restart_extension: Duration::from_secs(60),
                drain_deadline: Duration::from_secs(10 * 60),
                log_bytes_budget: 256 << 20,
                log_bytes_reserve: 32 << 20,
            },
            archive: Archive::default(),
            vip: Vip::new(VipBackend::Off),
            stop: Stop { deadline: Duration::from_secs(5) },
            log: Log { format: LogFormat::Human, level: "info".to_owned() },
        }
    }

    /// Returns the default configuration for node `id` with an embedded coordination service.
    pub fn embedded(id: NodeId) -> Self {
        let mut config = Self::new(id, "");
        (config.coordination.hosts, config.coordination.embedded) = (None, true);
        config
    }
}
