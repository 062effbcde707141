//! Configuration of a node's virtual IPs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use clock::SharedClock;
use coord::{Layout, LeaseTiming, Link, Term};
use failpoints::Failpoints;
use lifecycle::StallDetector;
use proto::{Incarnation, NodeId};

use crate::announce::{AnnouncePolicy, Announcer, ProbePolicy};
use crate::config::Hooks;
use crate::guard::GuardProgram;
use crate::net::Backend;

/// Everything that a node's virtual IPs need to start: the node's settings, and access to the kernel, the network and a clock.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of this node in the cluster.
    pub node: NodeId,
    /// ID of this run of the node's daemon, generated when the daemon started.
    pub incarnation: Incarnation,
    /// The node's data directory; this crate only uses `vips.json` in it.
    pub data_dir: PathBuf,
    /// Adds, removes and lists IP addresses of this machine.
    pub backend: Arc<dyn Backend>,
    /// The reason why this node runs in dry-run mode although that was not configured, with a hint, as a clause. `None` in all
    /// other cases.
    pub why_dry: Option<String>,
    /// Announces addresses on the network, and probes whether another machine has them.
    pub announcer: Arc<dyn Announcer>,
    /// Settings from the node's own configuration file. [`Handle::facts`](crate::Handle::facts) replaces them later.
    pub facts: Facts,
    /// The policy for probing whether another machine has an address, before this node adds it.
    pub probe: ProbePolicy,
    /// Schedule by which this node announces its virtual IPs on the network.
    pub announce: AnnouncePolicy,
    /// Clock for leases and for the lifetimes of addresses. Has to be CLOCK_BOOTTIME with a real kernel, because the guard, which
    /// is a separate process, compares deadlines with that clock.
    pub clock: SharedClock,
    /// Seed of the random numbers in IDs, and in the times of announcements.
    pub rng_seed: u64,
    /// Detector that reports tasks which block a thread for too long.
    pub pulse: StallDetector,
    /// Faults that tests inject; none by default.
    pub drill: Failpoints,
    /// The command that starts the guard, a separate process that removes the addresses if this one dies. Without a guard, the
    /// addresses stay until the kernel's timers remove them. A dry run needs no guard.
    pub guard: Option<GuardProgram>,
    /// The user that runs the scripts of the cluster configuration, by name or number, or `None` for the daemon's user.
    pub script_user: Option<String>,
    /// Additional variables of the daemon's environment that those scripts do not inherit.
    pub withheld_variables: Vec<String>,
    /// Counters of the virtual IPs. By default, they are not exported.
    pub metrics: crate::Metrics,
    /// Access to failsafe mode. Without it, the node holds services only under a lease.
    pub failsafe: Option<promises::Access>,
}

/// Settings from the node's own configuration file, which the daemon reads again on SIGHUP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// This node's interface for each role that the cluster's configuration names, such as `storage`. A name without an entry is
    /// taken as that of an interface.
    pub interfaces: BTreeMap<String, String>,
    /// Labels of this node. A service can require labels, so that only some nodes may hold it.
    pub labels: BTreeMap<String, String>,
    /// Programs to run after this node took or released a service.
    pub hooks: Hooks,
    /// True if health checks and hooks in the cluster's configuration may run programs on this node, as [`Options::script_user`].
    pub scripts: bool,
}

impl Facts {
    /// Returns the interface for `name`, which is a role or an interface's own name.
    pub fn interface<'a>(&'a self, name: &'a str) -> &'a str {
        self.interfaces.get(name).map_or(name, String::as_str)
    }
}

/// The node's session with the coordination service, and its role in the cluster. The node's report and its claims to services
/// disappear when the session expires or is closed.
#[derive(Clone, Debug)]
pub struct Control {
    /// Connection to the coordination service.
    pub link: Link,
    /// The paths of the documents in the coordination service.
    pub layout: Layout,
    /// Path of the document that marks this node as a member of the cluster. Without that document, the node cannot take a
    /// service.
    pub member: String,
    /// Session timeout, and the durations of leases that are derived from it.
    pub timing: LeaseTiming,
    /// Term of leadership; set while this node is the cluster's leader and may act as such.
    pub term: Option<Term>,
}
