//! The whole configuration with its defaults, and the sections that are only data.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use proto::{DEFAULT_PORT, NodeId};
use serde::{Deserialize, Serialize};

use crate::{Access, Coordination, Http, Log, LogFormat, Node, Tls, Vip, VipBackend};

/// Data directory of a system service.
pub(crate) const DATA_DIR: &str = "/var/lib/taskd";

/// The whole configuration of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Config {
    /// Settings of this node.
    pub node: Node,
    /// Settings of who may use the node.
    pub access: Access,
    /// Settings of the encryption between machines.
    pub tls: Tls,
    /// Settings of health checks, metrics, the API as JSON, and the page.
    pub http: Http,
    /// The coordination service.
    pub coordination: Coordination,
    /// Settings of the leader election.
    pub election: Election,
    /// Settings of tasks that run commands.
    pub exec: Exec,
    /// Settings of the task database and of running tasks.
    pub tasks: Tasks,
    /// Settings of virtual IPs.
    pub vip: Vip,
    /// Settings of stopping.
    pub stop: Stop,
    /// Settings of the log. Only the `taskd` program uses them.
    pub log: Log,
}

/// Settings of the leader election.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Election {
    /// Upper bound on the number of nodes that are candidates for the leadership at the same time.
    pub eligible_max: usize,
    /// Time that the first candidate has to claim the leadership. After it, the next candidate may claim it.
    #[serde(with = "humantime_serde")]
    pub claim_grace: Duration,
    /// Time within which a newly elected leader has to start serving. Otherwise it resigns. It counts anew while the leader makes
    /// progress with reading the task log, within a bound.
    #[serde(with = "humantime_serde")]
    pub serve_deadline: Duration,
    /// Time that a node stays out of the election after it failed as the leader. Doubles with each further failure.
    #[serde(with = "humantime_serde")]
    pub hold_down: Duration,
    /// Upper bound on the time that a node stays out of the election after failures.
    #[serde(with = "humantime_serde")]
    pub hold_down_max: Duration,
    /// Lets the next leader read the task log before the present leader hands over, which shortens the handover.
    pub head_start: bool,
}

/// Settings of tasks that run commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exec {
    /// Permits tasks of the kind `exec`.
    pub allow: bool,
    /// User as whom commands run that name nobody, by name or number. Requires a node that runs as root, or as that user.
    /// Default: the node's own user.
    pub user: Option<String>,
    /// Names of further users as whom tasks may ask to run. Requires a node that runs as root.
    pub users: Vec<String>,
    /// Gives a command that runs as `user`, or as one of `users`, that user's supplementary groups.
    pub supplementary_groups: bool,
    /// Directory with a file for each secret that commands can get. Default: commands get no secrets.
    pub secrets: Option<PathBuf>,
    /// Gives each task a PID namespace, so that all processes of the task end together with its supervisor.
    pub pid_namespace: PidNamespace,
    /// Permits tasks to run without a PID namespace. Such tasks can see and signal all processes of the machine.
    pub machine_processes: bool,
}

/// Use of PID namespaces for tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PidNamespace {
    /// Uses PID namespaces if the kernel permits it.
    Auto,
    /// Never uses PID namespaces.
    Never,
}

