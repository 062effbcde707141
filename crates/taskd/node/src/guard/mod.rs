//! Access control in front of the node's services: identifies each caller and enforces its role.
//!
//! ```text
//! connection ──► Gate::caller ──► Guard (one per connection) ──► ApiServer ──► redact ──► caller
//!                                   │ role, owner of the task
//!                                   └──► audit log
//! ```
//!
//! **Invariant** every client call passes through [`Guard`], and an RPC that declares no permission does not compile. A forwarded
//! call was checked by the forwarding node, so only nodes may send one.
//!
//! **Invariant** a request that can start a stored task carries the caller's [permit](proto::permit) to the leader, unless the
//! caller is an operator.
//!
//! | Module | Contents |
//! |---|---|
//! | `directory` | The names and groups of users |
//! | `gate` | [`Gate`]: the rules in effect, and the user behind a connection |
//! | `rights` | The roles and grants that each permission requires |
//! | `grants` | The checks for `work`, `submit` and `run` grants |
//! | `proxy` | Requires tokens from the clients of a local proxy |
//! | `denial` | Messages for callers whose role is insufficient |
//! | `server` | [`Guard`]: authorizes, executes and records calls |
//! | `redact` | Hides a task's content from callers other than its owner |
//! | `references` | Withholds large results from the clients of earlier releases |
//! | `metrics` | Counters of the calls, by method and result |

mod denial;
mod directory;
mod gate;
mod grants;
mod metrics;
pub(crate) mod proxy;
mod redact;
mod references;
mod rights;
mod server;
mod signals;
#[cfg(test)]
mod tests;

pub(crate) use self::gate::{Gate, Mode, opener};
pub(crate) use self::server::{Bearer, Guard, Hop, owner};
