//! The coordination service of a local cluster: a keeper of our own by default, Debian's ZooKeeper when asked for. Each
//! is one process with its folder and its port on loopback, so that it can be killed and started without any node.

use std::convert::Infallible;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::zookeeper::{self, Srvr};
use harness::{Daemon, Interrupt, free_ports, process};
use nix::sys::signal::Signal;

/// Unit of session time: with 2 s a session times out after 4 s at the earliest.
const TICK: Duration = Duration::from_secs(2);
/// Enough for the log's segments, which ZooKeeper keeps in memory up to three times.
const HEAP: &str = "-Xmx512m";
/// Time for a server to answer `srvr`.
const ANSWER: Duration = Duration::from_secs(2);

/// Coordination service of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A service of the cluster's own.
    Own(Kind),
    /// An existing ZooKeeper, as `host:port[,host:port…][/root]`.
    Hosts(String),
}

/// A coordination service that can be started here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `taskd keeper`.
    Keeper,
    /// Debian's package, standalone.
    ZooKeeper,
}

impl Kind {
    /// Name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Keeper => "keeper",
            Self::ZooKeeper => "ZooKeeper",
        }
    }
}

impl FromStr for Choice {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        // No host of a single word needs to be reachable: without a port it is nobody's ZooKeeper.
        Ok(if text == "debian" { Self::Own(Kind::ZooKeeper) } else { Self::Hosts(text.to_owned()) })
    }
}

/// The server process. Dropping it kills it.
#[derive(Debug)]
pub struct Coordinator {
    kind: Kind,
    /// The taskd that is a keeper.
    taskd: PathBuf,
    dir: PathBuf,
    address: SocketAddrV4,
    process: Daemon,
}

impl Coordinator {
    /// Prepares one that keeps its data under `dir`; does not start it.
    pub fn prepare(kind: Kind, taskd: &Path, dir: PathBuf) -> Result<Self> {
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_ports(Ipv4Addr::LOCALHOST, 1)?);
        if kind == Kind::ZooKeeper {
            zookeeper::configure(&dir, address, TICK, "")?;
        }
        let process = Daemon::new(&format!("the {}", kind.name()), dir.join("log"));
        Ok(Self { kind, taskd: taskd.to_owned(), dir, address, process })
    }

    /// Kind of the service.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Name in messages.
    pub fn name(&self) -> &'static str {
        self.kind.name()
    }

    /// `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// File of its log.
    pub fn log(&self) -> PathBuf {
        self.process.log().to_owned()
    }

    /// Starts it, on the data that it left, and waits until it answers.
    pub fn start(&mut self, interrupt: &Interrupt) -> Result<()> {
        let mut command = match self.kind {
            Kind::Keeper => self.keeper(),
            Kind::ZooKeeper => process::tied_to_us("java", Signal::SIGKILL, None),
        };
        if self.kind == Kind::ZooKeeper {
            zookeeper::run_server(&mut command, ["-Xms64m", HEAP, "-XX:+UseSerialGC"], &self.dir);
        }
        self.process.start(&mut command)?;
        let name = self.name();
        interrupt.poll(&format!("an answer from the {name}"), Duration::from_secs(30), || {
            if let Some(status) = self.process.ended()? {
                bail!("the {name} ended ({status}):\n{}", self.process.last_words());
            }
            Ok(srvr(self.address).ok().map(drop))
        })
    }

    fn keeper(&self) -> Command {
        let mut command = process::tied_to_us(&self.taskd, Signal::SIGTERM, None);
        process::without_settings(&mut command).arg("keeper").arg("--data-dir").arg(self.dir.join("data"));
        command.args(["--listen", &self.address(), "--tick", &format!("{}ms", TICK.as_millis())]);
        command
    }

    /// Ends it as a pulled plug would.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// Ends it in an orderly way.
    pub fn stop(&mut self) -> Result<()> {
        if self.process.stop(Duration::from_secs(5))?.is_some_and(|stopped| stopped.killed) {
            eprintln!("warning: the {} did not end within 5 s of SIGTERM and was killed", self.name());
        }
        Ok(())
    }
}

/// Asks a coordination service for its figures.
pub fn srvr(server: impl ToSocketAddrs) -> Result<Srvr> {
    Srvr::ask(server, ANSWER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local as cluster;
    use crate::shell;

    #[test]
    fn a_choice_is_debians_or_somebodys() {
        assert_eq!("debian".parse(), Ok(Choice::Own(Kind::ZooKeeper)));
        assert_eq!("zk1:2181/a".parse(), Ok(Choice::Hosts("zk1:2181/a".to_owned())));
    }

    #[test]
    fn zookeeper_starts_stops_and_keeps_its_data() {
        if let Some(reason) = harness::missing() {
            assert!(!shell::require_all(), "{reason}; or: {}", crate::install::ZOOKEEPER_REMEDY);
            println!("skipped: {reason}");
            return;
        }
        let dir = cluster::RunDir::create(&std::env::temp_dir()).unwrap();
        let interrupt = Interrupt::default();
        let mut server =
            Coordinator::prepare(Kind::ZooKeeper, Path::new("taskd"), dir.path().join("zookeeper")).unwrap();
        server.start(&interrupt).unwrap();
        assert_eq!(srvr(server.address).unwrap().zxid, 0);
        server.stop().unwrap();
        assert!(srvr(server.address).is_err());
        server.start(&interrupt).unwrap();
        server.kill().unwrap();
        assert!(srvr(server.address).is_err());
    }
}
