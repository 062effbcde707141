//! The HTTP server of a node: health checks, metrics, the JSON API, live events, and the web UI.
//!
//! ```text
//! connection ──► Server ──► browser (Host, Origin) ──► Caller (authentication) ──► handler ──► in-process API
//! ```
//!
//! **Invariant** a handler has no logic of its own: it translates a request into a call of [`proto::api::Api`], which the node
//! authorizes like any other call, and the response into JSON.
//!
//! **Invariant** no body is read before the caller's role is checked, and a large one only within the node's
//! [`listener::Budget`] or the limits of `transfers`. Only a webhook's delivery is read first, within `intake`.
//!
//! | module | contents |
//! |---|---|
//! | `backend` | [`Backend`]: the server's interface to its node |
//! | `server` | [`Server`]: serves one connection |
//! | `slots` | [`Slots`]: the connection limit, and eviction of idle connections |
//! | `long_polls` | separate connection limits for workers and waiting clients |
//! | `transfers` | separate limits for uploads and downloads of large values |
//! | `intake` | separate limits for the deliveries of webhooks, which are read before they are authenticated |
//! | `activity` | whether a connection is idle, and its timeouts |
//! | `timeout_stream` | write timeouts and half-closed connections |
//! | `repoll` | keeps a connection that wakes itself on its thread |
//! | `browser` | rejects cross-site requests and DNS rebinding |
//! | `proxy` | recognizes requests that a reverse proxy has forwarded |
//! | `caller` | identifies the caller by bearer token, cookie, or the connection's user |
//! | `problem` | errors as `application/problem+json` |
//! | `read` | extractors for a request's path, query and body |
//! | `api` | the endpoints under `/v1` |
//! | `rpc` | `/v1/rpc`: upgrades a connection to the RPC protocol |
//! | `sse` | responses as server-sent events, with keep-alives |
//! | `hub` | distributes events to listeners |
//! | `health` | `/livez`, `/readyz`, `/leader`, `/holds/SERVICE` |
//! | `fuzz` | the check that the fuzzer runs on request bodies |
//! | `metrics` | `/metrics` |
//! | `page` | the web UI |

mod activity;
mod api;
mod backend;
mod browser;
mod caller;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod health;
mod hub;
mod intake;
mod long_polls;
mod metrics;
mod page;
mod problem;
mod proxy;
mod read;
mod repoll;
mod rpc;
mod server;
mod slots;
mod sse;
#[cfg(test)]
mod tests;
mod timeout_stream;
mod transfers;

pub use backend::{
    Backend, Calls, Check, CheckError, Headers, Intent, Permits, ResponseFuture, Session, Sso,
};
pub use proxy::{Proxied, ProxyError};
pub use server::{Limits, Server};
pub use slots::{Slot, Slots};
