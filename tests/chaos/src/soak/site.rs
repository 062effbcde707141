//! The cluster: its configuration, its upgrade, and the operations on its nodes.

use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::cluster::{Host, Kind, NodeConfig, Settings};
use harness::{Client, Interrupt, process};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::journal::Journal;
use crate::history::STOP_MAX;
use crate::lab::{Lab, PEOPLE, prepare_nodes, prepare_service};
use crate::lateness::{Lateness, Pass};
use crate::node::Program;
use crate::noise::Noise;
use crate::pace;
use crate::time::boot_ns;
use crate::vips::DEFAULT;
use crate::vips::cluster::Services;
use crate::vips::ground::{Ground, VIPS};
use crate::vips::observer::Observer;

/// The index of the node that runs without interruption after the upgrade, so that its leaks accumulate.
pub(super) const STEADY: usize = 0;
pub(super) const HTTP_PORT: u16 = 10680;
/// The address of the host [`PEOPLE`] in a [`Ground`].
pub(super) const PEOPLE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 96);
/// The deadline of every wait for the cluster. It includes TCP's backoff after a partition, and a busy machine.
const WITHIN: Duration = Duration::from_secs(150);
const QUERY_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_WITHIN: Duration = Duration::from_secs(10);
/// The time that a busy machine may add to a stop, for delivering the signal and reaping the process.
const STOP_ALLOWANCE: Duration = Duration::from_secs(1);
/// The interval at which the addresses of all nodes are read.
const ADDRESS_INTERVAL: Duration = Duration::from_millis(25);
/// The size limit of the archive for each second of its age limit. Command output exceeds it, and all other data is far below it,
/// so both limits delete files, and neither does so before the suite has read them.
const ARCHIVE_BYTES_PER_S: u64 = 16_000;
const OPERATORS: &str = "operator = [\"user:root\", \"cert:soak\"]\nreader = [\"user:*\"]\n";
/// The kinds that the workers and their clients may run and submit.
const KINDS: [&str; 5] = ["soak.*", "maintenance.*", "incidents.*", "flows.*", "ledger*"];

/// The exit code of a daemon that its watchdog has terminated.
const WATCHDOG_EXIT_CODE: i32 = 70;

/// A running cluster. Dropping it kills everything.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) eyes: Arc<Observer>,
    pub(super) lab: Lab,
    pub(super) ground: Ground,
    /// The bearer token of the workers and their clients.
    pub(super) token: String,
    pub(super) slowest_stop: Duration,
    /// True if the latest fault paused a daemon, which its watchdog may end when it resumes.
    pub(super) was_paused: bool,
    new_release: PathBuf,
    noise: Noise,
    pass: Pass,
    /// The stops that were late while the machine was paused, with their nodes.
    inconclusive: Vec<(usize, Signal)>,
}

