//! Cluster membership and leader election.
//!
//! ```text
//!  Quorum<P>    phases: Initializing → Connected → Joined → Running → Stopped
//!    driver     one loop: owns the session, the lease and every task; awaits none of them
//!      election sans-IO, a separate crate: events in, effects out; makes all decisions
//!      calls    effects as reads and writes on one session
//!      watchers changes by other nodes, as events
//!      reports  publishes this node's connectivity, and watches the reports of others
//!      rollback compares the history that this node has observed with ZooKeeper's state
//!      exclusion decides from published TLS states which members must not lead
//!  Handle       the supervisor's reports (ready, serving, effects ended) and requests (handover, priority)
//!  View         the state that other components read, published by `watch`
//! ```
//!
//! Leadership is *claimed*, not implied by rank. A node that is ready registers as a candidate. While there is no `leader`, the
//! first candidate claims it. Once elected, it must serve by a deadline; otherwise it resigns and is held down for a time.
//!
//! Followers watch `leader` and the cluster's record, which changes with an upgrade. They read the candidates when `leader`
//! changes, and repeatedly while there is none. They list the members at the same time, about once a minute, and on request (one
//! call, plus one read for each new member). The leader also watches candidates, priorities and members. In an idle cluster, the
//! only writes are the leader's lease probes and the nodes' clock comparisons.
//!
//! **Invariant:** every leader supports the cluster's [level](proto::level): a claim checks the record that contains it, and
//! nodes of earlier releases are not candidates.
//!
//! **Invariant:** events of an old session generation change nothing.
//!
//! **Invariant:** in each session, a node checks the members' [TLS states](TlsState) before it becomes a candidate. An
//! [excluded](Exclusion) node is not a candidate.
//!
//! **Invariant:** every state but the last has a deadline, and the driver never awaits a component or a call in its loop.
//!
//! **Invariant:** `leader` is not deleted, and its session not closed, while work that they fence may be running. There are two
//! exceptions. If the work has not stopped by its deadline, the lease flag is dropped and then `leader` is deleted, but the
//! session stays open. The node is not a candidate until the work has stopped. After a [`Rollback`], `leader` is replaced with a
//! placeholder, which stays until all work has stopped.

mod config;
pub use config::Options;

mod offset;
mod phase;
pub use phase::{
    Connected, EDGES, Edge, Initializing, Joined, MERMAID, Phase, PhaseId, Quorum, Running, Stopped,
};
mod base;

mod view;
pub use view::{Leader, Member, Pause, Place, Readiness, Role, Sessionless, View};
mod explain;

mod handle;
pub use handle::Handle;

mod exclusion;
pub use exclusion::{Exclusion, Exclusions, TlsState, TlsStep};

mod identity;
pub use identity::{FileIdentity, Identity, IdentityStore, MembershipId, disown_memberships};

mod record;
pub use record::{ClusterRecord, FEATURE_LEVEL, FORMAT};

mod rollback;
pub use rollback::{Marks, Rollback, VerifyError};

mod error;
pub use error::{ConnectFailure, JoinError, JoinFailure, PriorityError, RemoveNodeError, UpgradeError};

pub use election::{
    FailedTerm, Generation, HandoverError, HoldDown, InvalidUuid, MemberUuid, Reach, Standing, TermRecord,
    Terms,
};

mod calls;
mod driver;
mod join;
mod known;
mod leave;
pub use leave::Report;
mod priority;
mod probes;
mod protection;
pub use protection::{ProtectError, protect, unprotect};
mod reports;
mod upgrade;
mod watchers;
