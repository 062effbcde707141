//! Debian's ZooKeeper: its configuration, its command line, and the figures that it gives.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process::succeeds;

/// Debian's server; its manifest names the other jars that it needs.
pub const JAR: &str = "/usr/share/java/zookeeper.jar";
/// Sends a server's log to standard error.
pub const LOGGER: &str = "/usr/share/java/slf4j-simple.jar";
/// What servers with TLS need, and Debian's package does not name.
const CODEC: &str = "/usr/share/java/netty-codec.jar";

/// Options of `java` for a server that starts soon and leaves processors to others.
pub const SMALL: [&str; 3] = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"];

/// Reason why ZooKeeper cannot be started here, if it cannot.
pub fn missing() -> Option<String> {
    if !Path::new(JAR).exists() {
        return Some(format!("{JAR} is missing: apt-get install zookeeper"));
    }
    let works = succeeds(Command::new("java").arg("-version"));
    (!works).then(|| "java is missing: apt-get install default-jre-headless".to_owned())
}

/// Writes the configuration of a server that keeps its data in `dir`. `more` are further lines, each with its end.
///
/// # Errors
/// The file cannot be written.
pub fn configure(dir: &Path, address: SocketAddrV4, tick: Duration, more: &str) -> Result<()> {
    let config = format!(
        "tickTime={}\ndataDir={}\nclientPort={}\nclientPortAddress={}\nmaxClientCnxns=0\nadmin.enableServer=false\n\
         4lw.commands.whitelist=*\n{more}",
        tick.as_millis(),
        dir.display(),
        address.port(),
        address.ip(),
    );
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    fs::write(dir.join("zoo.cfg"), config).with_context(|| format!("failed to configure {}", dir.display()))
}

/// Completes a command that begins with `java`: it runs the server of [`configure`].
pub fn run_server<'a>(
    java: &'a mut Command,
    options: impl IntoIterator<Item: AsRef<OsStr>>,
    dir: &Path,
) -> &'a mut Command {
    java.args(options)
        .args(["-Dzookeeper.jmx.log4j.disable=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"])
        .args(["-Dorg.slf4j.simpleLogger.showDateTime=true", "-cp", &format!("{JAR}:{LOGGER}:{CODEC}")])
        .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
        .arg(dir.join("zoo.cfg"))
        .env_remove("JAVA_TOOL_OPTIONS")
        .stdin(Stdio::null())
}

/// Requests a server's statistics, with a timeout of 2 s.
///
/// # Errors
/// The server does not respond in time, or does not serve.
pub fn srvr(server: impl ToSocketAddrs) -> Result<Srvr> {
    Srvr::ask(server, Duration::from_secs(2))
}

/// Answer of a server, also of the keeper, to the four-letter word `srvr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Srvr {
    /// `true` if the server leads an ensemble.
    pub leads: bool,
    /// Number of the last write, which grows by one with each. Its high half is the epoch.
    pub zxid: u64,
    /// Requests that the server has received.
    pub received: u64,
}

impl Srvr {
    /// Asks a server; connecting and answering may each take `within`.
    ///
    /// # Errors
    /// The server does not answer in time, or does not serve.
    pub fn ask(server: impl ToSocketAddrs, within: Duration) -> Result<Self> {
        let address = server.to_socket_addrs()?.next().context("a server without an address")?;
        let mut stream = TcpStream::connect_timeout(&address, within)?;
        stream.set_read_timeout(Some(within))?;
        stream.write_all(b"srvr")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Self::parse(&answer).with_context(|| format!("{address} does not serve: {answer:?}"))
    }

    fn parse(answer: &str) -> Option<Self> {
        let value = |name: &str| answer.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        Some(Self {
            leads: value("Mode: ")? == "leader",
            zxid: u64::from_str_radix(value("Zxid: 0x")?, 16).ok()?,
            received: value("Received: ")?.parse().ok()?,
        })
    }

    /// Epoch of the ensemble's leader: each election makes it one more.
    pub fn epoch(self) -> u64 {
        self.zxid >> 32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srvr_is_read() {
        let answer = "Zookeeper version: 3.8.0\nReceived: 77\nSent: 76\nOutstanding: 0\nZxid: 0x1a00000007\nMode: leader\n";
        let read = Srvr::parse(answer).unwrap();
        assert_eq!((read.leads, read.epoch(), read.zxid & 0xff, read.received), (true, 0x1a, 7, 77));
        assert!(!Srvr::parse(&answer.replace("leader", "follower")).unwrap().leads);
        assert_eq!(Srvr::parse("This ZooKeeper instance is not currently serving requests\n"), None);
    }
}