impl Site {
    /// Starts ZooKeeper and three nodes of the release in the LZMA file `packed`, and applies the virtual IPs. The archive
    /// retains its files for `archive_age`.
    pub(super) fn start(
        dir: &Path,
        packed: &Path,
        program: &Program,
        archive_age: Duration,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let ground = Ground::create(1, 3, 3)?;
        let net = Arc::clone(&ground.net);
        // A node that probes for a conflict would otherwise find a second holder, and hide that fencing has failed.
        let ports = ground.nodes.iter().map(|(name, _)| format!("link set {name}s nomaster\n"));
        net.ip("net", &ports.collect::<String>())?;
        let people = Host::on(&net, PEOPLE);
        let mut servers =
            prepare_service(&net, dir, &ground.servers, program, Kind::ZooKeeper, Settings::DEFAULT)?;
        servers.spawn()?;
        let old =
            Program { taskd: unpack(packed, &dir.join("programs"))?, faketime: None, ..program.clone() };
        let (token, token_hash) = create_credentials(&dir.join("tls"), &old.taskd, &ground)?;
        let grants =
            format!("[token.soak]\nsha256 = \"{token_hash}\"\nwork = {KINDS:?}\nsubmit = {KINDS:?}\n");
        fs::write(dir.join("access.toml"), format!("{OPERATORS}{grants}"))?;
        fs::create_dir(dir.join("archive"))?;
        servers.start(interrupt)?;

        let mut nodes = prepare_nodes(&net, dir, &ground.nodes, &old, &servers, DEFAULT)?;
        for node in &mut nodes {
            node.configure(&|config| configure(config, dir))?;
            node.configure(&|config| limit_retention(config, dir, archive_age))?;
            node.disable_failpoints();
            node.start()?;
        }
        let command_line = dir.join("programs/client");
        fs::hard_link(&old.taskd, &command_line)?;
        let mut taskd = people.command("env");
        taskd.arg(format!("TASKD_CERT={}", dir.join("tls/soak.pem").display())).arg(command_line);
        let client =
            Client::new(&taskd, nodes.iter().map(|node| node.listen().to_owned()).collect(), QUERY_WITHIN);
        let eyes = Arc::new(Observer::addresses(&ground, ADDRESS_INTERVAL)?);
        let (dir, interrupt) = (dir.to_owned(), interrupt.clone());
        let lab = Lab { dir, timing: DEFAULT, nodes, servers, client, interrupt, spared: Some(STEADY), net };
        let (new_release, slowest_stop) = (program.taskd.clone(), Duration::ZERO);
        let site = Self {
            eyes,
            lab,
            ground,
            token,
            slowest_stop,
            was_paused: false,
            new_release,
            noise: Noise::start(),
            pass: Pass::First,
            inconclusive: Vec::new(),
        };
        site.apply("")?;
        site.eventually(|| site.healthy())?;
        Ok(site)
    }

    /// Upgrades one node at a time and finishes the upgrade, as `docs/guides/upgrade.md` describes.
    pub(super) fn upgrade(&mut self, pause: Duration, journal: &Journal) -> Result<()> {
        for node in 0..self.lab.nodes.len() {
            self.lab.interrupt.sleep(pause)?;
            self.lab.nodes[node].upgrade(&self.new_release)?;
            self.restart(node, Signal::SIGTERM, journal)?;
            self.wait_healthy(journal)?;
        }
        let link = self.lab.dir.join("programs/client.new");
        fs::hard_link(&self.new_release, &link)?;
        fs::rename(&link, link.with_extension(""))?;
        self.order(&["cluster", "finish-upgrade"])
    }

    /// Applies the virtual IPs and `more` as the cluster configuration.
    pub(super) fn apply(&self, more: &str) -> Result<()> {
        let file = self.lab.dir.join("cluster.toml");
        fs::write(&file, Services::Both.text() + more)?;
        self.order(&["config", "apply", &file.to_string_lossy()])
    }

    /// Repeats a command until it succeeds.
    pub(super) fn order(&self, args: &[&str]) -> Result<()> {
        let client = &self.lab.client;
        self.eventually(|| {
            let output = process::output(&mut client.command(&client.addresses, args), WITHIN)?;
            ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
            Ok(())
        })
    }

