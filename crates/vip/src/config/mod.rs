//! The cluster's configuration of its virtual IPs: one text that operators apply, stored in the coordination service with a
//! revision. The settings of a single node (its interfaces, labels and [`Hooks`]) are in that node's configuration file.
//!
//! ```text
//! text ──parse──► Config ──check──► Findings        errors and warnings that depend on the cluster's timing
//!                    └────diff────► [Change]        what an apply would change
//! ```
//!
//! [`parse()`] only needs the text, and reports all problems together, each with its line, its key and a hint. [`check`] also
//! needs the cluster's session timeout.

mod address;
mod diff;
mod findings;
mod hook;
mod level;
mod parse;
mod route;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use proto::NodeId;
use proto::vip::ServiceName;
use serde::{Deserialize, Serialize};

pub use config_store::TEXT_BYTES_MAX;
pub use diff::{Change, Moved, diff, moved};
pub use findings::{Findings, check};
pub(crate) use hook::HOOKS_MAX;
pub use hook::{Hook, HookEvent};
pub use level::required_feature;
pub use parse::{parse, take};
pub use route::Route;
pub use sections::{ConfigErrors, Problem};

/// Alias of [`Findings`], for compatibility with code that was written for the first release.
#[doc(no_inline)]
pub use findings::Findings as Verdict;

/// Upper bound on the services of a cluster.
pub const SERVICES_MAX: usize = 64;
/// Upper bound on the addresses of a service.
pub const ADDRESSES_MAX: usize = 32;
/// Upper bound on the health checks of a service.
pub const CHECKS_MAX: usize = 8;

/// Parsed configuration of all services: the `[service.NAME]` tables of the cluster's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// All configured services, by name.
    pub services: BTreeMap<ServiceName, Service>,
}

/// Service: a group of addresses that are always on the same node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Addresses of the service (`vips`): from one to [`ADDRESSES_MAX`]. Each may occur only once in the whole configuration.
    pub vips: Vec<Vip>,
    /// False if no node may hold the service (`enabled`, default true).
    pub enabled: bool,
    /// Nodes that should hold the service, best first (`preferred`). All other nodes come after these.
    pub preferred: Vec<NodeId>,
    /// The nodes that may hold the service, each with its priority from 1 to 255 (`priority`). A higher priority wins, and
    /// `preferred` breaks ties. If empty, every node may hold the service and has priority 100.
    pub priority: BTreeMap<NodeId, u8>,
    /// Labels that a node needs to hold the service (`labels`).
    pub labels: BTreeMap<String, String>,
    /// True if the service moves back to a better node as soon as that node is healthy again (`failback`, default false).
    pub failback: bool,
    /// The time for which a node must rank above the holder before the service fails back to it (`failback_delay`, default 0).
    pub failback_delay: Duration,
    /// Spread group (`spread`): services of the same group are placed on different nodes if possible.
    pub spread: Option<String>,
    /// Time for which a node that lost or released the service does not get it back, unless no other node can hold it
    /// (`hold_down`, default 10 s).
    pub hold_down: Duration,
    /// Time that a node waits before it adds the addresses, if the previous holder did not release the service, for example after
    /// a crash (`takeover_grace`, default 2 s). The previous holder's kernel has removed them by then.
    pub takeover_grace: Duration,
    /// Health checks that a node has to pass (`check`); at most [`CHECKS_MAX`].
    pub checks: Vec<Check>,
    /// The routes that the holder adds after the addresses (`routes`).
    pub routes: Vec<Route>,
    /// The scripts that run when the service's state on a node changes (`hook`).
    pub hooks: Vec<Hook>,
    /// True if a new holder resets the TCP connections that clients had to the previous one (`reset_connections`, default false).
    pub reset_connections: bool,
}

impl Service {
    /// Creates a service with these addresses and the default settings.
    pub fn new(vips: Vec<Vip>) -> Self {
        Self {
            vips,
            enabled: true,
            preferred: Vec::new(),
            labels: BTreeMap::new(),
            failback: false,
            spread: None,
            hold_down: Duration::from_secs(10),
            takeover_grace: Duration::from_secs(2),
            checks: Vec::new(),
            priority: BTreeMap::new(),
            failback_delay: Duration::ZERO,
            routes: Vec::new(),
            hooks: Vec::new(),
            reset_connections: false,
        }
    }

    /// Returns the addresses without their prefix lengths, in the order of the configuration.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.vips.iter().map(|vip| vip.address.addr())
    }

    /// Returns whether `priority` permits the node to hold the service.
    pub(crate) fn admits(&self, node: &NodeId) -> bool {
        self.priority.is_empty() || self.priority.contains_key(node)
    }

    /// Returns whether the service has priorities or weighted checks.
    pub(crate) fn is_ranked(&self) -> bool {
        !self.priority.is_empty() || self.checks.iter().any(|check| check.weight != 0)
    }

    /// Returns the service as it applies to one node: without the checks and hooks of other nodes, and disabled if the node may
    /// not hold it.
    pub(crate) fn on_node(&self, node: &NodeId) -> Self {
        let mut service = self.clone();
        service.enabled &= self.admits(node);
        service.checks.retain(|check| applies(&check.nodes, node));
        service.hooks.retain(|hook| applies(&hook.nodes, node));
        service
    }
}

