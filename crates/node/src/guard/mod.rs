//! The guard in front of the node's services: finds out who calls, and lets each caller do what its role permits.
//!
//! ```text
//! connection ──► Gate::caller ──► Guard (one per connection) ──► ApiServer ──► redact ──► caller
//!                                   │ role, owner of the task
//!                                   └──► audit log
//! ```
//!
//! **Invariant** every call of a client passes [`Guard`], and an RPC that declares no permission does not compile. Calls that
//! another node forwards were checked there: only nodes may send them.
//!
//! **Invariant** a request that can start a stored task carries the caller's [permit](proto::permit) to the leader, unless the caller
//! is an operator.
//!
//! | module | contents |
//! |---|---|
//! | `directory` | names and groups of users |
//! | `gate` | [`Gate`]: the rules in effect, and the user behind a connection |
//! | `rights` | the roles and grants that each permission requires |
//! | `grants` | what `work`, `submit` and `run` grants permit |
//! | `proxy` | tokens for the clients of a local proxy |
//! | `denial` | messages for callers whose role is too low |
//! | `server` | [`Guard`]: checks, calls, records |
//! | `redact` | what others than its owner see of a task |
//! | `metrics` | counters of the calls, by method and result |

mod denial;
mod directory;
mod gate;
mod grants;
mod metrics;
pub(crate) mod proxy;
mod redact;
mod rights;
mod server;
mod signals;
#[cfg(test)]
mod tests;

pub(crate) use self::gate::{Gate, Mode, opener};
pub(crate) use self::server::{Bearer, Guard, Hop, owner};
