//! taskd's side: three nodes with two services between them, and three ZooKeeper servers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use checkers::history::Timing;
use harness::cluster::Service;
use harness::{Client, Interrupt, Network, process};
use nix::sys::signal::Signal;

use super::ground::{FIRST, Ground, INTERFACE, SECOND, VIPS};
use super::observer::Observer;
use super::page::Page;
use super::play::STEADY;
use super::scenario::GRACE;
use crate::lab::Started;
use crate::node::{Node, Program, Stopped};
use crate::time::boot_ns;

/// The services' names; [`FIRST`] and [`SECOND`] are their addresses.
pub(crate) const SERVICES: [&str; 2] = ["iscsi", "management"];
/// A busy machine takes its time.
const WHOLE: Duration = Duration::from_secs(60);
/// Between two questions to the command line.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Longest that one command may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// Its own promise, and what a busy machine adds to starting and reaping a process.
const STOP_MAX: Duration = Duration::from_millis(5_500);
/// Ticks after which a follower that hears nothing of ZooKeeper's leader gives it up.
const SYNC_LIMIT: u32 = 4;

/// Services in the cluster's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Services {
    Both,
    /// The first one is there, but nobody is to hold it.
    FirstDisabled,
    OnlySecond,
}

impl Services {
    /// Opposite preferences. A hold-down that is over when the next fault comes.
    pub(crate) fn text(self) -> String {
        let list = |mask: u32| {
            let chosen = (0..VIPS.len()).filter(|vip| mask & (1 << vip) != 0).map(|vip| VIPS[vip]);
            let entry = |vip: std::net::IpAddr| {
                let prefix = if vip.is_ipv4() { 24 } else { 64 };
                format!("{{ address = \"{vip}/{prefix}\", interface = \"{INTERFACE}\" }}")
            };
            chosen.map(entry).collect::<Vec<_>>().join(", ")
        };
        let service = |index: usize, mask: u32, preferred: &str, more: &str| {
            format!(
                "[service.{}]\nvips = [{}]\npreferred = [{preferred}]\nhold_down = \"500ms\"\ntakeover_grace = \"{}ms\"\n{more}\n",
                SERVICES[index],
                list(mask),
                GRACE.as_millis(),
            )
        };
        let second = service(1, SECOND, "\"n2\", \"n1\"", "");
        let disabled = if self == Self::FirstDisabled { "enabled = false\n" } else { "" };
        match self {
            Self::OnlySecond => second,
            Self::Both | Self::FirstDisabled => service(0, FIRST, "\"n1\", \"n2\"", disabled) + &second,
        }
    }

    pub(crate) fn mask(self) -> u32 {
        if self == Self::Both { FIRST | SECOND } else { SECOND }
    }
}

/// A running cluster. Dropping it kills everything and removes the network.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) dir: PathBuf,
    pub(crate) timing: Timing,
    pub(crate) nodes: Vec<Node>,
    pub(crate) servers: Service,
    pub(crate) client: Client,
    pub(crate) interrupt: Interrupt,
    pub(crate) services: Services,
    // After the processes.
    pub(crate) ground: Ground,
}

impl Cluster {
    /// Starts everything and applies the configuration; does not wait until somebody holds the addresses.
    pub(crate) fn start(
        ground: Ground,
        dir: &Path,
        taskd: &Path,
        timing: Timing,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let program = Program {
            taskd: taskd.to_owned(),
            failpoints: String::new(),
            faketime: None,
            retention: None,
            holds_addresses: true,
        };
        let hosts = (&ground.servers[..], &ground.nodes[..]);
        let started = Started::start(&ground.net, dir, hosts, &program, timing, SYNC_LIMIT, interrupt)?;
        let Started { servers, nodes, client } = started;
        let (dir, interrupt) = (dir.to_owned(), interrupt.clone());
        let services = Services::Both;
        let mut cluster = Self { dir, timing, nodes, servers, client, interrupt, services, ground };
        cluster.apply(Services::Both)?;
        Ok(cluster)
    }

    pub(crate) fn net(&self) -> &Network {
        &self.ground.net
    }

    /// Gives the cluster another configuration, through whichever node answers.
    pub(crate) fn apply(&mut self, services: Services) -> Result<()> {
        let file = self.dir.join("services.toml");
        fs::write(&file, services.text())?;
        let file = file.to_string_lossy().into_owned();
        self.order(&["config", "apply", "--remove", &file])?;
        self.services = services;
        Ok(())
    }

