//! A cluster as the guides install it, with ZooKeeper, TLS and access rules. The soak and the ordinary days run on it.

pub(crate) mod credentials;
pub(crate) mod journal;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use checkers::history::STOP_MAX;
use checkers::history::Timing;
use harness::cluster::{Host, Kind, NodeConfig, Settings};
use harness::{Client, Interrupt, process};
use nix::sys::signal::Signal;

use self::credentials::Credentials;
use self::journal::Journal;
use crate::lab::{Lab, PEOPLE, prepare_service};
use crate::lateness::{Lateness, Pass};
use crate::node::{Node, Program};
use crate::noise::Noise;
use crate::pace;
use crate::time::boot_ns;
use crate::vips::ground::{Ground, VIPS};
use crate::vips::observer::Observer;

/// The number of nodes at the start.
const NODES: usize = 3;
/// The operator's binary, relative to the run's directory.
pub(crate) const COMMAND_LINE: &str = "programs/client";
pub(crate) const HTTP_PORT: u16 = 10680;
/// The address of the host [`PEOPLE`] in a [`Ground`].
pub(crate) const PEOPLE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 96);
/// The deadline of every wait for the cluster. It includes TCP's backoff after a partition, and a busy machine.
const WITHIN: Duration = Duration::from_secs(150);
const QUERY_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_WITHIN: Duration = Duration::from_secs(10);
/// The time that a busy machine may add to a stop, for delivering the signal and reaping the process.
const STOP_ALLOWANCE: Duration = Duration::from_secs(1);
/// The exit code of a daemon that its watchdog has terminated.
const WATCHDOG_EXIT_CODE: i32 = 70;

/// The differences between the clusters of the suites.
pub(crate) struct Setup<'a> {
    pub(crate) ground: Ground,
    pub(crate) eyes: Observer,
    /// The released binary that the nodes run until they are upgraded.
    pub(crate) old_release: Option<&'a Path>,
    /// The kinds that the application may run and submit.
    pub(crate) kinds: &'static [&'static str],
    /// The timing of the nodes, and the tick of the servers.
    pub(crate) timing: Timing,
    /// Changes a node before its first start.
    pub(crate) prepare: &'a dyn Fn(&mut Node) -> Result<()>,
}

/// A running cluster. Dropping it kills everything.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) eyes: Arc<Observer>,
    pub(crate) lab: Lab,
    pub(crate) ground: Ground,
    pub(crate) credentials: Credentials,
    pub(crate) slowest_stop: Duration,
    /// True if the latest fault paused a daemon, which its watchdog may end when it resumes.
    pub(crate) was_paused: bool,
    pub(crate) noise: Noise,
    /// The program of a new node.
    installed: Program,
    new_release: PathBuf,
    pass: Pass,
    /// The stops that were late while the machine was paused, with their nodes.
    inconclusive: Vec<(usize, Signal)>,
}

impl Site {
    /// Starts ZooKeeper and the first three nodes of the ground, without waiting for the nodes.
    pub(crate) fn start(
        dir: &Path,
        program: &Program,
        setup: Setup<'_>,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let Setup { ground, eyes, old_release, kinds, timing, prepare } = setup;
        let net = Arc::clone(&ground.net);
        let settings = Settings { tick: timing.tick, ..Settings::DEFAULT };
        let mut servers = prepare_service(&net, dir, &ground.servers, program, Kind::ZooKeeper, settings)?;
        servers.spawn()?;
        fs::create_dir_all(dir.join("programs"))?;
        let mut first = program.taskd.clone();
        if let Some(binary) = old_release {
            first = dir.join("programs/released");
            fs::copy(binary, &first).with_context(|| format!("failed to copy {}", binary.display()))?;
        }
        fs::hard_link(&first, dir.join(COMMAND_LINE))?;
        let credentials = Credentials::create(dir, &dir.join(COMMAND_LINE), &ground, kinds)?;
        servers.start(interrupt)?;

        let mut taskd = Host::on(&net, PEOPLE).command("env");
        taskd.arg(format!("TASKD_CERT={}", credentials.operator().display())).arg(dir.join(COMMAND_LINE));
        let client = Client::new(&taskd, Vec::new(), QUERY_WITHIN);
        let (dir, interrupt, nodes) = (dir.to_owned(), interrupt.clone(), Vec::new());
        let mut site = Self {
            eyes: Arc::new(eyes),
            lab: Lab { dir, timing, nodes, servers, client, interrupt, spared: None, net },
            ground,
            credentials,
            slowest_stop: Duration::ZERO,
            was_paused: false,
            noise: Noise::start(),
            installed: Program { taskd: first, faketime: None, ..program.clone() },
            new_release: program.taskd.clone(),
            pass: Pass::First,
            inconclusive: Vec::new(),
        };
        (0..NODES).try_for_each(|_| site.add_node(prepare))?;
        Ok(site)
    }

