//! A cluster's coordination service as separate processes, which can be killed and restarted independently of the nodes.

use std::convert::Infallible;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::Host;
use crate::zookeeper::{self, Srvr};
use crate::{Daemon, Interrupt, free_ports};

/// Time for all servers to serve; JVMs start slowly on a busy machine.
const START_WITHIN: Duration = Duration::from_secs(180);
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// Timeout of one `srvr` request. It is short, so that a paused server does not delay the detection of a new leader.
const PROBE_WITHIN: Duration = Duration::from_millis(400);

/// The coordination service that a command line selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A single server that is started for the cluster.
    Own(Kind),
    /// An existing ZooKeeper, as `host:port[,host:port…][/root]`.
    Hosts(String),
}

impl FromStr for Choice {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(if text == "debian" { Self::Own(Kind::ZooKeeper) } else { Self::Hosts(text.to_owned()) })
    }
}

/// An implementation of the coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `taskd keeper`.
    Keeper,
    /// Apache ZooKeeper.
    ZooKeeper,
}

impl Kind {
    /// Returns the name for messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Keeper => "keeper",
            Self::ZooKeeper => "ZooKeeper",
        }
    }
}

/// Settings of ZooKeeper servers.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// `tickTime`: a session lasts at least two ticks.
    pub tick: Duration,
    /// `syncLimit`: ticks after which a follower abandons a silent leader.
    pub sync_limit: u32,
    /// Maximum size of the Java heap.
    pub heap_mib: u32,
    /// Whether to use the optimizing compiler, which benchmarks need and which slows the start.
    pub is_optimized: bool,
}

impl Settings {
    /// ZooKeeper's default timing with a small heap.
    pub const DEFAULT: Self =
        Self { tick: Duration::from_secs(2), sync_limit: 5, heap_mib: 256, is_optimized: false };
}

/// One server. Dropping it kills it.
#[derive(Debug)]
pub struct Server {
    /// `keeper`, or `z1`, `z2`, ….
    pub name: String,
    /// The address for clients.
    pub address: SocketAddrV4,
    /// The process, for signals and its log.
    pub process: Daemon,
    command: Command,
}

impl Server {
    /// Starts the server on its existing data without waiting for it.
    pub fn start(&mut self) -> Result<()> {
        self.process.start(&mut self.command)
    }
}

/// Queries the servers of a [`Service`], from any thread.
#[derive(Clone, Debug)]
pub struct Probe {
    from: Host,
    servers: Vec<SocketAddrV4>,
}

impl Probe {
    /// Returns each server's response to `srvr`; `None` for a server that does not serve.
    pub fn srvr(&self) -> Result<Vec<Option<Srvr>>> {
        // Concurrently, so that a paused server does not delay the others. Threads inherit the namespace.
        self.from.enter(|| {
            thread::scope(|scope| {
                let ask = |&address| scope.spawn(move || Srvr::ask(address, PROBE_WITHIN).ok());
                let requests: Vec<_> = self.servers.iter().map(ask).collect();
                requests.into_iter().map(|request| request.join().unwrap_or_default()).collect()
            })
        })
    }
}

/// A coordination service. Dereferences to its servers, of which an existing service has none.
#[derive(Debug)]
pub struct Service {
    kind: Kind,
    hosts: String,
    servers: Vec<Server>,
    // After the servers: it may hold the last reference to their network.
    probe: Probe,
}

