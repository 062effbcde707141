//! The guard: a process that removes the addresses when the daemon cannot, because it has died, or has hung until its lease
//! expired.
//!
//! ```text
//!   daemon                                              guard (same binary, own session, one thread)
//!     │ start, with one end of a socket pair as stdin ─────▶ opens a netlink socket
//!     │ ◀──────────────────────────────────────────── ack 0
//!     │ hold: all services' addresses and deadlines ───────▶ records them
//!     │ ◀──────────────────────────────────────────── ack n
//!     │ adds the addresses
//!     │ hold: later deadlines (at each proved lease) ──────▶ sets its timer, CLOCK_BOOTTIME
//!     │ removes the addresses; hold: without them ─────────▶ stops watching them
//!     │ clean ─────────────────────────────────────────────▶ exits, changes nothing
//!     ✝ kill -9: the socket closes ────────────────────────▶ removes everything, exits
//!     ✝ SIGSTOP: the deadlines pass ───────────────────────▶ removes what has expired, keeps listening
//! ```
//!
//! The guard is the second of three safety nets, after the daemon's own timer and before the addresses' lifetime in the kernel.
//! An address may therefore be added while no guard runs. The daemon logs that, and starts another guard.
//!
//! The guard also kills a service's retried hook, which could otherwise reclaim the addresses from a cloud
//! provider while the daemon hangs.
//!
//! **Invariant:** the guard only removes addresses that the daemon named before adding them, by interface and address.
//!
//! **Invariant:** the daemon never waits for a guard that hangs or is gone: it sends the latest state, not a queue of commands.
//!
//! Residual risk: a guard that was stopped by SIGSTOP, and continues after its daemon has died and a new daemon has added the
//! same address, removes that address. The new daemon detects that and restores it.

mod link;
mod process;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use ipnet::IpNet;
use lifecycle::{Mutex, StallDetector};
use nix::unistd::Pid;
use proto::vip::ServiceName;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::net::Backend;
use crate::net::netlink::Netlink;
use wire::Held;

/// Upper bound on the time that [`Handle::hold`] waits for the guard's confirmation.
pub const ACK_WITHIN: Duration = Duration::from_millis(50);

/// The command that starts the guard, a separate process that removes virtual IPs if the daemon dies or hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardProgram {
    /// The path of the executable.
    pub program: PathBuf,
    /// The arguments that make the executable call [`main`] and run as the guard.
    pub args: Vec<String>,
}

/// Runs the guard, a separate process that removes virtual IPs if the daemon dies or hangs. The executable specified by
/// [`GuardProgram`] must call this function before doing anything else. With the `--dry-run` argument, the guard only reports
/// the addresses that it would remove.
pub fn main() -> ExitCode {
    match process::run(std::env::args_os().any(|arg| arg == "--dry-run")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The daemon logs that the guard has exited, but only this process has the reason.
            eprintln!("vip-guard: {error}");
            ExitCode::FAILURE
        }
    }
}

fn backend() -> io::Result<Box<dyn Backend>> {
    Ok(Box::new(Netlink::open().map_err(io::Error::other)?))
}

/// State of the guard, the process that removes virtual IPs if the daemon dies or hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// No guard is configured, so that only the kernel's timers remove addresses after a crash.
    None,
    /// The guard process is being started.
    Starting,
    /// The guard process is running.
    Up {
        /// Process ID of the guard.
        pid: u32,
    },
    /// The guard has exited or could not be started, and will be restarted. Contains the reason, as a clause.
    Down(String),
}

/// Owner of the guard, the process that removes virtual IPs if the daemon dies or hangs: starts it, restarts it when it dies, and
/// stops it. Dropping the owner closes the socket to the guard, which then removes the addresses that it watches, and exits.
#[derive(Debug)]
pub struct Guard {
    handle: Handle,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Guard {
    /// Starts the guard process, or nothing without a `program`. In a dry run the guard only reports what it would remove. Has to
    /// be called inside a tokio runtime.
    pub fn start(program: Option<GuardProgram>, dry_run: bool, stalls: &StallDetector) -> Self {
        let first = if program.is_some() { Status::Starting } else { Status::None };
        let (status, _) = watch::channel(first);
        let (acked, _) = watch::channel(0);
        let shared = Arc::new(Shared { table: Mutex::default(), changed: Notify::new(), acked, status });
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        if let Some(program) = program {
            let keep = link::keep(program, dry_run, Arc::clone(&shared), stop.clone());
            tasks.spawn(stalls.watch("address guard link", lifecycle::boxed(keep)));
        }
        Self { handle: Handle(shared), stop, tasks }
    }

    /// Returns a handle that sets the addresses that the guard watches.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Stops the guard and waits for its process. The guard first removes the addresses that it still watches.
    ///
    /// # Cancel safety
    /// The connection to the guard is closed. The guard then removes the addresses that it still watches, and exits.
    pub async fn finish(mut self, within: Duration) {
        self.stop.cancel();
        let joined = async { while self.tasks.join_next().await.is_some() {} };
        if time::timeout(within, joined).await.is_err() {
            tracing::warn!("the address guard did not exit in time; leaving it running");
        }
    }
}

/// Sets the addresses that the guard process watches. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Handle(Arc<Shared>);

/// Error of [`Handle::hold`]: the guard process has not confirmed in time that it watches the addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the address guard is unavailable, so if taskd crashes, the addresses remain until their kernel lifetime \
     expires: {0}"
)]
pub struct Unguarded(String);