/// Settings of the task database and of running tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tasks {
    /// Time for which a node keeps running tasks without contact to the leader. After it, the node ends these tasks, and they run
    /// again on other nodes.
    #[serde(with = "humantime_serde")]
    pub fence_after: Duration,
    /// Upper bound on how far the clocks of two machines drift apart within `fence_after`.
    #[serde(with = "humantime_serde")]
    pub drift: Duration,
    /// Interval of a node's heartbeats to the leader.
    #[serde(with = "humantime_serde")]
    pub heartbeat: Duration,
    /// Time between SIGTERM and SIGKILL when a running task has to end.
    #[serde(with = "humantime_serde")]
    pub kill_grace: Duration,
    /// Upper bound on the stored output of one attempt, in bytes.
    pub output_bytes_max: u64,
    /// Time for which a node keeps the output of an ended attempt.
    #[serde(with = "humantime_serde")]
    pub output_retention_age: Duration,
    /// Upper bound on the output of ended attempts that a node keeps, in bytes altogether.
    pub output_retention_bytes: u64,
    /// Number of ended attempts whose output a node keeps.
    pub output_retention_count: usize,
    /// Number of tasks that may be waiting or running at a time.
    pub queue_tasks_max: usize,
    /// Waiting time after which a task's priority counts as one point higher, so that tasks with a low priority get their turn.
    /// Zero switches this off.
    #[serde(with = "humantime_serde")]
    pub priority_ageing: Duration,
    /// Largest accepted difference between this node's wall clock and the coordination service's clock. A node with a larger
    /// difference leads only if no other node can, because the leader's clock drives the schedules.
    #[serde(with = "humantime_serde")]
    pub clock_offset_max: Duration,
    /// Number of finished tasks that are kept.
    pub retention_count: usize,
    /// Time that a finished task is kept.
    #[serde(with = "humantime_serde")]
    pub retention_age: Duration,
    /// Upper bound on the space that finished tasks use in the task log, in bytes, including large payloads. Values above half of
    /// `log_bytes_budget` have no further effect.
    pub retention_bytes: u64,
    /// Number of failed tasks that are kept although `retention_count` or `retention_age` would remove them. Together with the
    /// kept runs of schedules, they use at most half of `retention_bytes`.
    pub failed_retention_count: usize,
    /// Time for which a failed task is kept, even if `retention_count` or `retention_age` would remove it.
    #[serde(with = "humantime_serde")]
    pub failed_retention_age: Duration,
    /// Number of finished runs that are kept for each schedule, whatever their age.
    pub schedule_retention_count: usize,
    /// Time after a task's end in which its idempotency key still returns that task instead of creating a new one.
    #[serde(with = "humantime_serde")]
    pub idempotency_retention: Duration,
    /// Number of idempotency keys that are kept after their tasks were removed.
    pub idempotency_count: usize,
    /// Number of purged tasks whose id and final state are retained. They use at most a sixteenth of `log_bytes_budget`.
    pub state_retention_count: usize,
    /// Time after a task has finished for which its id and final state are retained.
    #[serde(with = "humantime_serde")]
    pub state_retention_age: Duration,
    /// Shell command that runs as a task when a task fails that has no `on_failure` command of its own. Only the leader's setting
    /// counts.
    pub on_failure: Option<String>,
    /// Number of retries of an `on_failure` command, whether it is set here or in the task.
    pub on_failure_retries: u32,
    /// Treatment of running tasks when this node stops.
    pub on_stop: OnStop,
    /// Extra time beyond `fence_after` for which tasks keep running while the daemon restarts, with [`OnStop::Leave`]. At most 10
    /// minutes.
    #[serde(with = "humantime_serde")]
    pub restart_extension: Duration,
    /// Upper bound on the time that a stop waits for running tasks, with [`OnStop::Drain`].
    #[serde(with = "humantime_serde")]
    pub drain_deadline: Duration,
    /// Upper bound on the size of the task log in the coordination service, in bytes. Outdated entries do not count. When the log
    /// is full, new tasks are refused.
    pub log_bytes_budget: u64,
    /// Space for the task log beyond `log_bytes_budget`, in bytes, that is reserved for recording the results of tasks.
    pub log_bytes_reserve: u64,
}

/// Treatment of running tasks when their node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnStop {
    /// Commands keep running while the daemon restarts, and the new daemon takes them over. Tasks inside of the node's process
    /// end, and run again on other nodes.
    Leave,
    /// The node accepts no new tasks, and stops when its running tasks have ended or `tasks.drain_deadline` is over.
    Drain,
    /// Running tasks are ended at once, and run again on other nodes.
    Kill,
}

/// Settings for stopping the node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stop {
    /// Upper bound on the duration of a stop. After it, the process ends even if parts of the node still run.
    #[serde(with = "humantime_serde")]
    pub deadline: Duration,
}

impl Config {
    /// Returns the configuration of node `id` in the cluster behind `hosts` (`HOST:PORT,HOST:PORT[/ROOT]`), with defaults
    /// for everything else.
    ///
    /// Virtual IPs are off, unlike in the result of [`load`](crate::load()), where they are [`VipBackend::Auto`]: a process that embeds a
    /// node must not change its machine's addresses unasked. To switch them on, set [`vip`](Self::vip) and pass the guard's
    /// program to `Builder::vip_guard`. For the same reason there is no Unix socket and no HTTP port.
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
                secrets: None,
                pid_namespace: PidNamespace::Auto,
                machine_processes: false,
            },
            tasks: Tasks {
                fence_after: Duration::from_secs(30),
                drift: Duration::from_secs(1),
                heartbeat: Duration::from_secs(1),
                kill_grace: Duration::from_secs(2),
                output_bytes_max: 64 << 20,
                output_retention_age: Duration::from_secs(30 * 24 * 60 * 60),
                output_retention_bytes: 1 << 30,
                output_retention_count: 10_000,
                queue_tasks_max: 1_000_000,
                priority_ageing: Duration::from_secs(60),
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
            vip: Vip::new(VipBackend::Off),
            stop: Stop { deadline: Duration::from_secs(5) },
            log: Log { format: LogFormat::Human, level: "info".to_owned() },
        }
    }

    /// Returns the configuration of node `id` with an embedded coordination service and defaults for everything else.
    pub fn embedded(id: NodeId) -> Self {
        let mut config = Self::new(id, "");
        (config.coordination.hosts, config.coordination.embedded) = (None, true);
        config
    }
}
