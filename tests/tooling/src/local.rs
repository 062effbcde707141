//! N taskd processes and their coordination service on loopback: started, killed, restarted, and always cleaned up.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use harness::client::{Client, Status};
use harness::{Daemon, Interrupt, process};
use nix::sys::signal::Signal;

use super::coordinator::{Choice, Coordinator, Kind};
use crate::install;
use crate::workspace::{Profile, Workspace};

/// A node's own promise is 5 s; after this it is killed, loudly.
const STOP_WITHIN: Duration = Duration::from_secs(6);

/// Longest that a look at the cluster may take.
const LOOK: Duration = Duration::from_secs(10);

/// Distance between the first node's port and that of its page: 10601 and 10680. More than the nodes that a cluster may have.
const PAGES_AFTER: u16 = 79;

/// Command-line options of a local cluster.
#[derive(Args, Debug, Clone)]
pub struct ClusterArgs {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub nodes: u16,
    /// An existing ZooKeeper, as `host:port[,host:port…][/root]`, or `debian` to start Debian's package, instead of a
    /// keeper of its own
    #[arg(long, value_name = "HOSTS")]
    pub zookeeper: Option<Choice>,
    /// The first node's port; the others follow
    #[arg(long, value_name = "PORT", default_value_t = 10601)]
    base_port: u16,
}

impl ClusterArgs {
    /// Returns the plan that these options specify.
    pub fn plan(&self, profile: Profile) -> Plan {
        Plan {
            nodes: self.nodes,
            base_port: self.base_port,
            coordination: self.zookeeper.clone().unwrap_or(Choice::Own(Kind::Keeper)),
            profile,
            slots: 4,
            log_bytes_budget: None,
            is_encrypted: false,
            ready_within: Duration::from_secs(60),
        }
    }
}

/// Settings of a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: u16,
    pub base_port: u16,
    pub coordination: Choice,
    pub profile: Profile,
    /// Attempts that a node runs at a time.
    pub slots: u32,
    /// Bytes that the live task log may take, where the default is not enough.
    pub log_bytes_budget: Option<u64>,
    /// Whether the nodes encrypt the connections among each other, although they are on one machine.
    pub is_encrypted: bool,
    pub ready_within: Duration,
}

/// A folder of this run's own. Dropping it removes it.
#[derive(Debug)]
pub struct RunDir {
    path: PathBuf,
    keep: bool,
}

impl RunDir {
    /// Creates `BASE/PID-N`.
    pub fn create(base: &Path) -> Result<Self> {
        fs::create_dir_all(base).with_context(|| format!("failed to create {}", base.display()))?;
        for n in 0..1_000 {
            let path = base.join(format!("{}-{n}", std::process::id()));
            match fs::create_dir(&path) {
                Ok(()) => return Ok(Self { path, keep: false }),
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("failed to create {}", path.display()));
                }
            }
        }
        bail!("{} is full of folders of earlier runs: remove it", base.display())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the folder there when this is dropped.
    pub fn keep(&mut self) {
        self.keep = true;
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if self.keep {
            eprintln!("kept until the next run: {}", self.path.display());
        } else if let Err(error) = removal::remove(&self.path) {
            eprintln!("warning: failed to remove {}: {error}", self.path.display());
        }
    }
}

/// A node of the cluster.
#[derive(Debug)]
pub struct Node {
    pub name: String,
    pub address: String,
    /// `IP:PORT` of its page.
    pub http: String,
    process: Daemon,
}

/// The running cluster. Dropping it kills what still runs.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    nodes: Vec<Node>,
    /// Hosts and root.
    coordination: String,
    coordinator: Option<Coordinator>,
    // Last, so that everything in it has ended when it is removed.
    dir: RunDir,
}

impl Cluster {
    /// Builds taskd, starts everything and waits until every node is a member and a leader serves.
    pub fn start(workspace: &Workspace, plan: &Plan, interrupt: &Interrupt) -> Result<Self> {
        let mut cluster = Self::prepare(workspace, plan, interrupt)?;
        let start = || -> Result<()> {
            for index in 0..cluster.nodes.len() {
                cluster.start_node(index)?;
            }
            cluster.wait_ready(plan.ready_within, interrupt)
        }();
        match start {
            Ok(()) => Ok(cluster),
            Err(error) if interrupt.is_set() => {
                // A node that was hardly there yet ends by the signal itself, which is no news here.
                let _ = cluster.stop();
                cluster.dir.keep = false;
                Err(error)
            }
            Err(error) => {
                cluster.keep_files();
                Err(error)
            }
        }
    }

