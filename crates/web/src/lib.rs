//! The HTTP side of a node: health checks, metrics, the API as JSON, live events, and the page.
//!
//! ```text
//! connection ──► Server ──► browser (Host, Origin) ──► Visitor (who asks) ──► handler ──► ApiClient, in this process
//! ```
//!
//! **Invariant** a handler has no logic of its own: it translates a request into a call of [`proto::api::Api`], which passes the
//! node's guard as every other call does, and the answer into JSON.
//!
//! **Invariant** no body is read before the caller's role is checked, and a large one only within the node's [`client::net::Budget`].
//!
//! | module | contents |
//! |---|---|
//! | `backend` | [`Backend`]: what the server asks of its node |
//! | `server` | [`Server`]: serves one connection |
//! | `slots` | [`Slots`]: the connection limit, and eviction of idle connections |
//! | `long_polls` | separate connection limits for workers and waiting clients |
//! | `activity` | whether a connection is idle, and its timeouts |
//! | `patient` | gives up on clients that do not read |
//! | `repoll` | keeps a connection that wakes itself on its thread |
//! | `browser` | refuses what other web sites make a browser send |
//! | `proxy` | recognizes requests that a reverse proxy has forwarded |
//! | `visitor` | who sends a request: bearer token, cookie, or the connection's user |
//! | `problem` | errors as `application/problem+json` |
//! | `read` | what a request says in its path, query and body |
//! | `api` | the calls below `/v1` |
//! | `sse` | responses as server-sent events, with keep-alives |
//! | `hub` | events for everybody who listens |
//! | `health` | `/livez`, `/readyz`, `/leader`, `/holds/SERVICE` |
//! | `fuzz` | the check that the fuzzer runs on request bodies |
//! | `metrics` | `/metrics` |
//! | `page` | the page for browsers |

mod activity;
mod api;
mod backend;
mod browser;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod health;
mod hub;
mod long_polls;
mod metrics;
mod page;
mod patient;
mod problem;
mod proxy;
mod read;
mod repoll;
mod server;
mod slots;
mod sse;
#[cfg(test)]
mod tests;
mod visitor;

pub use backend::{Answered, Backend, Calls, Check, Intent, Permits, Right, Session};
pub use proxy::Proxied;
pub use server::{Limits, Server};
pub use slots::{Slot, Slots};
