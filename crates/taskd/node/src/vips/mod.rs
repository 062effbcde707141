//! Access to this machine's addresses, chosen at the node's start: the kernel or a dry run, and the guard that removes
//! addresses if the process dies.

mod namespace_lock;
mod peers;

use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use vip::announce::{self, Announcer};
use vip::guard::GuardProgram;
use vip::net::netlink::{self, Netlink};
use vip::net::{Backend, dry_run};

pub(crate) use self::namespace_lock::NamespaceLock;
pub(crate) use self::peers::{ConnectionResetter, connections, try_services};
use crate::config::{Config, Problem, VipBackend};

/// The timeout for acquiring the lock that keeps other processes from changing virtual IPs. The kernel needs a moment to release
/// the lock of a killed daemon.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// The error message if another process holds the virtual IP lock. It does not assert that the holder is taskd, because any
/// process can bind the lock's name.
const TAKEN: &str = "another local process, probably another taskd that manages virtual IPs, holds the lock @taskd-vip; \
     find it with `ss -xlp | grep @taskd-vip` and stop one of the two processes";

/// Everything that a node needs to change this machine's addresses.
#[derive(Debug)]
pub(crate) struct AddressAccess {
    pub(crate) backend: Arc<dyn Backend>,
    /// The reason for falling back to a dry run that the configuration did not request.
    pub(crate) why_dry: Option<String>,
    pub(crate) announcer: Arc<dyn Announcer>,
    pub(crate) guard: Option<GuardProgram>,
    /// Keeps other processes of this machine from changing the same addresses.
    _alone: Option<NamespaceLock>,
}

/// Returns the settings for virtual IPs that can change while the node runs.
pub(crate) fn facts(config: &Config) -> vip::Facts {
    vip::Facts {
        interfaces: config.vip.interfaces.clone(),
        labels: node_config::all_labels(&config.node),
        hooks: vip::config::Hooks {
            on_take: config.vip.on_take.clone(),
            on_release: config.vip.on_release.clone(),
        },
        scripts: config.vip.scripts,
    }
}

/// Prepares the configured backend for this machine's addresses, and logs the choice. `None` if the node does not manage virtual
/// IPs.
///
/// # Errors
/// The configuration requires the netlink backend and it is unavailable, or this machine's network interfaces cannot be read.
pub(crate) async fn machine(
    config: &Config,
    clock: &SharedClock,
    guard: Option<GuardProgram>,
) -> Result<Option<AddressAccess>, Problem> {
    let wanted = config.vip.backend;
    let real = match wanted {
        VipBackend::Off => return Ok(None),
        VipBackend::DryRun => {
            tracing::warn!(
                target: "node::vips::dry_run",
                "virtual IPs: dry run enabled by vip.backend; this node will not assign any addresses"
            );
            return dry(clock, None).map(Some);
        }
        VipBackend::Auto | VipBackend::Netlink => {
            timing(config)?;
            real(clock, guard).await
        }
    };
    match real {
        Ok(machine) => {
            if machine.guard.is_none() {
                tracing::warn!(
                    "virtual IPs: no guard process; if this process dies, its addresses remain until \
                     their kernel lifetime expires"
                );
            }
            tracing::info!("virtual IPs: using the netlink backend");
            Ok(Some(machine))
        }
        Err(why) if wanted == VipBackend::Netlink => {
            Err(Problem::at("vip.backend", format!("cannot use \"netlink\": {why}")))
        }
        Err(why) => {
            tracing::warn!(
                target: "node::vips::dry_run",
                "virtual IPs: FALLING BACK TO A DRY RUN; this node will not assign any addresses: {why}"
            );
            dry(clock, Some(why)).map(Some)
        }
    }
}

/// Returns the dry-run backend, which only simulates address changes. It still reads this machine's real network interfaces.
fn dry(clock: &SharedClock, why_dry: Option<String>) -> Result<AddressAccess, Problem> {
    let seen = Netlink::open().map_err(|error| {
        Problem::at(
            "vip.backend",
            format!("cannot list this machine's network interfaces: {error}; set this key to \"off\""),
        )
    })?;
    Ok(AddressAccess {
        backend: Arc::new(dry_run::DryRun::new(Arc::new(seen), Arc::clone(clock))),
        why_dry,
        announcer: Arc::new(announce::DryRun::new()),
        guard: None,
        _alone: None,
    })
}

/// Returns the backend that changes addresses in the kernel. Fails if this process lacks the permission, or if another local
/// process holds the lock.
async fn real(clock: &SharedClock, guard: Option<GuardProgram>) -> Result<AddressAccess, String> {
    netlink::permitted()?;
    let alone = alone().await?;
    Ok(AddressAccess {
        backend: Arc::new(Netlink::open().map_err(|error| error.to_string())?),
        why_dry: None,
        announcer: Arc::new(announce::Packets::open(Arc::clone(clock)).map_err(|error| error.to_string())?),
        guard,
        _alone: Some(alone),
    })
}

async fn alone() -> Result<NamespaceLock, String> {
    let give_up = tokio::time::Instant::now() + LOCK_TIMEOUT;
    loop {
        match NamespaceLock::new() {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                if tokio::time::Instant::now() >= give_up {
                    return Err(TAKEN.to_owned());
                }
                tokio::time::sleep(LOCK_RETRY).await;
            }
            Err(error) => {
                return Err(format!("failed to check whether another taskd manages virtual IPs: {error}"));
            }
            Ok(alone) => return Ok(alone),
        }
    }
}

/// Checks that the session timeout is long enough for virtual IPs with default settings. A failure is an error if the backend is
/// "netlink", and a warning otherwise.
fn timing(config: &Config) -> Result<(), Problem> {
    let coordination = &config.coordination;
    let grace = vip::config::Service::new(Vec::new()).takeover_grace;
    match vip::check_timing(coordination.session_timeout, coordination.margin(), grace) {
        Ok(None) => Ok(()),
        Ok(Some(thin)) => {
            tracing::warn!("virtual IPs: {thin}");
            Ok(())
        }
        Err(error) if config.vip.backend == VipBackend::Netlink => {
            Err(Problem::at("coordination.session_timeout", error.to_string()))
        }
        Err(error) => {
            tracing::warn!(
                "virtual IPs: this node can only hold services with a longer takeover_grace: {error}"
            );
            Ok(())
        }
    }
}
