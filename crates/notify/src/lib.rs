//! Delivers the notices in the task log to webhooks and mail servers. It runs only on the leader.
//!
//! ```text
//! [notify.NAME] ──config::take──► Target ──route──► dispatcher ──records──► notices in the task log
//!                                   │                                          │ read        ▲ acknowledge
//!                                   └──► driver ──one task per target──► sender ──► message ──► transport ──► receiver
//!                                                                          └── outbox decides what to send, and when
//! ```
//!
//! **Invariants**
//! - A notice is acknowledged only after its receiver has accepted it, and a discarded one is counted in the task log.
//! - The latest error of a target is stored in the task log, so that the next leader reports it too.
//! - Targets share no task, connection or timer, so a slow target never delays another.
//! - Credentials are read for each delivery. Errors contain neither a credential nor the path of a URL.
//!
//! | Module | Contents |
//! |---|---|
//! | [`config`], `target`, `url` | Parsing the targets; no I/O |
//! | `phase`, `driver`, `handle` | The [`Notifier`], its owner loop and its [`Handle`] |
//! | `outbox` | Batching, backoff and discarding; no I/O |
//! | `sender` | The delivery loop of one target |
//! | `message` | The JSON, Slack and mail formats; no I/O |
//! | `template`, `alert` | Custom JSON bodies, and the keys that relate a recovery to its failure; no I/O |
//! | `transport` | Secrets, TLS, proxies, HTTP and SMTP |

pub mod config;

mod alert;
mod driver;
mod handle;
mod message;
mod metrics;
mod options;
mod outbox;
mod phase;
mod sender;
mod target;
mod template;
#[cfg(test)]
mod tests;
mod transport;
mod url;

pub use handle::Handle;
pub use metrics::Metrics;
pub use options::{Notices, Options, Targets};
pub use phase::{EDGES, Edge, MERMAID, Notifier, Phase, PhaseId, Ready, Running, Stopped};