impl Service {
    /// Prepares the selected service on loopback, with its data below `dir`. Does not start it.
    pub fn loopback(choice: &Choice, taskd: &Path, dir: &Path) -> Result<Self> {
        let kind = match choice {
            Choice::Own(kind) => *kind,
            Choice::Hosts(hosts) => {
                let mut service = Self::of(Kind::ZooKeeper, Vec::new(), Host::Loopback);
                service.hosts.clone_from(hosts);
                return Ok(service);
            }
        };
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_ports(Ipv4Addr::LOCALHOST, 1)?);
        // ZooKeeper keeps up to three copies of the task log's segments in memory.
        let settings = Settings { heap_mib: 512, is_optimized: true, ..Settings::DEFAULT };
        Self::prepare(kind, taskd, dir, &[(Host::Loopback, address)], Host::Loopback, settings)
    }

    /// Prepares [ZooKeeper](Self::zookeeper) at all `places`, or a [keeper](Self::keeper) at the first. A keeper ignores `settings`.
    pub fn prepare(
        kind: Kind,
        taskd: &Path,
        dir: &Path,
        places: &[(Host, SocketAddrV4)],
        from: Host,
        settings: Settings,
    ) -> Result<Self> {
        match kind {
            Kind::Keeper => {
                Ok(Self::keeper(taskd, dir, places.first().context("the keeper has no host")?, from))
            }
            Kind::ZooKeeper => Self::zookeeper(dir, places, from, settings),
        }
    }

    /// Prepares a keeper with ZooKeeper's default timing at `place`, queried from the host `from`. Does not start it.
    pub fn keeper(taskd: &Path, dir: &Path, place: &(Host, SocketAddrV4), from: Host) -> Self {
        let (mut command, address) = (place.0.command(taskd), place.1);
        command.arg("keeper").arg("--data-dir").arg(dir.join("keeper"));
        let tick = format!("{}ms", Settings::DEFAULT.tick.as_millis());
        command.args(["--listen", &address.to_string(), "--tick", &tick]);
        command.args((!address.ip().is_loopback()).then_some("--insecure"));
        let process = Daemon::new("the keeper", dir.join("keeper.log"));
        Self::of(Kind::Keeper, vec![Server { name: "keeper".to_owned(), address, process, command }], from)
    }

    /// Prepares Debian's ZooKeeper with one server at each of `places`, queried from the host `from`. Does not start it.
    ///
    /// The servers of an ensemble also use the two ports after their client port.
    pub fn zookeeper(
        dir: &Path,
        places: &[(Host, SocketAddrV4)],
        from: Host,
        settings: Settings,
    ) -> Result<Self> {
        let mut ensemble = String::new();
        if places.len() > 1 {
            ensemble = format!("initLimit=20\nsyncLimit={}\n", settings.sync_limit);
            for (id, (_, at)) in (1..).zip(places) {
                ensemble += &format!("server.{id}={}:{}:{}\n", at.ip(), at.port() + 1, at.port() + 2);
            }
        }
        let heap = format!("-Xmx{}m", settings.heap_mib);
        let options =
            if settings.is_optimized { &["-Xms64m", "-XX:+UseSerialGC"][..] } else { &zookeeper::SMALL };
        let mut servers = Vec::new();
        for (id, (host, address)) in (1..).zip(places) {
            let name = format!("z{id}");
            let dir = dir.join(&name);
            zookeeper::configure(&dir, *address, settings.tick, &ensemble)?;
            fs::write(dir.join("myid"), id.to_string())?;
            let mut command = host.command("java");
            zookeeper::run_server(command.arg(&heap), options, &dir);
            servers.push(Server {
                process: Daemon::new(&name, dir.join("log")),
                name,
                address: *address,
                command,
            });
        }
        Ok(Self::of(Kind::ZooKeeper, servers, from))
    }

    fn of(kind: Kind, servers: Vec<Server>, from: Host) -> Self {
        let probe = Probe { from, servers: servers.iter().map(|server| server.address).collect() };
        let hosts: Vec<_> = probe.servers.iter().map(ToString::to_string).collect();
        Self { kind, hosts: hosts.join(","), servers, probe }
    }

    /// Returns the implementation.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the connect string, `HOST:PORT[,HOST:PORT…][/ROOT]`.
    pub fn hosts(&self) -> &str {
        &self.hosts
    }

    /// Returns the probe of the servers.
    pub fn probe(&self) -> &Probe {
        &self.probe
    }

    /// Fails for an existing service, whose servers cannot be killed.
    pub fn check_own(&self) -> Result<()> {
        ensure!(
            !self.is_empty(),
            "this kills the coordination service, so it needs one of its own: leave out --zookeeper, or use \
             --zookeeper debian"
        );
        Ok(())
    }

    /// Restricts a keeper to root and the current user, from its next start. Has no effect on ZooKeeper.
    pub fn make_private(&mut self) {
        if self.kind == Kind::Keeper {
            for server in &mut self.servers {
                server.command.arg("--private");
            }
        }
    }

    /// Starts every server that is not running, without waiting.
    pub fn spawn(&mut self) -> Result<()> {
        self.iter_mut().filter(|server| !server.process.runs()).try_for_each(Server::start)
    }

    /// Starts every server that is not running. Waits until all serve and, in an ensemble, exactly one leads.
    pub fn start(&mut self, interrupt: &Interrupt) -> Result<()> {
        self.spawn()?;
        let serving = interrupt.until(START_WITHIN, || {
            for Server { process, .. } in &mut self.servers {
                if let Some(status) = process.ended()? {
                    bail!("{} exited ({status}):\n{}", process.name(), process.last_words());
                }
            }
            let responses = self.probe.srvr()?;
            let leaders = responses.iter().flatten().filter(|response| response.leads).count();
            Ok((responses.iter().all(Option::is_some) && (responses.len() <= 1 || leaders == 1))
                .then_some(()))
        })?;
        serving.with_context(|| {
            let logs =
                self.iter().map(|server| format!("\n{}: {}", server.name, server.process.last_words()));
            format!("{} does not serve after {START_WITHIN:?}:{}", self.kind.name(), logs.collect::<String>())
        })
    }

    /// Kills all servers at the same moment, as a power failure would.
    pub fn kill(&mut self) -> Result<()> {
        self.check_own()?;
        for server in self.iter().filter(|server| server.process.runs()) {
            server.process.signal(Signal::SIGKILL)?;
        }
        self.iter_mut().try_for_each(|server| server.process.kill())
    }

    /// Stops all servers gracefully.
    pub fn stop(&mut self) -> Result<()> {
        for Server { process, .. } in &mut self.servers {
            if process.stop(STOP_WITHIN)?.is_some_and(|stopped| stopped.killed) {
                eprintln!("warning: {} did not stop within {STOP_WITHIN:?} and was killed", process.name());
            }
        }
        Ok(())
    }
}

