//! Coordination through ZooKeeper. This is the only crate that uses `zookeeper-client`, and it exposes none of its
//! types.
//!
//! ```text
//!  Session (owner, one per ZooKeeper session) ── close() ──▶ nothing of it is left on the server
//!    ├── monitor task   client's state ─▶ watch<LinkState>, own timer, "is it still the same session?"
//!    ├── write actor    every non-idempotent write: pipelined, resolved after a lost reply, undone if unwanted
//!    └── client         on an OS thread of its own (ClientRuntime), since it may spin
//!  Link (cheap clone)   reads, followers, writes; each with a deadline
//!  Lease, GroupLease    committed probes ─▶ LeaseFlag ("inside the lease", read at the last moment)
//! ```
//!
//! **Invariant:** every call ends by its deadline, whatever ZooKeeper, the network or the client does.
//!
//! **Invariant:** only [`Session::close`] closes a session; dropping a value never does.
//!
//! **Invariant:** no persistent or recursive watches (they die silently at the first reconnect), no lock recipe of the
//! client (cancelling one leaks a node), and no authority that depends on a watch or on the client's `Expired` state.

mod hosts;
pub use hosts::{DEFAULT_PORT, Hosts, InvalidHosts, Server};

mod options;
pub use options::{InvalidOptions, Options};

mod metrics;
pub use metrics::Metrics;

mod layout;
pub use layout::Layout;

mod limit;
pub use limit::Limit;

mod lone;
mod protection;
pub use protection::{Access, AccessError, Changed, Protection, change_access, open_node};

mod resolve;
mod runtime;
pub use runtime::{ClientRuntime, Host};

mod session;
pub use session::{
    CallError, CallFailure, ChildrenFollower, CloseError, ConnectError, Ended, FollowerGroup, Generation,
    Link, LinkState, Node, NodeFollower, Session, SessionId, Stat, exposed,
};

mod write;
pub use write::{Mode, Op, OpResult, ReadBack, Rejection, Undo, Write, WriteError, next_version};

mod lease;
pub use lease::{GroupLease, Hold, Lease, LeaseFlag, LeaseState, LeaseTiming};

mod term;
pub use term::{Fence, Term};

pub mod log;
