//! Where a process runs.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;

use crate::{Client, Network, process};

/// The network and process group of a process.
#[derive(Clone, Debug)]
pub enum Host {
    /// This machine, in a separate process group that Ctrl-C does not reach. The process receives SIGTERM when the thread that
    /// started it exits.
    Loopback,
    /// This machine, in the caller's process group. Tests use this: their threads may be short-lived, and the test runner kills
    /// the group after a timeout.
    Child,
    /// A named host of a network. The process is killed when the thread that started it exits.
    Namespace(Arc<Network>, String),
}

impl Host {
    /// Returns the host `name` of a network.
    pub fn on(net: &Arc<Network>, name: &str) -> Self {
        Self::Namespace(Arc::clone(net), name.to_owned())
    }

    /// Returns a command that runs on this host, without the caller's `TASKD_…` variables.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let program = program.as_ref();
        let mut command = match self {
            Self::Loopback => process::tied_to_us(program, Signal::SIGTERM, None),
            Self::Child => Command::new(program),
            Self::Namespace(net, name) => net.command(name, program),
        };
        process::without_settings(&mut command).stdin(Stdio::null()).env("NO_COLOR", "1");
        command
    }

    /// Returns a client that runs `taskd` on this host.
    pub fn client(&self, taskd: &Path, addresses: Vec<String>, timeout: Duration) -> Client {
        // Clients are short-lived and need no process group.
        let host = if matches!(self, Self::Loopback) { &Self::Child } else { self };
        Client::new(&host.command(taskd), addresses, timeout)
    }

    /// Calls `work` in this host's network.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        match self {
            Self::Loopback | Self::Child => Ok(work()),
            Self::Namespace(net, name) => net.on(name, work),
        }
    }

    /// Returns the ids of all processes in this host's namespace; empty outside of namespaces.
    pub fn pids(&self) -> Vec<i32> {
        match self {
            Self::Loopback | Self::Child => Vec::new(),
            Self::Namespace(net, name) => net.pids(name),
        }
    }
}
