//! A node's decisions about a service: a core without I/O, which receives [`Event`]s with their times and returns [`Effect`]s.
//!
//! `core` follows the service's documents and decides when to take it (`core::turn`). Once the service is taken, `core::tenure`
//! waits, probes, adds the addresses, holds them and releases the service. `writer` writes the addresses, `timing` computes their
//! lifetimes. For failsafe mode, the core reads and updates the node's ledger of promises directly. A simulation
//! (`src/tests/takeover`) runs three of these cores against a modeled coordination service, network and kernel, and checks after
//! every step that no two kernels have an address.
//!
//! **Invariant:** every state except the idle one has a deadline ([`Core::wake`]), at which [`Event::Tick`] advances it.

mod core;
mod ledger;
mod note;
#[cfg(test)]
mod tests;
pub(crate) mod timing;
pub(crate) mod writer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clock::Instant;
use coord::LeaseState;
use proto::NodeId;
use proto::failsafe::Denial;
use uuid::Uuid;

pub(crate) use self::core::{Core, Settings};
pub(crate) use self::ledger::{ServiceLedger, can_be_promised};
pub(crate) use self::note::{FAILSAFE_HOLDING, FAILSAFE_PROMISED, Note, SUPERSEDED};

use crate::net::Foreign;
use crate::store::Term;

/// The interval between requests for promises. Several requests may fail before a promise expires.
pub(crate) const PROMISE_REQUEST_INTERVAL: Duration = Duration::from_millis(300);

/// Number of a session with the coordination service. State that was read in an earlier session is invalid.
pub(crate) type Session = u64;

/// Number of a request, which identifies its response.
pub(crate) type Ticket = u64;

/// Allocates request numbers for all services of a node. If a service is removed and configured again, the response to an old
/// request is therefore never mistaken for the response to a new one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tickets(Arc<AtomicU64>);

impl Tickets {
    fn next(&self) -> Ticket {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The nodes that should hold a service, as read from the coordination service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assigned {
    /// Version of the assignment's document. A node can take the service only if this version is still the current one.
    pub(crate) version: i32,
    /// Number of the transaction that wrote the assignment. A later assignment has a higher number, even if the document was
    /// deleted in between.
    pub(crate) mark: i64,
    /// Nodes that should hold the service, best first.
    pub(crate) order: Vec<NodeId>,
}

/// The result of successfully taking a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Taken {
    /// Random ID of the request by which the node took the service.
    pub(crate) take: Uuid,
    /// Time at which the request for the service was sent. The lease counts from here.
    pub(crate) sent: Instant,
    /// Time at which the take was acknowledged. The wait for the previous holder's addresses starts here.
    pub(crate) acked: Instant,
    /// Version of the service's document `term` after this node took the service; needed to release it.
    pub(crate) term_version: i32,
    /// Time for which the previous holder may still have the addresses; zero if it released the service.
    pub(crate) wait: Duration,
    /// Time that the next holder has to wait if this node does not release the service.
    pub(crate) grace: Duration,
}

/// A tenure that needs promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PromiseWanted {
    /// The ID of the tenure, for [`Event::Promised`].
    pub(crate) tenure: Ticket,
    /// The version of the service's `term` after the latest take.
    pub(crate) term_version: i32,
}

/// Error of a write to the coordination service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteFailure {
    /// A precondition no longer holds: nothing was written, and a retry would not help.
    Stale(String),
    /// The outcome is unknown, or the coordination service did not respond: a retry may help.
    Failed(String),
}

/// Result of writing a service's addresses to the kernel, after [`Effect::Put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PutDone {
    /// Time of the latest write and the longest lifetime written, in seconds, or `None` if nothing was written.
    pub(crate) written: Option<(Instant, u32)>,
    pub(crate) end: PutEnd,
}

/// Whether all addresses of a service were written to the kernel, or why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PutEnd {
    /// Success: the addresses are in the kernel.
    Done,
    /// The lease and the promise have expired, or expire too soon for the shortest address lifetime, one second.
    OutsideLease,
    /// The kernel rejected an address.
    Rejected(String),
}