impl Deref for Service {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.servers
    }
}

impl DerefMut for Service {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.servers
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (hosts, single) = (&self.hosts, "one machine, not highly available");
        match (self.kind, self.len()) {
            (Kind::Keeper, _) => write!(f, "coordination: the keeper at {hosts}: {single}"),
            (Kind::ZooKeeper, 1) => {
                write!(f, "coordination: Debian's ZooKeeper at {hosts}, a single server: {single}")
            }
            (Kind::ZooKeeper, _) => write!(f, "coordination: ZooKeeper at {hosts}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::RunDir;

    #[test]
    fn a_choice_is_debians_or_somebodys() {
        assert_eq!("debian".parse(), Ok(Choice::Own(Kind::ZooKeeper)));
        assert_eq!("zk1:2181/a".parse(), Ok(Choice::Hosts("zk1:2181/a".to_owned())));
    }

    #[test]
    #[ignore = "long: starts ZooKeeper"]
    fn zookeeper_starts_stops_and_keeps_its_data() {
        if let Some(reason) = crate::missing() {
            return crate::skip(&reason);
        }
        let dir = RunDir::create(&std::env::temp_dir()).unwrap();
        let interrupt = Interrupt::default();
        let mut service =
            Service::loopback(&Choice::Own(Kind::ZooKeeper), Path::new("taskd"), dir.path()).unwrap();
        service.start(&interrupt).unwrap();
        assert_eq!(zookeeper::srvr(service.hosts()).unwrap().zxid, 0);
        service.stop().unwrap();
        assert!(zookeeper::srvr(service.hosts()).is_err());
        service.start(&interrupt).unwrap();
        service.kill().unwrap();
        assert!(zookeeper::srvr(service.hosts()).is_err());
    }
}
