//! Coordination through ZooKeeper. This is the only crate that uses `zookeeper-client`, and it exposes none of its types.
//!
//! ```text
//!  Session (owner, one per ZooKeeper session) ── close() ──▶ the server deletes the session and its ephemeral nodes
//!    ├── monitor task   client state ─▶ watch<LinkState>, reconnect timeout, session identity check
//!    ├── write actor    every non-idempotent write: pipelined, resolved after a lost reply, undone if abandoned
//!    ├── relay          selects the server for each connection, on the client's thread
//!    └── client         on a dedicated OS thread (ClientRuntime), since it may spin
//!  Link (cheap clone)   reads, followers, writes; each with a deadline
//!  Lease, GroupLease    committed probes ─▶ LeaseFlag (checked immediately before each side effect)
//! ```
//!
//! **Invariant:** every call returns by its deadline, regardless of the behavior of ZooKeeper, the network or the client.
//! Internal callers that would only retry (followers, log reads, read-backs) wait for a late response while the connection lasts.
//!
//! **Invariant:** only [`Session::close`] closes a session; dropping a value never does.
//!
//! **Invariant:** no persistent or recursive watches (they are silently lost at the first reconnect), none of the client's lock
//! recipes (canceling one leaks a node), and no authority that depends on a watch or on the client's `Expired` state.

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

mod protection;
mod standalone;
pub use protection::{Access, AccessError, Changed, Protection, change_access, open_node};

mod relay;
pub use relay::is_local;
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
