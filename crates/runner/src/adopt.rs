//! Adoption: continues attempts that a previous daemon of this node left running.
//!
//! A shim outlives its daemon. It is adopted if it is the process that its record names, the machine has not restarted since, and
//! it responds with the deadline of its process tree. An adopted attempt is supervised like any other, with three differences:
//!
//! - Its exit is observed through a pidfd, since its shim is not a child of this daemon.
//! - It retains its previous deadline, until a leader's response or a promise extends it. Every heartbeat lists it.
//! - If that deadline approaches first, the attempt is terminated by its shim or by this daemon, whichever acts first.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::AttemptId;
use tokio::io::unix::AsyncFd;
use tokio::process::Child;
use tokio::time;

use crate::attempt::{Control, Ended};
use crate::fault::Fault;
use crate::launcher::Forked;
use crate::pids::Position;
use crate::proc;
use crate::process::{self, Shims};
use crate::service::Reports;
use crate::shim::wire::ProcessId;
use crate::workspaces::WorkspaceDir;

/// Interval at which the daemon checks whether an adopted shim has exited, on kernels without pidfds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An attempt that an earlier daemon started, and that this daemon supervises from now on.
#[derive(Debug)]
pub(crate) struct Adopted {
    pub(crate) attempt: AttemptId,
    pub(crate) shim: ProcessId,
    pub(crate) link: UnixStream,
    /// Time at which the shim kills the process tree, unless the daemon extends it.
    pub(crate) until: Instant,
    pub(crate) pid_position: Option<Position>,
    /// The attempt's stop grace in milliseconds. Not set if an older release started the attempt.
    pub(crate) stop_grace_ms: Option<u64>,
    /// The task's disconnect tolerance in milliseconds, which `until` already includes.
    pub(crate) tolerance_ms: Option<u64>,
    pub(crate) workspace: Option<WorkspaceDir>,
}

/// The shim process, which supervises the processes of one attempt. It was started by this daemon or an earlier one.
#[derive(Debug)]
pub(crate) enum Shim {
    /// The shim is a child of this daemon.
    Child(Child),
    /// The shim is a child of the daemon's fork server, which reports its exit.
    Forked(Forked),
    /// The shim was adopted. The descriptor is its pidfd, where the kernel supports it.
    Adopted(ProcessId, Option<AsyncFd<OwnedFd>>),
}

/// The available information about a shim's exit.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownExit {
    /// Exit status of the shim; unknown if it was adopted.
    pub(crate) status: Option<ExitStatus>,
    /// The reason why the shim could not be started.
    pub(crate) start_fault: Option<Fault>,
}

impl Shim {
    #[expect(deprecated, reason = "it owns its descriptor, as the unsafe one in its place asks for")]
    fn adopted(id: ProcessId) -> Self {
        let pinned = proc::pin(id).ok().flatten();
        Self::Adopted(id, pinned.and_then(|pinned| AsyncFd::new(pinned).ok()))
    }

    /// Waits until the shim has exited. Cancel safe; must not be called again afterwards.
    pub(crate) async fn ended(&mut self) -> KnownExit {
        loop {
            match self {
                Self::Child(child) => {
                    return KnownExit { status: child.wait().await.ok(), start_fault: None };
                }
                Self::Forked(forked) => match forked.ended().await {
                    Ok(exit) => return exit,
                    Err(id) => *self = Self::adopted(id),
                },
                Self::Adopted(id, pinned) => {
                    if let Some(pinned) = pinned
                        && pinned.readable().await.is_ok()
                    {
                        return KnownExit::default();
                    }
                    // If `/proc` cannot be read, the shim counts as running.
                    while proc::is_alive(*id).unwrap_or(true) {
                        time::sleep(POLL_INTERVAL).await;
                    }
                    return KnownExit::default();
                }
            }
        }
    }
}

/// Supervises an adopted attempt until its whole process tree has exited.
pub(crate) async fn run(
    shims: Arc<Shims>,
    adopted: Adopted,
    reports: Reports,
    mut control: Control,
) -> Ended {
    let Adopted { attempt, shim, link, pid_position, .. } = adopted;
    let _pids = pid_position.map(|position| shims.pids.reserve(position));
    process::follow(&shims, attempt, Shim::adopted(shim), link, &reports, &mut control, None).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_a_process_that_is_no_child_is_seen() {
        // With and without a pidfd.
        for pinned in [true, false] {
            let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
            let id = proc::identify(child.id().cast_signed()).unwrap().unwrap();
            let mut shim = if pinned { Shim::adopted(id) } else { Shim::Adopted(id, None) };
            assert!(matches!(&shim, Shim::Adopted(_, fd) if fd.is_some() == pinned));
            let early = time::timeout(Duration::from_millis(50), shim.ended()).await;
            assert!(early.is_err(), "it runs");
            child.kill().unwrap();
            let ended = time::timeout(Duration::from_secs(20), shim.ended()).await;
            assert!(ended.is_ok(), "its end is seen, though nobody has collected it");
            child.wait().unwrap();
            let mut other = Shim::adopted(ProcessId { started: id.started + 1, ..id });
            assert_eq!(
                other.ended().await.status,
                None,
                "a number that belongs to nobody, or to somebody else"
            );
        }
    }
}