    /// Builds taskd and starts the coordination service, but no node yet.
    pub fn prepare(workspace: &Workspace, plan: &Plan, interrupt: &Interrupt) -> Result<Self> {
        let from = |first: u16| (0..plan.nodes).map(move |n| first.saturating_add(n));
        let ports: Vec<u16> = from(plan.base_port).collect();
        let pages: Vec<u16> = from(plan.base_port.saturating_add(PAGES_AFTER)).collect();
        for port in ports.iter().chain(&pages) {
            if TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err() {
                bail!(
                    "port {port} on 127.0.0.1 is taken, maybe by another cluster: stop that, or use --base-port"
                );
            }
        }
        if plan.coordination == Choice::Own(Kind::ZooKeeper) {
            install::zookeeper()?;
        }
        let built = workspace.build_taskd(plan.profile);
        // Ctrl-C ends cargo too, which is not what the person wants to read about.
        interrupt.check()?;
        let program = built?;
        let runs = workspace.target.join("run");
        sweep(&runs);
        let dir = RunDir::create(&runs)?;
        let (coordinator, coordination) = match &plan.coordination {
            Choice::Hosts(hosts) => (None, hosts.clone()),
            Choice::Own(kind) => {
                let folder = dir.path().join(kind.name().to_lowercase());
                let mut server = Coordinator::prepare(*kind, &program, folder)?;
                server.start(interrupt)?;
                let address = server.address();
                (Some(server), address)
            }
        };
        let mut nodes = Vec::new();
        for ((port, page), n) in ports.into_iter().zip(pages).zip(1..) {
            let name = format!("n{n}");
            let mut config = node_config(plan);
            if plan.is_encrypted {
                config += &format!("\n[tls]\ncert = {:?}\n", certificate(&program, dir.path(), &name)?);
            }
            fs::write(dir.path().join(format!("{name}.toml")), config)
                .context("failed to write a node's file")?;
            let process = Daemon::new(&name, dir.path().join(format!("{name}.log")));
            nodes.push(Node {
                name,
                address: format!("127.0.0.1:{port}"),
                http: format!("127.0.0.1:{page}"),
                process,
            });
        }
        Ok(Self { program, nodes, coordination, coordinator, dir })
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Folder of this run.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// Keeps the run's folder after the run.
    pub fn keep_files(&mut self) {
        self.dir.keep();
    }

    /// Makes a certificate for one more node, and returns its file.
    pub fn certificate(&self, name: &str) -> Result<PathBuf> {
        certificate(&self.program, self.dir.path(), name)
    }

    /// The coordination service's hosts (and root).
    pub fn coordination(&self) -> &str {
        &self.coordination
    }

    /// Our own coordination service, if it is.
    pub fn coordinator(&mut self) -> Result<&mut Coordinator> {
        self.coordinator.as_mut().context(
            "this kills the coordination service, so it needs one of its own: leave out --zookeeper, or use \
             --zookeeper debian",
        )
    }

    /// Name of the coordination service.
    pub fn coordinator_name(&self) -> &'static str {
        self.coordinator.as_ref().map_or(Kind::ZooKeeper, Coordinator::kind).name()
    }

    /// Describes the coordination service, and how available it is.
    pub fn coordination_line(&self) -> String {
        let hosts = &self.coordination;
        match self.coordinator.as_ref().map(Coordinator::kind) {
            Some(Kind::Keeper) => {
                format!("coordination: the keeper at {hosts}: one machine, not highly available")
            }
            Some(Kind::ZooKeeper) => format!(
                "coordination: Debian's ZooKeeper at {hosts}, a single server: one machine, not highly available"
            ),
            None => format!("coordination: ZooKeeper at {hosts}"),
        }
    }

    /// A client of every node.
    pub fn client(&self) -> Client {
        self.client_of(|_| true)
    }