    /// Installs and starts a node on the next machine of the ground. `prepare` changes the settings of the installation guide.
    pub(crate) fn add_node(&mut self, prepare: &dyn Fn(&mut Node) -> Result<()>) -> Result<()> {
        let lab = &mut self.lab;
        let host = self.ground.nodes.get(lab.nodes.len()).context("no machine is left")?;
        self.credentials.issue(&host.0)?;
        let machine = Host::on(&lab.net, &host.0);
        let mut node =
            Node::prepare(&lab.dir, &self.installed, host, machine, lab.servers.hosts(), lab.timing)?;
        node.configure(&|config| configure(config, &self.credentials))?;
        node.disable_failpoints();
        prepare(&mut node)?;
        node.start()?;
        lab.client.addresses.push(node.listen().to_owned());
        lab.nodes.push(node);
        Ok(())
    }

    /// Returns true if the nodes and the command line have the new release.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.installed.taskd == self.new_release
    }

    /// Installs the new release on one node and restarts it, as `docs/guides/upgrade.md` describes.
    pub(crate) fn upgrade(&mut self, node: usize, journal: &Journal) -> Result<()> {
        if !self.is_upgraded() {
            self.lab.nodes[node].upgrade(&self.new_release)?;
        }
        self.restart(node, Signal::SIGTERM, journal)
    }

    /// Upgrades the command line, and raises the feature level.
    pub(crate) fn finish_upgrade(&mut self) -> Result<()> {
        if !self.is_upgraded() {
            let link = self.command_line().with_extension("new");
            fs::hard_link(&self.new_release, &link)?;
            fs::rename(&link, self.command_line())?;
            self.installed.taskd.clone_from(&self.new_release);
        }
        self.order(&["cluster", "finish-upgrade"])
    }

    /// Returns the path of the operator's binary.
    pub(crate) fn command_line(&self) -> PathBuf {
        self.lab.dir.join(COMMAND_LINE)
    }

    /// Returns the value of `TASKD_URL` for applications.
    pub(crate) fn urls(&self) -> String {
        let urls = self.ground.nodes[..NODES].iter().map(|(_, ip)| format!("https://{ip}:{HTTP_PORT}"));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Applies a cluster configuration.
    pub(crate) fn apply(&self, text: &str) -> Result<()> {
        let file = self.lab.dir.join("cluster.toml");
        fs::write(&file, text)?;
        self.order(&["config", "apply", &file.to_string_lossy()])
    }

    /// Repeats a command until it succeeds.
    pub(crate) fn order(&self, args: &[&str]) -> Result<()> {
        let client = &self.lab.client;
        self.eventually(|| {
            let output = process::output(&mut client.command(&client.addresses, args), WITHIN)?;
            ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
            Ok(())
        })
    }

    /// Repeats `check` until it succeeds. Returns its last error after the deadline.
    pub(crate) fn eventually<T>(&self, check: impl FnMut() -> Result<T>) -> Result<T> {
        eventually(&self.lab.interrupt, check)
    }

    /// Like [`eventually`](Self::eventually), but restarts the nodes that exit meanwhile.
    fn supervised<T>(&mut self, journal: &Journal, check: impl Fn(&Self) -> Result<T>) -> Result<T> {
        eventually(&self.lab.interrupt.clone(), || {
            self.supervise(journal)?;
            check(self)
        })
    }

    /// Starts every node that is not running, as a service manager would. One that has exited on its own is a violation.
    pub(crate) fn supervise(&mut self, journal: &Journal) -> Result<()> {
        for (index, node) in self.lab.nodes.iter_mut().enumerate() {
            if let Some(status) = node.ended()? {
                let text = format!("{} exited ({status}): {}", node.name, process::tail(node.log(), 1));
                if self.was_paused
                    && Some(index) != self.lab.spared
                    && status.code() == Some(WATCHDOG_EXIT_CODE)
                {
                    journal.say(&text);
                } else {
                    journal.violation(format!("Exit: {text}"));
                }
            }
            if !node.runs() {
                node.start()?;
            }
        }
        Ok(())
    }

    /// Returns the leader's index if all servers and nodes are back, one node leads, and each address has a holder.
    fn recovered(&self) -> Result<usize> {
        ensure!(
            self.lab.servers.probe().srvr()?.iter().all(Option::is_some),
            "a ZooKeeper server does not serve"
        );
        let status = self.lab.client.status()?;
        let leader =
            status.leader.filter(|leader| leader.serving && status.members.len() == self.lab.nodes.len());
        let index = leader.and_then(|leader| self.lab.nodes.iter().position(|node| node.name == leader.node));
        let index = index.context(status.summary)?;
        ensure!(is_held(&self.eyes), "a virtual IP has no holder");
        Ok(index)
    }

    /// Succeeds if the cluster has recovered and reports no problem.
    pub(crate) fn healthy(&self) -> Result<()> {
        let status = self.lab.client.status()?;
        ensure!(status.health == "healthy", status.summary);
        self.recovered().map(drop)
    }

    /// Waits until the cluster has [recovered](Self::recovered), and returns the leader's index.
    pub(crate) fn wait_recovered(&mut self, journal: &Journal) -> Result<usize> {
        self.supervised(journal, Self::recovered)
    }

    pub(crate) fn wait_healthy(&mut self, journal: &Journal) -> Result<()> {
        self.supervised(journal, Self::healthy)
    }

    /// Makes a node the leader.
    pub(crate) fn hand_over(&mut self, to: usize, journal: &Journal) -> Result<()> {
        self.supervised(journal, |site| {
            let (client, name) = (&site.lab.client, &site.lab.nodes[to].name);
            if client.leader()?.is_some_and(|leader| leader.node == *name) {
                return Ok(());
            }
            let mut command = client.command(&client.addresses, &["cluster", "handover", "--to", name]);
            let output = process::output(&mut command, WITHIN)?;
            ensure!(output.status.success(), "the handover to {name} failed: {}", output.stderr.trim());
            Ok(())
        })
    }

    /// Stops a node and checks the shutdown. SIGTERM leaves its commands running, and SIGINT terminates them.
    pub(crate) fn stop(&mut self, index: usize, signal: Signal, journal: &Journal) -> Result<()> {
        let (node, at_ns, begun) = (&mut self.lab.nodes[index], boot_ns(), Instant::now());
        node.signal(signal)?;
        let servers = Vec::from_iter(self.lab.servers.iter().flat_map(|server| server.process.pid()));
        let stopped = node.wait_beside(&servers, at_ns, begun)?;
        let (name, took) = (&node.name, stopped.took);
        journal.note(&format!("{name} stopped {took:.2?} after {signal}"));
        self.slowest_stop = self.slowest_stop.max(took);
        let (mut lateness, lost) = (Lateness::new(self.pass), self.noise.paused(at_ns, boot_ns()));
        if let Some(text) =
            lateness.check(&format!("Stop: {signal} for {name}"), took, STOP_MAX + STOP_ALLOWANCE, lost)
        {
            journal.violation(text);
        }
        self.inconclusive.extend(lateness.is_inconclusive().then_some((index, signal)));
        if let Some(status) = stopped.status.filter(|status| !status.success()) {
            journal.violation(format!("Stop: {name} exited ({status}) {took:.2?} after {signal}"));
        }
        if signal == Signal::SIGINT && !stopped.left.is_empty() {
            journal.violation(format!("Stop: {name} left processes behind: {}", stopped.left.join(", ")));
        }
        Ok(())
    }

    /// Repeats each inconclusive stop. Call this after the load has ended.
    pub(crate) fn repeat_stops(&mut self, journal: &Journal) -> Result<()> {
        self.pass = Pass::Repeat;
        for (node, signal) in std::mem::take(&mut self.inconclusive) {
            self.wait_healthy(journal)?;
            pace::admit_repetition(
                &format!("{signal} for {}", self.lab.nodes[node].name),
                &self.lab.interrupt,
            )?;
            self.stop(node, signal, journal)?;
        }
        Ok(())
    }

    pub(crate) fn restart(&mut self, node: usize, signal: Signal, journal: &Journal) -> Result<()> {
        self.stop(node, signal, journal)?;
        self.lab.nodes[node].start()
    }
}

