//! Withdrawal of a start that a slow or hung disk delays. Needs no disk access, and the task never starts afterwards.
//!
//! | stage of the start | decided by |
//! |---|---|
//! | a thread of the daemon writes the attempt's files | a [`Claim`], which the thread takes before it starts the shim |
//! | the shim writes its state | the shim's socket: see [`withdraw`] |

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::SharedClock;
use proto::AttemptId;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::attempt::{EndRequest, Ended, NodeProblem};
use crate::fault::Fault;
use crate::store::Store;

/// Upper bound on the time that a start takes, and on its wait behind other starts of which none completes. A start takes
/// milliseconds on a healthy node, and a task that is withdrawn after this time still starts elsewhere within 20 s.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(8);

/// The right either to start an attempt's shim or to withdraw the attempt. Only one of its clones gets it.
#[derive(Clone, Debug, Default)]
pub(super) struct Claim(Arc<AtomicBool>);

impl Claim {
    /// Returns true for the first caller.
    pub(super) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

/// Withdraws the start from a shim whose last message was [`PREPARING`](crate::shim::wire::PREPARING). `cancel` sends
/// [`Order::CancelStart`](crate::shim::wire::Order::CancelStart), and returns true if it was sent. Returns true if the task will
/// never start.
///
/// The daemon writes its command and then checks for a message. The shim writes [`BEGINNING`](crate::shim::wire::BEGINNING) and
/// then reads its commands. At least one of them therefore sees what the other has written.
pub(super) fn withdraw(socket: &impl AsFd, cancel: impl FnOnce() -> bool) -> bool {
    let is_silent =
        || recv(socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT).err() == Some(Errno::AGAIN);
    is_silent() && cancel() && is_silent()
}

/// Returns the result of an attempt whose start was withdrawn: because of `request`, or else because it took too long.
pub(super) fn withdrawn(
    store: &Store,
    attempt: AttemptId,
    request: Option<EndRequest>,
    clock: &SharedClock,
) -> Ended {
    let (end, problem) = match request {
        Some(request) => (request.end, NodeProblem::Suspicion),
        None => {
            let fault = Fault::stalled(store.root(), START_TIMEOUT);
            tracing::warn!(%attempt, "this node {}; aborting the start", fault.words);
            (fault.end(), NodeProblem::Fault(fault))
        }
    };
    // A directory without an outcome is removed in the background once the leader has acknowledged the attempt.
    Ended { on_disk: Some(0), problem: Some(problem), ..Ended::never_started(attempt, end, clock) }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_start_is_withdrawn_only_if_the_order_precedes_the_announcement() {
        let (daemon, mut shim) = UnixStream::pair().unwrap();
        assert!(withdraw(&daemon, || true));
        assert!(!withdraw(&daemon, || false), "the order was not sent");
        assert!(!withdraw(&daemon, || shim.write_all(b"x").is_ok()), "both wrote at the same time");
        assert!(!withdraw(&daemon, || panic!("a task that has begun gets no order")));
    }
}