impl Handle {
    /// Makes the guard process watch a service's addresses, each with its interface's index. The guard removes them at the time
    /// `until`, or when the daemon dies. The list replaces the service's earlier one as soon as this is called, even before the
    /// future is polled. The future resolves when the guard has confirmed the list, or immediately if there is no guard. Add the
    /// addresses after that.
    ///
    /// # Errors
    /// The guard did not confirm within [`ACK_WITHIN`]. It will still get the list as soon as possible. The addresses may be
    /// added, because the kernel removes them as well.
    ///
    /// # Cancel safety
    /// The guard gets the list in any case.
    pub fn hold(
        &self,
        service: &ServiceName,
        addresses: Vec<(u32, IpNet)>,
        until: Instant,
    ) -> impl Future<Output = Result<(), Unguarded>> + Send + use<> {
        let seq = self.0.change(|holds| {
            let hook_group = holds.get(service).and_then(|hold| hold.hook_group);
            holds.insert(service.clone(), Hold { addresses, until, hook_group });
        });
        let shared = Arc::clone(&self.0);
        async move { shared.acknowledged(seq).await }
    }

    /// Postpones the time at which the guard removes a service's addresses, after the service's lease was confirmed. Returns
    /// without waiting.
    pub fn extend(&self, service: &ServiceName, until: Instant) {
        self.0.change(|holds| {
            if let Some(hold) = holds.get_mut(service) {
                hold.until = until;
            }
        });
    }

    /// Makes the guard stop watching a service's addresses, after they were removed. Returns without waiting.
    pub fn forget(&self, service: &ServiceName) {
        self.0.change(|holds| {
            holds.remove(service);
        });
    }

    /// Makes the guard kill `group` when it removes the service's addresses, until the result is dropped.
    pub(crate) fn watch_hook<'a>(&'a self, service: &'a ServiceName, group: Pid) -> WatchedHook<'a> {
        self.0.change(|holds| {
            if let Some(hold) = holds.get_mut(service) {
                hold.hook_group = Some(group);
            }
        });
        WatchedHook { shared: &self.0, service, group }
    }

    /// Returns a receiver of the guard process's state. A guard that died shows as [`Status::Down`].
    pub fn status(&self) -> watch::Receiver<Status> {
        self.0.status.subscribe()
    }
}

/// The registration of a running hook with the guard.
#[derive(Debug)]
pub(crate) struct WatchedHook<'a> {
    shared: &'a Shared,
    service: &'a ServiceName,
    group: Pid,
}

impl Drop for WatchedHook<'_> {
    fn drop(&mut self) {
        self.shared.change(|holds| {
            if let Some(hold) = holds.get_mut(self.service) {
                hold.hook_group.take_if(|group| *group == self.group);
            }
        });
    }
}

#[derive(Debug)]
struct Shared {
    table: Mutex<Table>,
    /// Signals that the list of watched addresses changed and has to be sent to the guard.
    changed: Notify,
    /// Number of the latest list of addresses that the guard has confirmed; 0 if it has confirmed none since it was started.
    acked: watch::Sender<u64>,
    status: watch::Sender<Status>,
}

/// Addresses that the guard has to watch. For each service there is a time at which the guard removes its addresses.
#[derive(Debug, Default)]
struct Table {
    seq: u64,
    holds: BTreeMap<ServiceName, Hold>,
}

#[derive(Debug)]
struct Hold {
    addresses: Vec<(u32, IpNet)>,
    until: Instant,
    hook_group: Option<Pid>,
}

impl Shared {
    async fn acknowledged(&self, seq: u64) -> Result<(), Unguarded> {
        if *self.status.borrow() == Status::None {
            return Ok(());
        }
        let mut acked = self.acked.subscribe();
        let known = acked.wait_for(|acked| *acked >= seq);
        if matches!(time::timeout(ACK_WITHIN, known).await, Ok(Ok(_))) {
            return Ok(());
        }
        Err(Unguarded(match &*self.status.borrow() {
            Status::Down(why) => format!("the guard is down: {why}"),
            Status::Starting => "the guard is starting".to_owned(),
            Status::Up { pid } => {
                format!("the guard (process {pid}) did not respond within {} ms", ACK_WITHIN.as_millis())
            }
            Status::None => "no guard is running".to_owned(),
        }))
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<ServiceName, Hold>)) -> u64 {
        let mut table = self.table.lock();
        change(&mut table.holds);
        table.seq += 1;
        self.changed.notify_one();
        table.seq
    }
}

impl Table {
    fn held(&self) -> Vec<Held> {
        let held = |(service, hold): (&ServiceName, &Hold)| Held {
            service: service.clone(),
            until_ns: hold.until.as_nanos(),
            addresses: hold.addresses.clone(),
            hook_group: hold.hook_group.map(Pid::as_raw),
        };
        self.holds.iter().map(held).collect()
    }
}
