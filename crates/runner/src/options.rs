//! Configuration of a runner.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use failpoints::Failpoints;
use lifecycle::StallDetector;
use proto::runner::Boot;
use proto::{Incarnation, NodeId};

use crate::{LeaderLink, Metrics, Retention, Services};

/// The longest time between SIGTERM and SIGKILL before a fence. Attempts are terminated this long before their deadline, so a
/// longer time would shorten the outage that they survive.
const FENCE_GRACE_MAX: Duration = Duration::from_secs(2);
/// The longest time between SIGTERM and SIGKILL. It bounds the time for which a canceled attempt occupies its slot.
const STOP_GRACE_MAX: Duration = Duration::from_secs(3_600);

/// Configuration of a runner. [`Options::new`] has defaults for all fields but the required ones.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the node.
    pub node: NodeId,
    /// Address on which the node's RPC services listen.
    pub address: String,
    /// The daemon's current incarnation, chosen at random when it starts.
    pub incarnation: Incarnation,
    /// ID of the machine. Two machines have different IDs even if one of them runs from a copy of the other's disk.
    pub machine_id: String,
    /// The machine's current boot. If this is not set, the runner reads it from the operating system.
    pub boot: Option<Boot>,
    /// The node's data directory. The runner only uses `runner/` in it.
    pub data_dir: PathBuf,
    /// Number of attempts that may run at a time.
    pub slots: u32,
    /// Labels of the node.
    pub labels: BTreeMap<String, String>,
    /// Task services of the node, by kind.
    pub services: Services,
    /// The command that starts a shim, the process that supervises the processes of a task.
    pub shim: ShimProgram,
    /// Executes [`shim`](Self::shim) once, and forks all shims from that process. Otherwise each shim loads the binary again,
    /// which takes several times as long and more memory.
    pub fork_shims: bool,
    /// Upper bound on the stored output of one attempt, in bytes.
    pub output_bytes_max: u64,
    /// Limits on the stored output of acknowledged attempts.
    pub retention: Retention,
    /// Upper bound on the workspaces of finished runs together, in bytes. The most recently used one is retained in any case.
    pub workspace_retention_bytes: u64,
    /// Keeps output until the archive has confirmed it, even if its task was purged or it exceeds the retention limits of count
    /// and age. The limit of bytes still applies, and at most 50,000 attempts are kept for this reason.
    pub archives_output: bool,
    /// Time between SIGTERM and SIGKILL for tasks without a stop grace; at most 1 h. Before a fence, at most 2 s apply.
    pub kill_grace: Duration,
    /// Interval between two heartbeats.
    pub heartbeat: Duration,
    /// Upper bound on the time that a boot spends terminating the processes of an earlier daemon.
    pub leftovers_deadline: Duration,
    /// Adopts running attempts of an earlier daemon whose shims still respond, instead of terminating them.
    pub adopt: bool,
    /// Isolation of tasks in PID namespaces.
    pub pid_namespace: PidNamespace,
    /// Allows tasks to opt out of a PID namespace, so that they see the machine's processes.
    pub machine_processes: bool,
    /// Puts tasks without a PID namespace into a control group (version 2), if the daemon's own group is delegated to its user.
    pub control_groups: bool,
    /// Default user for commands, by name or ID; none = the daemon's user. While the user does not exist on the machine, or the
    /// daemon may not switch users, the node accepts no tasks.
    pub user: Option<String>,
    /// Gives a command that runs as [`user`](Self::user), or as a user that its task names, that user's supplementary groups.
    pub supplementary_groups: bool,
    /// Additional variables of the daemon's environment that commands do not inherit.
    pub withheld_variables: Vec<String>,
    /// Directory with a file for each secret that commands can get; none = commands get no secrets.
    pub secrets: Option<PathBuf>,
    /// Seed for the directory names that must be known only to their task; none = seeded by the operating system.
    pub seed: Option<[u8; 32]>,
    /// Clock of the runner. Must be CLOCK_BOOTTIME if there are process tasks, since their shims read that clock themselves.
    pub clock: SharedClock,
    /// Connection to the leader.
    pub leader: Arc<dyn LeaderLink>,
    /// Access to failsafe mode, which keeps attempts running while no leader responds; disabled by default.
    pub failsafe: Option<promises::Access>,
    /// Callback for work inside the daemon that has not stopped by its deadline, after which another node may run the task too.
    pub exit_policy: Option<ExitPolicy>,
    /// Detects futures that block their thread; disabled by default.
    pub pulse: StallDetector,
    /// Fault injection for tests; disabled by default.
    pub drill: Failpoints,
    /// Counters of the runner; not exported by default.
    pub metrics: Metrics,
}