    /// A client of those nodes that `wanted` picks.
    pub fn client_of(&self, wanted: impl Fn(&Node) -> bool) -> Client {
        let addresses: Vec<String> =
            self.nodes.iter().filter(|node| wanted(node)).map(|node| node.address.clone()).collect();
        Client::new(&Command::new(&self.program), addresses, LOOK)
    }

    pub fn index_of(&self, name: &str) -> Result<usize> {
        let found = self.nodes.iter().position(|node| node.name == name);
        found.with_context(|| format!("{name} is not one of this cluster's nodes"))
    }

    /// The command that starts a node on these coordination hosts; without any it has a keeper inside.
    pub fn serve_command(&self, index: usize, coordination: Option<&str>) -> Result<Command> {
        let node = self.nodes.get(index).context("no such node")?;
        let mut command = process::tied_to_us(&self.program, Signal::SIGTERM, None);
        process::without_settings(&mut command);
        command
            .arg("serve")
            .arg("--config")
            .arg(self.dir.path().join(format!("{}.toml", node.name)))
            .args(["--node-id", &node.name, "--listen", &node.address, "--http", &node.http])
            .arg("--data-dir")
            .arg(self.data_dir(&node.name))
            .stdin(Stdio::null());
        match coordination {
            Some(hosts) => command.args(["--coordination", hosts]),
            None => command.arg("--embedded").env("TASKD_COORDINATION__EMBEDDED_LISTEN", "127.0.0.1:0"),
        };
        Ok(command)
    }

    /// A process of a node's program, for callers that start and end it themselves.
    pub fn daemon(&self, index: usize) -> Daemon {
        let name = &self.nodes[index].name;
        Daemon::new(name, self.log(name))
    }

    /// Starts a node that does not run.
    pub fn start_node(&mut self, index: usize) -> Result<()> {
        let mut command = self.serve_command(index, Some(&self.coordination))?;
        self.nodes[index].process.start(&mut command)
    }

    /// `kill -9` of a node's daemon.
    pub fn kill_node(&mut self, index: usize) -> Result<()> {
        let process = &mut self.nodes.get_mut(index).context("no such node")?.process;
        process.pid()?;
        process.kill()
    }

    /// A node's process.
    pub fn pid(&self, index: usize) -> Option<i32> {
        self.nodes.get(index)?.process.pid().ok()
    }

    /// Waits until every started node is a member, a leader serves, and all is well.
    pub fn wait_ready(&mut self, within: Duration, interrupt: &Interrupt) -> Result<()> {
        let client = self.client();
        let mut last = String::from("no node answered");
        let ready = interrupt.poll("a healthy cluster", within, || {
            if let Some((name, status)) = self.ended()?.into_iter().next() {
                bail!(
                    "{name} ended ({status}) before it was ready:\n{}",
                    process::tail(&self.log(&name), 15)
                );
            }
            let started = self.nodes.iter().filter(|node| node.process.runs()).count();
            match client.status() {
                Ok(status) if status.health == "healthy" && status.members.len() >= started => Ok(Some(())),
                Ok(status) => {
                    last = format!("{} ({} of {started} members)", status.summary, status.members.len());
                    Ok(None)
                }
                Err(error) => {
                    last = format!("{error:#}");
                    Ok(None)
                }
            }
        });
        ready.with_context(|| format!("the cluster did not get ready; last seen: {last}"))
    }

    /// Nodes that have ended although nobody told them to; each is named once.
    pub fn ended(&mut self) -> Result<Vec<(String, ExitStatus)>> {
        let mut ended = Vec::new();
        for node in &mut self.nodes {
            if let Some(status) = node.process.ended()? {
                ended.push((node.name.clone(), status));
            }
        }
        Ok(ended)
    }

    /// Returns the path of the taskd binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Waits until the members are exactly as expected by `accept`.
    pub fn wait_status(
        &self,
        what: &str,
        client: &Client,
        within: Duration,
        interrupt: &Interrupt,
        mut accept: impl FnMut(&Status) -> bool,
    ) -> Result<Status> {
        interrupt.poll(what, within, || Ok(client.status().ok().filter(|status| accept(status))))
    }