fn eventually<T>(interrupt: &Interrupt, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(error) if begun.elapsed() >= WITHIN => {
                return Err(error.context(format!("timed out after {WITHIN:?}")));
            }
            Err(_) => interrupt.sleep(QUERY_INTERVAL)?,
        }
    }
}

/// Returns true if each virtual IP is on a node.
pub(crate) fn is_held(eyes: &Observer) -> bool {
    (0..VIPS.len()).all(|vip| !eyes.owners(vip).is_empty())
}

/// Sets the keys of the installation guide, all of which both releases accept.
fn configure(config: &mut NodeConfig, credentials: &Credentials) {
    for key in ["node.insecure", "tasks.heartbeat"] {
        config.unset(key);
    }
    let bundle = credentials.bundle(&config.id);
    config.set_quoted("tls.cert", &bundle);
    config.set_quoted("coordination.auth_file", &bundle);
    config.set_quoted("access.file", credentials.rules());
    // The host is a network namespace, and the leader probe uses its loopback address.
    config.set_quoted("http.listen", format!("0.0.0.0:{HTTP_PORT}"));
    config.set_quoted("http.cert", credentials.http_certificate());
    config.set_quoted("http.key", credentials.http_certificate().with_extension("key"));
    config.set_quoted("exec.user", "nobody");
    config.set_quoted("tasks.on_stop", "leave");
    config.set_quoted("vip.backend", "netlink");
}
