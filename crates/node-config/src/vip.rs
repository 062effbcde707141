//! `[vip]`: this node's part in virtual IPs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum length of a network interface's name in Linux, in bytes.
const INTERFACE_BYTES_MAX: usize = 15;

/// This node's settings for virtual IPs. The virtual IPs themselves are configured for the whole cluster, with `taskd config
/// apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    /// Way in which the node adds and removes addresses.
    pub backend: VipBackend,
    /// Names of this node's network interfaces by role. The cluster's configuration refers to an interface by its role, because
    /// names differ between machines.
    pub interfaces: BTreeMap<String, String>,
    /// Program that runs after this node has taken over addresses, with the arguments `take SERVICE ADDRESS…`.
    pub on_take: Option<PathBuf>,
    /// Program that runs after this node has removed addresses, with the arguments `release SERVICE ADDRESS…`.
    pub on_release: Option<PathBuf>,
    /// Permits health checks that run a script from the cluster's configuration, as taskd's user. Without it, such checks fail on
    /// this node.
    pub scripts: bool,
    /// Number of times that the node asks the network whether an address is in use, before it takes the address.
    pub probe_count: u32,
    /// Time that the node waits for an answer, each time that it asks whether an address is in use.
    #[serde(with = "humantime_serde")]
    pub probe_interval: Duration,
    /// Interval at which the node announces its virtual IPs to the network again.
    #[serde(with = "humantime_serde")]
    pub announce_refresh: Duration,
}

/// Ways in which a node adds and removes virtual IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VipBackend {
    /// Changes addresses in the kernel if the process may (`CAP_NET_ADMIN` and `CAP_NET_RAW`). Otherwise behaves like `DryRun`
    /// and logs a warning.
    Auto,
    /// Changes addresses in the kernel. A node without the necessary capabilities does not start.
    Netlink,
    /// Changes no addresses. The node takes part as usual and reports the changes that it would make.
    DryRun,
    /// The node does not manage virtual IPs.
    Off,
}

impl VipBackend {
    /// Returns the value that stands for this backend in the configuration file.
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
            format!(
                "{interface:?} is not the name of an interface: use one that `ip link` shows, such as \"eth1\""
            ),
        );
    }
    for (key, program) in [("vip.on_take", &vip.on_take), ("vip.on_release", &vip.on_release)] {
        let Some(program) = program else { continue };
        unless(
            program.is_absolute() && program.is_file(),
            key,
            format!("there is no program {}: give the whole path of a file", program.display()),
        );
    }
    unless(
        (1..=10).contains(&vip.probe_count),
        "vip.probe_count",
        format!("{} is not a valid number of probes: use 1 to 10", vip.probe_count),
    );
    let intervals = Duration::from_millis(10)..=Duration::from_secs(1);
    unless(
        intervals.contains(&vip.probe_interval),
        "vip.probe_interval",
        format!("{:?} is not a valid pause between probes: use 10ms to 1s", vip.probe_interval),
    );
    unless(
        vip.announce_refresh >= Duration::from_secs(1),
        "vip.announce_refresh",
        format!("{:?} is too short: use 1s or more", vip.announce_refresh),
    );
}
