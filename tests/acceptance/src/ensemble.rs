//! Debian's ZooKeeper as an ensemble of three servers on loopback.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use harness::{Daemon, Interrupt, process, zookeeper};
use nix::sys::signal::Signal;
use tooling::coordinator::srvr;

const SERVERS: u16 = 3;
const TICK: Duration = Duration::from_secs(2);
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// The running servers. Dropping it kills them.
pub(super) struct Ensemble {
    addresses: Vec<SocketAddrV4>,
    servers: Vec<Daemon>,
}

impl Ensemble {
    /// Starts the servers with their data below `dir`, and waits until they serve. Uses nine ports from `first_port` on.
    pub(super) fn start(dir: &Path, first_port: u16, interrupt: &Interrupt) -> Result<Self> {
        let ports = |kind: u16| (1..=SERVERS).map(move |n| first_port + SERVERS * kind + n - 1);
        let members: Vec<_> = (1..).zip(ports(1).zip(ports(2))).collect();
        let members: String =
            members.iter().map(|(n, (peer, vote))| format!("server.{n}=127.0.0.1:{peer}:{vote}\n")).collect();
        let (mut addresses, mut servers) = (Vec::new(), Vec::new());
        for (n, port) in (1..).zip(ports(0)) {
            let (dir, address) =
                (dir.join(format!("zookeeper-{n}")), SocketAddrV4::new(Ipv4Addr::LOCALHOST, port));
            zookeeper::configure(&dir, address, TICK, &format!("initLimit=10\nsyncLimit=5\n{members}"))?;
            fs::write(dir.join("myid"), n.to_string())?;
            let mut server = Daemon::new(&format!("ZooKeeper {n}"), dir.join("log"));
            let mut java = process::tied_to_us("java", Signal::SIGKILL, None);
            let options = zookeeper::SMALL.into_iter().chain(["-Xmx256m"]);
            server.start(zookeeper::run_server(&mut java, options, &dir))?;
            addresses.push(address);
            servers.push(server);
        }
        for (server, address) in servers.iter_mut().zip(&addresses) {
            interrupt.poll(&format!("an answer from {}", server.name()), Duration::from_secs(60), || {
                if let Some(status) = server.ended()? {
                    bail!("{} ended ({status}):\n{}", server.name(), server.last_words());
                }
                Ok(srvr(address).ok().map(drop))
            })?;
        }
        Ok(Self { addresses, servers })
    }

    /// `HOST:PORT,HOST:PORT,HOST:PORT`.
    pub(super) fn hosts(&self) -> String {
        let addresses: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        addresses.join(",")
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(|server| server.stop(STOP_WITHIN).map(drop))
    }
}