/// Event for the state machine of a service, [`Core`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A session with the coordination service began, or was lost (`None`).
    Session(Option<Session>),
    /// The session's connection was restored (true) or lost. A session begins connected.
    Connected(bool),
    /// The time after a renewal of the lease at which the next one is overdue; see [`timing::overdue_after`].
    OverdueAfter(Duration),
    /// The service's assignment changed. Contains `None` if it does not exist.
    Assigned(Option<Assigned>),
    /// The service's holder changed. Contains its node and whether this node's current session is the holder, or `None` if the
    /// service is vacant.
    Holder(Option<(NodeId, bool)>),
    /// The service's `term` document, which records whether the last holder released the service, changed. Includes the
    /// document's version.
    Term(Option<(i32, Term)>),
    /// The other nodes' reports changed: the nodes `present`, those of them `able` to take the service (not drained), and whether
    /// this node is drained.
    Peers { present: BTreeSet<NodeId>, able: BTreeSet<NodeId>, drained: bool },
    /// The nodes that report that they have just started, and may have to wait before they add an address.
    Starting(BTreeSet<NodeId>),
    /// The node's health changed. Contains the reason why it cannot hold the service, if any.
    Health(Option<String>),
    /// The configured takeover grace changed: the time that a new holder waits if the previous one did not release the service.
    Grace(Duration),
    /// The result of [`Effect::Take`], [`Effect::Retake`] or [`Effect::Resume`]: whether this node has the service now.
    Taken(Ticket, Result<Taken, WriteFailure>),
    /// The state of the lease on the service changed.
    Lease(LeaseState),
    /// The coordination service confirmed the lease, which now expires `remaining` from now. The confirming request was sent at
    /// `sent`.
    LeaseExtended { sent: Instant, remaining: Duration },
    /// The result of a request for promises for this [tenure](Core::wanted_promise): the time until which all nodes have promised.
    Promised(Ticket, Result<Instant, Denial>),
    /// The result of [`Effect::Record`]: the addresses are in the database on disk, and the guard process watches them.
    Recorded(Ticket, Result<(), String>),
    /// The result of [`Effect::Unrecord`]: the database on disk contains no address of the service any more.
    Unrecorded(Ticket),
    /// The result of [`Effect::Probe`]: another machine that has one of the service's addresses, if there is one.
    Probed(Ticket, Result<Option<Foreign>, String>),
    /// The result of [`Effect::Put`]: whether the addresses are in the kernel now.
    Put(PutDone),
    /// The result of [`Effect::Remove`]: whether the addresses are gone from the kernel.
    Removed(Result<(), String>),
    /// An address disappeared from the kernel, removed by another program.
    Vanished(String),
    /// The kernel removed an address because its interface went down.
    Dropped(String),
    /// Another program changed the lifetime or the owner tag of an address.
    Overwritten(String),
    /// Another machine claims one of the addresses.
    Conflict(Foreign),
    /// An interface of the service appeared, or regained its carrier.
    LinkUp,
    /// The configuration or the machine changed all of the service's addresses or their interfaces.
    Redefined,
    /// The configuration changed some of the service's addresses. The others stay in the kernel. Renewals must omit the new ones
    /// while [`Core::is_amending`] returns true.
    Amended,
    /// The addresses in the kernel have to be written again immediately, because the machine's own addresses changed.
    Rewrite,
    /// The result of [`Effect::Release`]: whether the release was written to the coordination service.
    Released(Ticket, Result<(), WriteFailure>),
    /// The node is stopping: release the service and do not take it again.
    Stop,
    /// The deadline of [`Core::wake`] has passed.
    Tick,
}

/// An action that a service's state machine requests. `Put` and `Remove` are executed immediately, and their results precede any
/// other event. All other results arrive later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Take the service, if the list of nodes that should hold it still has this version. If this node does not release the
    /// service, the next holder has to wait at least for `grace`.
    Take { ticket: Ticket, version: i32, grace: Duration },
    /// Take the service again to record the shorter `grace`, if its `term` still has this version. The result is
    /// [`Event::Taken`].
    Retake { ticket: Ticket, term_version: i32, grace: Duration },
    /// Take the service again in the current session, if its `term` still belongs to the latest take. The result is
    /// [`Event::Taken`].
    Resume(Ticket),
    /// Keep the lease on the service alive, by regular requests to the coordination service.
    KeepLease(Taken),
    /// Stop renewing the lease on the service.
    DropLease,
    /// Write the service's addresses to the database on disk, and make the guard process watch them.
    Record(Ticket),
    /// Remove the service's addresses from the database on disk, and from those that the guard process watches.
    Unrecord(Ticket),
    /// Probe whether another machine has one of the service's addresses.
    Probe(Ticket),
    /// Add the service's addresses to the kernel, or renew their lifetimes. The lifetimes expire before another node, which waits
    /// for `grace`, may add the addresses.
    Put { grace: Duration },
    /// Remove all addresses of the service from the kernel.
    Remove,
    /// Announce the service's addresses on the network now, and repeat that later.
    Announce,
    /// Stop announcing the addresses, and stop listening for other machines that claim them.
    StopAnnouncing,
    /// The addresses are in the kernel: run the operator's hook program for a taken service.
    Added,
    /// The kernel has all addresses of the changed configuration, after [`Event::Amended`].
    Amended,
    /// The addresses are gone: run the operator's hook program for a released service.
    Removed,
    /// Release the service. With `free`, the next holder need not wait, because the addresses are certainly gone from every node.
    Release { ticket: Ticket, term_version: i32, free: bool },
    /// Write a message to the node's event list and log.
    Note(String),
}
