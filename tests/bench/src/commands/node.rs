//! One taskd, started as the README starts it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::{self, Host, NodeConfig, STOP_WITHIN};
use harness::{Client, Interrupt};

use super::SLOTS;

/// Ports that a node takes: its own, and those of HTTP and of its coordination service.
pub(crate) const PORTS: u16 = 3;
const READY_WITHIN: Duration = Duration::from_secs(60);

/// A node with its own coordination service. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Node {
    name: String,
    node: cluster::Node,
    client: Client,
}

impl Node {
    /// Starts `program` and waits until it leads itself.
    pub(crate) fn start(
        name: &str,
        program: &Path,
        dir: &Path,
        port: u16,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let program = program.canonicalize().with_context(|| format!("there is no {}", program.display()))?;
        let address = |n: u16| format!("127.0.0.1:{}", port.saturating_add(n));
        let data = dir.join(format!("node-{port}"));
        let mut config = NodeConfig::standard("n1", &address(0), "", &data);
        config.file = format!("node-{port}");
        let mut node = cluster::Node::new(config, dir, &program, Host::Loopback)?;
        let (data, listen, http) = (data.to_string_lossy(), address(0), address(1));
        node.typed(&["serve", "--embedded", "--allow-exec", "--node-id", "n1", "--data-dir", &data]);
        node.arguments.extend(["--listen".to_owned(), listen, "--http".to_owned(), http]);
        node.environment.insert("TASKD_COORDINATION__EMBEDDED_LISTEN".to_owned(), address(2));
        node.environment.insert("TASKD_NODE__SLOTS".to_owned(), SLOTS.to_string());
        node.start()?;
        node.wait_leader(READY_WITHIN, interrupt).with_context(|| format!("failed to start {name}"))?;
        Ok(Self { name: name.to_owned(), client: node.client(), node })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn pid(&self) -> Result<i32> {
        self.node.process.pid()
    }

    /// A command of its client.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        self.client.command(&self.client.addresses, args)
    }

    /// Fails if one of the newest tasks did not succeed.
    pub(crate) fn check(&self) -> Result<()> {
        let tasks = self.client.tasks()?;
        let other = tasks.iter().find(|task| task.state != "succeeded");
        ensure!(other.is_none(), "{}: a task did not succeed: {other:?}", self.name);
        Ok(())
    }

    /// Ends it in order.
    pub(crate) fn stop(mut self) -> Result<()> {
        let stopped = self.node.process.stop(STOP_WITHIN)?;
        ensure!(stopped.is_some_and(|stopped| !stopped.killed), "{} did not stop in order", self.name);
        Ok(())
    }
}