    /// Ends all nodes at once, then the coordination service, and looks for anything that was left. Says how it went; fails when
    /// something had to be killed.
    pub fn stop(&mut self) -> Result<String> {
        let mut report = String::new();
        let mut dead = Vec::new();
        let mut unclean = Vec::new();
        let start = Instant::now();
        for node in &self.nodes {
            if node.process.runs() {
                // One that has just ended by itself is reported below.
                let _ = node.process.signal(Signal::SIGTERM);
            }
        }
        for node in &mut self.nodes {
            let name = &node.name;
            if !node.process.runs() {
                dead.push(name.clone());
                continue;
            }
            match node.process.wait(STOP_WITHIN.saturating_sub(start.elapsed()))? {
                Some(status) => {
                    let _ = writeln!(
                        report,
                        "{name} stopped after {:.2} s ({status})",
                        start.elapsed().as_secs_f64()
                    );
                    if !status.success() {
                        unclean.push(format!("{name} ended with {status}"));
                    }
                }
                None => {
                    node.process.kill()?;
                    unclean.push(format!("{name} did not stop within {STOP_WITHIN:?} and was killed"));
                }
            }
        }
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.stop()?;
            let _ = writeln!(report, "{} stopped", coordinator.name());
        }
        for name in dead {
            // Its shims outlive a killed daemon on purpose, until their own deadline.
            for process in process::kill_below(&self.data_dir(&name)) {
                let _ = writeln!(
                    report,
                    "killed: process {} ({}) of {name}, whose daemon had ended",
                    process.pid, process.command
                );
            }
        }
        for process in process::kill_below(self.dir.path()) {
            unclean.push(format!("left behind and killed: process {} ({})", process.pid, process.command));
        }
        if !unclean.is_empty() {
            self.keep_files();
            bail!("{report}the cluster did not stop cleanly:\n  {}", unclean.join("\n  "));
        }
        Ok(report)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        self.coordinator = None;
        process::kill_below(self.dir.path());
    }
}

/// Makes a node's certificate in `dir`, and before the first one the CA.
fn certificate(taskd: &Path, dir: &Path, name: &str) -> Result<PathBuf> {
    for args in [["cert", "ca"].as_slice(), &["cert", "node", name]] {
        let mut command = Command::new(taskd);
        process::without_settings(&mut command).args(args).args(["--dir", "ca"]).current_dir(dir);
        process::run(&mut command, "")?;
    }
    Ok(dir.join(format!("{name}.pem")))
}

/// Renders a node's configuration beyond the flags: tasks may run commands, and the machine's addresses are left alone.
fn node_config(plan: &Plan) -> String {
    let tasks = plan.log_bytes_budget.map(|bytes| format!("[tasks]\nlog_bytes_budget = {bytes}\n\n"));
    format!(
        "[node]\nslots = {}\n\n[exec]\nallow = true\nsupplementary_groups = true\n\n{}[vip]\nbackend = \"dry-run\"\n",
        plan.slots,
        tasks.unwrap_or_default()
    )
}

/// Removes what runs left that are over: those that failed, and those that were killed before they could clean up.
pub fn sweep(runs: &Path) {
    for entry in fs::read_dir(runs).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.split('-').next()).unwrap_or_default();
        if !pid.is_empty() && !Path::new("/proc").join(pid).exists() {
            process::kill_below(&entry.path());
            // It is in nobody's way, and the next run tries again.
            let _ = removal::remove(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_of_a_run_are_found_and_the_folder_goes() {
        let dir = RunDir::create(&std::env::temp_dir()).unwrap();
        let mut child = process::tied_to_us("sleep", Signal::SIGKILL, None)
            .arg("60")
            .current_dir(dir.path())
            .spawn()
            .unwrap();
        let pid = child.id().cast_signed();
        // setpriv becomes sleep in the same process.
        let found = Interrupt::default().poll("the process", Duration::from_secs(10), || {
            Ok(process::processes_below(dir.path()).into_iter().find(|process| process.command == "sleep 60"))
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found.unwrap().pid, pid);
        assert!(process::processes_below(dir.path()).is_empty());
        let path = dir.path().to_owned();
        drop(dir);
        assert!(!path.exists());
    }
}
