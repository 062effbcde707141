//! `[vip]`: this node's virtual IP settings.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum length of a network interface's name in Linux, in bytes.
const INTERFACE_BYTES_MAX: usize = 15;

/// This node's virtual IP settings. The virtual IPs themselves are defined in the cluster configuration, with `taskd config
/// apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    /// How the node adds and removes addresses.
    pub backend: VipBackend,
    /// Names of this node's network interfaces by role. The cluster's configuration refers to an interface by its role, because
    /// names differ between machines.
    pub interfaces: BTreeMap<String, String>,
    /// Executable that runs after this node has taken over addresses, with the arguments `take SERVICE ADDRESS…`.
    pub on_take: Option<PathBuf>,
    /// Executable that runs after this node has removed addresses, with the arguments `release SERVICE ADDRESS…`.
    pub on_release: Option<PathBuf>,
    /// Whether health checks may run scripts from the cluster configuration, as `exec.user`. If `false`, script checks fail on
    /// this node.
    pub scripts: bool,
    /// Number of probes sent to detect an address conflict before the node acquires an address. 0 disables
    /// the detection of conflicts.
    pub probe_count: u32,
    /// Time to wait for a response to each probe.
    #[serde(with = "crate::duration")]
    pub probe_interval: Duration,
    /// Interval between repeated announcements of the node's virtual IPs.
    #[serde(with = "crate::duration")]
    pub announce_refresh: Duration,
}

/// How a node adds and removes virtual IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VipBackend {
    /// Configures addresses in the kernel if the process has `CAP_NET_ADMIN` and `CAP_NET_RAW`. Otherwise behaves like `DryRun`
    /// and logs a warning.
    Auto,
    /// Configures addresses in the kernel. The node fails to start without the required capabilities.
    Netlink,
    /// Does not change addresses. The node participates in placement and reports the changes that it would make.
    DryRun,
    /// The node does not manage virtual IPs.
    Off,
}

impl VipBackend {
    /// Returns the name of this backend in the configuration file.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Netlink => "netlink",
            Self::DryRun => "dry-run",
            Self::Off => "off",
        }
    }
}

impl Vip {
    /// Returns the default settings with this backend.
    pub fn new(backend: VipBackend) -> Self {
        Self {
            backend,
            interfaces: BTreeMap::new(),
            on_take: None,
            on_release: None,
            scripts: false,
            probe_count: 2,
            probe_interval: Duration::from_millis(40),
            announce_refresh: Duration::from_secs(60),
        }
    }
}

/// Checks the settings for virtual IPs, and reports each problem through `unless`.
pub(crate) fn check(vip: &Vip, unless: &mut impl FnMut(bool, &str, String)) {
    for (role, interface) in &vip.interfaces {
        let named = !interface.is_empty()
            && interface.len() <= INTERFACE_BYTES_MAX
            && !interface.contains(|c: char| c == '/' || c.is_whitespace());
        unless(
            named && !role.is_empty(),
            &format!("vip.interfaces.{role}"),
            format!("invalid interface name {interface:?}: use a name listed by `ip link`, such as \"eth1\""),
        );
    }
    for (key, program) in [("vip.on_take", &vip.on_take), ("vip.on_release", &vip.on_release)] {
        let Some(program) = program else { continue };
        unless(
            program.is_absolute() && program.is_file(),
            key,
            format!("program {} not found: specify the absolute path of an existing file", program.display()),
        );
    }
    unless(
        vip.probe_count <= 10,
        "vip.probe_count",
        format!("{} is not a valid number of probes: use 0 to 10", vip.probe_count),
    );
    let intervals = Duration::from_millis(10)..=Duration::from_secs(1);
    unless(
        intervals.contains(&vip.probe_interval),
        "vip.probe_interval",
        format!("{:?} is not a valid probe interval: use 10ms to 1s", vip.probe_interval),
    );
    unless(
        vip.announce_refresh >= Duration::from_secs(1),
        "vip.announce_refresh",
        format!("{:?} is too short: use 1s or more", vip.announce_refresh),
    );
}