impl Options {
    /// Creates options with 8 slots, 8 MiB of output per attempt, a grace period of 2 s and a heartbeat every second.
    #[expect(clippy::too_many_arguments, reason = "each is of its own type, and none has a default")]
    pub fn new(
        node: NodeId,
        address: String,
        incarnation: Incarnation,
        machine_id: String,
        data_dir: PathBuf,
        services: Services,
        shim: ShimProgram,
        clock: SharedClock,
        leader: Arc<dyn LeaderLink>,
    ) -> Self {
        Self {
            node,
            address,
            incarnation,
            machine_id,
            boot: None,
            data_dir,
            slots: 8,
            labels: BTreeMap::new(),
            services,
            shim,
            fork_shims: true,
            output_bytes_max: 8 << 20,
            retention: Retention::default(),
            workspace_retention_bytes: 10 << 30,
            archives_output: false,
            kill_grace: Duration::from_secs(2),
            heartbeat: Duration::from_secs(1),
            leftovers_deadline: Duration::from_secs(4),
            adopt: true,
            pid_namespace: PidNamespace::Auto,
            machine_processes: false,
            control_groups: true,
            user: None,
            supplementary_groups: false,
            withheld_variables: Vec::new(),
            secrets: None,
            seed: None,
            clock,
            leader,
            failsafe: None,
            exit_policy: None,
            pulse: StallDetector::default(),
            drill: Failpoints::none(),
            metrics: Metrics::default(),
        }
    }

    /// Checks the options against every limit.
    ///
    /// # Errors
    /// Returns the first limit that is exceeded; the message states the valid range.
    pub fn check(&self) -> Result<(), InvalidOptions> {
        let invalid = |message: &str| Err(InvalidOptions(message.to_owned()));
        if self.slots == 0 || self.slots > 100_000 {
            invalid("the number of slots must be between 1 and 100000")
        } else if self.kill_grace > STOP_GRACE_MAX {
            invalid("the kill grace must be at most 1 h")
        } else if self.heartbeat < Duration::from_millis(10) || self.heartbeat > Duration::from_secs(10) {
            invalid("the heartbeat interval must be between 10 ms and 10 s")
        } else if self.output_bytes_max < 1024 {
            invalid("the output limit must be at least 1024 bytes")
        } else {
            Ok(())
        }
    }

    /// Returns the time between SIGTERM and SIGKILL when the fence is about to expire.
    pub(crate) fn fence_grace(&self) -> Duration {
        self.kill_grace.min(FENCE_GRACE_MAX)
    }

    /// Returns the time between SIGTERM and SIGKILL for any other stop of a task that requests `stop_grace_ms`.
    pub(crate) fn stop_grace(&self, stop_grace_ms: Option<u64>) -> Duration {
        stop_grace_ms.map_or(self.kill_grace, Duration::from_millis).min(STOP_GRACE_MAX)
    }
}

/// Error for [`Options`] that are not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOptions(String);

/// The command that starts a shim, the process that supervises a task's processes. The executable must call
/// [`shim::main`](crate::shim::main) with the arguments that follow `args`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShimProgram {
    /// The path of the executable.
    pub program: PathBuf,
    /// The arguments that make the executable run as a shim. The runner appends more arguments.
    pub args: Vec<String>,
}

/// Isolation of tasks in PID namespaces. When the first process of a namespace exits, the kernel kills all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PidNamespace {
    /// Each task gets a PID namespace where the kernel permits that, otherwise a control group or a process group.
    #[default]
    Auto,
    /// Uses no namespaces, but a control group or process groups.
    Never,
}

/// Callback for work inside the daemon that has not stopped by its deadline. It receives the reason and must terminate the
/// process, because another node may run the task from then on. The library itself never terminates its process. Process tasks
/// never cause this call: their shims enforce the deadline even without the daemon.
#[derive(Clone)]
pub struct ExitPolicy(Arc<dyn Fn(&str) + Send + Sync>);

impl ExitPolicy {
    /// Creates a policy that calls `policy`, which must not block.
    pub fn new(policy: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(policy))
    }

    pub(crate) fn call(&self, reason: &str) {
        (self.0)(reason);
    }
}

impl fmt::Debug for ExitPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExitPolicy(..)")
    }
}
