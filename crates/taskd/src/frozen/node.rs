//! Aliases of the items in the crate's root, and the TLS tunnel to ZooKeeper.

pub use ::node::{
    Builder, Config, DataDirError, HangPolicy, LogOnly, Node, NodeHandle, Reloaded, Reloader, StartError,
    StopCause, StopReport, StopRequester, Summaries, Tunnel, Wedge,
};

pub use crate::{config, service, telemetry};