    /// Has a node hold a service.
    pub(crate) fn r#move(&self, service: usize, node: usize) -> Result<()> {
        let name = &self.nodes[node].name;
        self.order(&["vip", "move", SERVICES[service], "--to", name])
    }

    /// Runs a command of the command line, again and again until it succeeds.
    pub(crate) fn order(&self, args: &[&str]) -> Result<()> {
        let mut last = String::new();
        let done = self.interrupt.until(WHOLE, || {
            let mut command = self.command(args);
            // The last words are for people.
            let done = process::run(&mut command, "");
            Ok(done.map_err(|error| last = format!("{error:#}")).ok())
        })?;
        if done.is_none() {
            bail!("taskd {} failed for {WHOLE:?}: {last}", args.join(" "));
        }
        Ok(())
    }

    fn command(&self, args: &[&str]) -> Command {
        self.client.command(&self.client.addresses, args)
    }

    /// Asks whichever node answers for the page about virtual IPs.
    pub(crate) fn page(&self) -> Option<Page> {
        self.page_of(&self.client.addresses)
    }

    /// Asks the first of these nodes that answers for the page about virtual IPs.
    pub(crate) fn page_of(&self, addresses: &[String]) -> Option<Page> {
        let (_, text) =
            process::ask(&mut self.client.command(addresses, &["vip", "list", "-o", "json"]), PATIENCE)?;
        serde_json::from_str(&text).ok()
    }

    /// Waits until every node runs and may hold everything, and each service is held by one node and answers.
    pub(crate) fn whole(&mut self, eyes: &Observer) -> Result<Result<(), String>> {
        let (interrupt, mask) = (self.interrupt.clone(), self.services.mask());
        let mut last = String::from("nobody answered");
        let mut asked: Option<Instant> = None;
        let whole = interrupt.until(WHOLE, || {
            for node in &mut self.nodes {
                if let Some(status) = node.ended()? {
                    bail!("{} ended by itself ({status})", node.name);
                }
            }
            if let Some(trouble) = unheard(eyes, mask) {
                last = trouble;
                return Ok(None);
            }
            if asked.is_some_and(|at| at.elapsed() < ASK_EVERY) {
                return Ok(None);
            }
            let page = self.page();
            asked = Some(Instant::now());
            let Some(page) = page else { return Ok(None) };
            Ok(match page.trouble(&self.ground.node_names(), mask == (FIRST | SECOND)) {
                Some(trouble) => {
                    last = trouble;
                    None
                }
                None => Some(()),
            })
        })?;
        if whole.is_none()
            && let Some(page) = self.page()
        {
            last += &format!("; {}", page.words());
        }
        Ok(whole.ok_or(last))
    }

    /// SIGTERM, and what is wrong with how it ended.
    pub(crate) fn stop(&mut self, node: usize) -> Result<Vec<String>> {
        let stopped = self.nodes[node].stop()?;
        Ok(wrong_stop(&self.nodes[node].name, &stopped))
    }

    pub(crate) fn start_node(&mut self, node: usize) -> Result<()> {
        self.nodes[node].start()
    }

    /// Returns the lengths of the nodes' logs.
    pub(crate) fn log_lengths(&self) -> Vec<u64> {
        let length = |node: &Node| fs::metadata(node.log()).map_or(0, |meta| meta.len());
        self.nodes.iter().map(length).collect()
    }

    /// Returns the nodes' log lines since their logs had these lengths.
    pub(crate) fn logged_since(&self, lengths: &[u64]) -> String {
        let since = |(node, length): (&Node, &u64)| {
            let text = fs::read(node.log()).unwrap_or_default();
            let from = usize::try_from(*length).unwrap_or(usize::MAX).min(text.len());
            format!("== {}\n{}", node.name, String::from_utf8_lossy(&text[from..]))
        };
        self.nodes.iter().zip(lengths).map(since).collect()
    }

    /// Stops every node at the same time; what is wrong with how they ended.
    pub(crate) fn stop_everything(&mut self) -> Result<Vec<String>> {
        let (begun, at_ns) = (Instant::now(), boot_ns());
        for node in &self.nodes {
            node.signal(Signal::SIGTERM).context("in the end")?;
        }
        let mut wrong = Vec::new();
        for node in &mut self.nodes {
            let stopped = node.wait(at_ns, begun)?;
            wrong.extend(wrong_stop(&node.name, &stopped));
        }
        Ok(wrong)
    }
}

/// Finds an address that does not steadily answer, or is not on exactly one node.
fn unheard(eyes: &Observer, mask: u32) -> Option<String> {
    let chosen = (0..VIPS.len()).filter(|vip| mask & (1 << vip) != 0);
    for vip in chosen {
        let owners = eyes.owners(vip);
        if owners.len() != 1 {
            return Some(format!("{} is on {owners:?}", VIPS[vip]));
        }
        if super::ground::ASKED.contains(&vip) && eyes.steady(vip, STEADY).is_none() {
            return Some(format!("{} does not steadily answer", VIPS[vip]));
        }
    }
    None
}

fn wrong_stop(name: &str, stopped: &Stopped) -> Vec<String> {
    let mut wrong = Vec::new();
    if stopped.took > STOP_MAX {
        wrong.push(format!("{name} took {:.2?} to stop", stopped.took));
    }
    if !stopped.status.is_some_and(|status| status.success()) {
        wrong.push(format!("{name} ended with {:?}", stopped.status));
    }
    if !stopped.left.is_empty() {
        wrong.push(format!("{name} left processes: {}", stopped.left.join(", ")));
    }
    wrong
}