/// Returns whether a check or hook with these `nodes` applies to the node.
pub(crate) fn applies(nodes: &[NodeId], node: &NodeId) -> bool {
    nodes.is_empty() || nodes.contains(node)
}

/// Writes the nodes to which a check or hook is limited, if any.
fn write_nodes(f: &mut fmt::Formatter<'_>, nodes: &[NodeId]) -> fmt::Result {
    if nodes.is_empty() {
        return Ok(());
    }
    write!(f, ", only on {}", text::and(&nodes.iter().map(NodeId::to_string).collect::<Vec<_>>()))
}

/// Virtual IP: an address and the interface that it is added to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vip {
    /// IP address of the service, with the prefix length of its network.
    pub address: IpNet,
    /// Name of an interface, or a role such as `storage`, for which each node names its own interface in `[vip.interfaces]`.
    pub interface: String,
    /// The label of an IPv4 address, such as `eth0:1` (`label`). The default is the interface's name followed by `:vip`.
    pub label: Option<String>,
}

impl fmt::Display for Vip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.address, self.interface)?;
        self.label.as_ref().map_or(Ok(()), |label| write!(f, " label {label}"))
    }
}

/// Health check that a node has to pass to hold a service. The carrier of the service's interfaces is always checked in addition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Name that operators see (`name`). Without a name, [`title`](Self::title) describes the check.
    pub name: Option<String>,
    /// Condition to check: exactly one of the keys `script`, `process`, `carrier` and `tcp`.
    pub probe: Probe,
    /// Time between the starts of two runs (`interval`, default 1 s).
    pub interval: Duration,
    /// Time after which a run counts as failed (`timeout`, default 1 s).
    pub timeout: Duration,
    /// Consecutive failures that make the node unhealthy (`fall`, default 2).
    pub fall: u32,
    /// Consecutive successes that make the node healthy again (`rise`, default 2).
    pub rise: u32,
    /// The change of the node's priority (`weight`, default 0). A negative weight applies while the check fails, and a positive
    /// one while it passes. Only a check with weight 0 makes the node unhealthy.
    pub weight: i16,
    /// The nodes that run the check (`nodes`). If empty, all nodes do.
    pub nodes: Vec<NodeId>,
}

impl Check {
    /// Creates a health check with the default settings.
    pub fn new(probe: Probe) -> Self {
        let second = Duration::from_secs(1);
        Self {
            name: None,
            probe,
            interval: second,
            timeout: second,
            fall: 2,
            rise: 2,
            weight: 0,
            nodes: Vec::new(),
        }
    }

    /// Returns the name that operators see. A check without a name is described by its kind and argument.
    pub fn title(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.probe.to_string())
    }

    /// Returns the name under which nodes report a failure of the check. It is shortened to bound the size of their reports.
    pub(crate) fn key(&self) -> String {
        text::excerpt(&self.title(), 256)
    }
}

impl fmt::Display for Check {
    /// Writes the check for operators: its name, if it has one, its condition and all settings.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = &self.name {
            write!(f, "{name}: ")?;
        }
        write!(f, "{} every {}", self.probe, humantime::format_duration(self.interval))?;
        write!(
            f,
            " within {}, fall {}, rise {}",
            humantime::format_duration(self.timeout),
            self.fall,
            self.rise
        )?;
        if self.weight != 0 {
            write!(f, ", weight {}", self.weight)?;
        }
        write_nodes(f, &self.nodes)
    }
}

/// Condition that a health check tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The check succeeds if this program exits with 0: its absolute path, then its arguments.
    Script(Vec<String>),
    /// A process with this name is running. The name is that in `/proc/*/comm`, or the file name of the executable.
    Process(String),
    /// The interface with this name or role has a carrier.
    Carrier(String),
    /// `HOST:PORT` accepts a TCP connection.
    Tcp(String),
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Script(argv) => write!(f, "script {}", argv.join(" ")),
            Self::Process(name) => write!(f, "process {name}"),
            Self::Carrier(interface) => write!(f, "carrier {interface}"),
            Self::Tcp(target) => write!(f, "tcp {target}"),
        }
    }
}

/// Programs to run after a node took or released a service. Each node configures its own, because the programs are files on that
/// node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hooks {
    /// Program that runs with the arguments `take SERVICE ADDRESS…` after the addresses were added and announced.
    #[serde(default)]
    pub on_take: Option<PathBuf>,
    /// Program that runs with the arguments `release SERVICE ADDRESS…` after the addresses were removed.
    #[serde(default)]
    pub on_release: Option<PathBuf>,
}