    /// Repeats `check` until it succeeds. Returns its last error after the deadline.
    pub(super) fn eventually<T>(&self, check: impl FnMut() -> Result<T>) -> Result<T> {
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
    pub(super) fn supervise(&mut self, journal: &Journal) -> Result<()> {
        for (index, node) in self.lab.nodes.iter_mut().enumerate() {
            if let Some(status) = node.ended()? {
                let text = format!("{} exited ({status}): {}", node.name, process::tail(node.log(), 1));
                if self.was_paused && index != STEADY && status.code() == Some(WATCHDOG_EXIT_CODE) {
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
    fn healthy(&self) -> Result<()> {
        let status = self.lab.client.status()?;
        ensure!(status.health == "healthy", status.summary);
        self.recovered().map(drop)
    }

    /// Waits until the cluster has [recovered](Self::recovered), and returns the leader's index.
    pub(super) fn wait_recovered(&mut self, journal: &Journal) -> Result<usize> {
        self.supervised(journal, Self::recovered)
    }

    pub(super) fn wait_healthy(&mut self, journal: &Journal) -> Result<()> {
        self.supervised(journal, Self::healthy)
    }

    /// Makes a node the leader.
    pub(super) fn hand_over(&mut self, to: usize, journal: &Journal) -> Result<()> {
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
    pub(super) fn stop(&mut self, index: usize, signal: Signal, journal: &Journal) -> Result<()> {
        let (node, at_ns, begun) = (&mut self.lab.nodes[index], boot_ns(), Instant::now());
        node.signal(signal)?;
        let stopped = node.wait(at_ns, begun)?;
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
    pub(super) fn repeat_stops(&mut self, journal: &Journal) -> Result<()> {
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

    pub(super) fn restart(&mut self, node: usize, signal: Signal, journal: &Journal) -> Result<()> {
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
pub(super) fn is_held(eyes: &Observer) -> bool {
    (0..VIPS.len()).all(|vip| !eyes.owners(vip).is_empty())
}

/// Sets the keys of the installation guide, all of which both releases accept.
fn configure(config: &mut NodeConfig, dir: &Path) {
    for key in ["node.insecure", "tasks.heartbeat"] {
        config.unset(key);
    }
    let bundle = dir.join(format!("tls/{}.pem", config.id));
    config.set_quoted("tls.cert", &bundle);
    config.set_quoted("coordination.auth_file", &bundle);
    config.set_quoted("access.file", dir.join("access.toml"));
    // The host is a network namespace, and the leader probe uses its loopback address.
    config.set_quoted("http.listen", format!("0.0.0.0:{HTTP_PORT}"));
    config.set_quoted("http.cert", dir.join("tls/http.crt"));
    config.set_quoted("http.key", dir.join("tls/http.key"));
    // Faults are so frequent that the hold-down would double until a node could not lead for minutes.
    config.set_quoted("election.hold_down_max", "15s");
    config.set_quoted("exec.user", "nobody");
    config.set_quoted("tasks.on_stop", "leave");
    config.set_quoted("vip.backend", "netlink");
}

/// Enables the archive, and sets limits that the load reaches in the first third of a run.
fn limit_retention(config: &mut NodeConfig, dir: &Path, age: Duration) {
    config.set_quoted("archive.url", dir.join("archive"));
    config.set_quoted("archive.flush_interval", "2s");
    config.set_quoted("archive.retention_age", format!("{}s", age.as_secs()));
    config.set("archive.retention_bytes", &(age.as_secs() * ARCHIVE_BYTES_PER_S).to_string());
    config.set("tasks.retention_count", "500");
    // The count does not apply to worker tasks.
    config.set("tasks.retention_bytes", "1048576");
    config.set("tasks.failed_retention_count", "100");
    config.set("tasks.output_retention_count", "100");
    config.set("tasks.idempotency_count", "100");
    // The outbox requires that IDs are retained for five minutes.
    config.set("tasks.state_retention_count", "12000");
}

/// Unpacks a released binary into `dir`, and returns its path.
fn unpack(packed: &Path, dir: &Path) -> Result<PathBuf> {
    fs::create_dir_all(dir)?;
    let program = dir.join("released");
    let status = Command::new("xz")
        .args(["-dc", "--format=lzma"])
        .arg(packed)
        .stdout(File::create(&program)?)
        .status();
    ensure!(status.context("failed to run xz")?.success(), "failed to unpack {}", packed.display());
    fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    Ok(program)
}

/// Creates the certificates in `dir`. Returns a bearer token and its hash.
fn create_credentials(dir: &Path, taskd: &Path, ground: &Ground) -> Result<(String, String)> {
    fs::create_dir(dir)?;
    let run = |program: &Path, line: &str| {
        process::run(Host::Child.command(program).args(line.split(' ')).current_dir(dir), "")
    };
    run(taskd, "cert ca --dir ca")?;
    run(taskd, &format!("cert node --dir ca {}", ground.node_names().join(" ")))?;
    run(taskd, "cert client --dir ca soak")?;
    let addresses: Vec<_> = ground.nodes.iter().map(|(_, ip)| format!("IP:{ip}")).collect();
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=soak -keyout http.key -out http.crt \
         -addext keyUsage=critical,digitalSignature,keyCertSign -addext subjectAltName={}",
        addresses.join(",")
    );
    run(Path::new("openssl"), &request)?;
    let created: Value = serde_json::from_str(&run(taskd, "token new soak -o json")?)?;
    let field = |name: &str| created[name].as_str().map(str::to_owned);
    field("token").zip(field("sha256")).context("taskd printed no token")
}
