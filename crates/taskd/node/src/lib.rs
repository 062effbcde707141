//! A node as a library: build it, start it, stop it.
//!
//! ```no_run
//! # mod taskd { pub use ::node::{Config, Node}; }
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use taskd::{Config, Node};
//!
//! let config = Config::new("n1".parse()?, "127.0.0.1:2181");
//! let mut node = Node::builder(config).start().await?;
//! node.ready().await;
//! // …
//! let report = node.stop().await;
//! assert!(report.abandoned.is_empty());
//! # Ok(())
//! # }
//! ```
//!
//! The library installs no signal handler and no log subscriber. If a node hangs, its [`HangPolicy`] must
//! terminate the process. The default policy only logs, and [`Builder::exit_on_hang`] sets one that exits.
//!
//! **Invariant:** the modules import each other without cycles, and only `builder` imports `wiring`.
//!
//! | module | contents |
//! |---|---|
//! | [`config`] | the configuration, and its sources |
//! | [`service`] | task services written in Rust |
//! | [`telemetry`] | the daemon's log |
//! | `supervisor` | one owner loop that starts, watches and stops every component |
//! | `application` | the handlers and leader services of an embedding application |
//! | `wiring` | the composition root: builds every component |
//! | `node_state` | the state that the supervisor publishes, and that all other parts read |
//! | `dispatchers`, `standby` | builds the dispatcher of each term; reads the task log before a handover |
//! | `notifier` | runs the delivery of notifications in each term |
//! | `archiving` | chooses the archive and supplies its data |
//! | `progress` | measures the dispatcher's responses and commits, and the heartbeats of other components |
//! | `promising` | the settings and connections of failsafe mode |
//! | `hardware` | distinguishes the machine from a clone of its disk |
//! | `outage` | detects a cluster-wide outage of ZooKeeper, during which the node stays ready |
//! | `guard` | access control in front of the API |
//! | `http`, `http_backend` | the HTTP port, and the backend for the `web` crate |
//! | `api_server`, `links` | serves the calls of clients, and those of runners to the leader |
//! | `metrics` | the Prometheus metrics |
//! | `tls_state` | the TLS state that the node publishes, and the heartbeats of an excluded node |
//! | `status` | collects the data for `cluster status` |

pub mod config;
pub mod service;
pub mod telemetry;

mod api_server;
mod application;
mod archiving;
mod builder;
mod client_certificates;
mod clocks;
mod coordination;
mod data_dir;
mod dispatchers;
mod embedded;
mod encryption;
mod error;
mod guard;
mod handle;
mod hardware;
mod http;
mod http_backend;
mod links;
mod listeners;
mod metrics;
mod node_state;
mod notifier;
mod open_files;
mod outage;
mod owner;
mod peer_history;
mod progress;
mod promising;
mod reach;
mod reload;
mod run;
mod settler;
mod standby;
mod status;
mod summary;
mod supervisor;
mod tls_state;
mod value_sources;
mod vips;
mod wiring;
mod zookeeper;

pub use application::leader::Leadership;
pub use builder::{Builder, LogOnly, Node, exits_after_stop};
pub use config::Config;
pub use data_dir::DataDirError;
pub use error::StartError;
pub use handle::{NodeHandle, web_url};
pub use open_files::raise_open_files;
pub use reload::{Reloaded, Reloader, reload_reporting};
pub use summary::Summaries;
pub use supervisor::watchdog::{HangPolicy, Wedge};
pub use supervisor::{StopCause, StopReport, StopRequester};
pub use tunnel::Tunnel;
