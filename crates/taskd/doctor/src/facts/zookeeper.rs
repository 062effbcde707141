//! Queries the ZooKeeper servers, and inspects the files of those on this machine.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use coord::{Hosts, Server as Address};
use ensemble::{Environment, KEEPER, Paths, Silence, Srvr, Word, ZooCfg, query, query_tls};
use futures::future::join_all;
use tls::Tls;

use super::volume::{self, Volume};

/// The timeout for one query to a server.
const QUERY_TIMEOUT: Duration = Duration::from_millis(900);

/// The timeout for one query over TLS. The first handshake of a JVM is slow.
const TLS_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Upper bound on the size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The maximum number of servers that are queried.
const SERVERS_MAX: usize = 16;

/// Main class of a server. Its configuration file is the next argument.
const MAIN: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

/// The configuration directory of the package taskd-zookeeper.
const MANAGED_CONF: &str = "/etc/taskd-zookeeper";

/// The data directory of the package taskd-zookeeper.
const MANAGED_DATA: &str = "/var/lib/taskd-zookeeper";

/// One server of the coordination service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    /// `HOST:PORT`
    pub(crate) address: String,
    pub(crate) srvr: Result<Srvr, Silence>,
    /// True if the server is taskd's keeper, which has no ZooKeeper files.
    pub(crate) is_keeper: bool,
    /// The server's effective settings, if it permits the `conf` command.
    pub(crate) conf: Option<ZooCfg>,
    /// The details of a server on this machine, or `None` if the server is remote or was not found.
    pub(crate) local: Option<Local>,
}

/// The configuration and JVM options of a server on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Local {
    pub(crate) file: PathBuf,
    pub(crate) config: ZooCfg,
    /// The maximum size of the JVM heap, in bytes.
    pub(crate) heap_bytes: u64,
    /// The maximum request size in bytes, if the command line sets `jute.maxbuffer`.
    pub(crate) request_bytes_max: Option<u64>,
    /// The volumes of `dataDir`, and of `dataLogDir` if that is a different directory.
    pub(crate) volumes: Vec<Volume>,
}

impl Local {
    /// Returns true if `taskd cluster init` or `join` has configured the server.
    pub(crate) fn is_managed(&self) -> bool {
        self.file.starts_with(MANAGED_CONF)
    }
}

/// Returns true if `taskd cluster init` has created the ensemble.
pub(crate) fn is_managed(servers: &[Server]) -> bool {
    servers.iter().any(|server| {
        let data = server.conf.as_ref().and_then(|conf| conf.get("dataDir"));
        server.local.as_ref().is_some_and(Local::is_managed)
            || data.is_some_and(|path| Path::new(path).starts_with(MANAGED_DATA))
    })
}

/// Queries all servers concurrently, over `tls` if it is given.
pub(crate) async fn read(hosts: &Hosts, tls: Option<&Tls>) -> Vec<Server> {
    join_all(hosts.servers.iter().take(SERVERS_MAX).map(|at| server(at, tls))).await
}

async fn server(at: &Address, tls: Option<&Tls>) -> Server {
    let host = at.host.trim_matches(['[', ']']);
    let question = async |word| match tls {
        Some(tls) => query_tls(tls, host, at.port, word, TLS_QUERY_TIMEOUT).await,
        None => query(host, at.port, word, QUERY_TIMEOUT).await,
    };
    let (srvr, conf, local) = tokio::join!(question(Word::Srvr), question(Word::Conf), local(host, at.port));
    Server {
        address: at.to_string(),
        is_keeper: srvr.as_ref().is_ok_and(|response| response.contains(KEEPER)),
        srvr: srvr.map(|response| Srvr::parse(&response)),
        conf: conf
            .ok()
            .map(|response| ZooCfg::parse(&response))
            .filter(|conf| conf.get("tickTime").is_some()),
        local,
    }
}

async fn local(host: &str, port: u16) -> Option<Local> {
    let found = tokio::time::timeout(QUERY_TIMEOUT, tokio::net::lookup_host((host, port))).await;
    let addresses: Vec<_> = found.ok()?.ok()?.collect();
    let read = tokio::task::spawn_blocking(move || {
        addresses.into_iter().any(is_here).then(|| files(port)).flatten()
    });
    tokio::time::timeout(QUERY_TIMEOUT, read).await.ok()?.ok()?
}

/// Returns true for an address of this machine, because only such an address can be bound.
fn is_here(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// Finds the server that is configured for `port`: a running one, or else that of a package.
fn files(port: u16) -> Option<Local> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let running = processes.filter_map(|entry| {
        let process = entry.path();
        let command = fs::read(process.join("cmdline")).ok()?;
        let tokens: Vec<_> = command.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
        let main = tokens.iter().position(|word| word == MAIN)?;
        let (options, command) = tokens.split_at_checked(main)?;
        let named = Path::new(command.get(1)?.as_ref()).to_owned();
        // The server may run in a container with its own file system, which only root can access.
        let (file, seen) = match named.strip_prefix("/") {
            Ok(path) => (named.clone(), process.join("root").join(path)),
            Err(_) => {
                (fs::read_link(process.join("cwd")).ok()?.join(&named), process.join("cwd").join(&named))
            }
        };
        let text = small(&seen).or_else(|| small(&file))?;
        let options: Vec<_> = options.iter().map(AsRef::as_ref).collect();
        Some(describe(file, &text, &options.join(" ")))
    });
    let package = |conf: &Path| {
        let file = conf.join("zoo.cfg");
        let environment = small(&conf.join("environment")).unwrap_or_default();
        let text = small(&file)?;
        let options = Environment::parse(&environment).get("JAVA_OPTS").unwrap_or_default().to_owned();
        Some(describe(file, &text, &options))
    };
    let is_it = |found: &Local| {
        ["clientPort", "secureClientPort"].iter().any(|name| found.config.number(name) == Some(port.into()))
    };
    let packages = [MANAGED_CONF.into(), Paths::default().conf];
    let found = running.chain(packages.iter().filter_map(|conf| package(conf))).find(is_it)?;
    Some(with_volumes(found))
}

/// Reads a small configuration file. Rejects devices and pipes, because the path can come from any user's process.
fn small(path: &Path) -> Option<String> {
    let found = fs::metadata(path).ok()?;
    let mut text = String::new();
    let file = (found.is_file() && found.len() <= FILE_BYTES_MAX).then(|| File::open(path).ok()).flatten()?;
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Describes a server from its configuration and its JVM options.
fn describe(file: PathBuf, text: &str, options: &str) -> Local {
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    // The options can come from any user's process, so no shell syntax may reach the parser.
    let is_heap =
        |word: &&str| word.strip_prefix("-Xmx").is_some_and(|size| size.chars().all(char::is_alphanumeric));
    let heap = options.split_whitespace().rfind(is_heap);
    let heap = heap.and_then(|heap| Environment::parse(&format!("JAVA_OPTS={heap}")).heap_bytes());
    let request =
        options.split_whitespace().filter_map(|word| word.strip_prefix("-Djute.maxbuffer=")).next_back();
    Local {
        file,
        config: ZooCfg::parse(text),
        // Java's default is a quarter of the machine's memory.
        heap_bytes: heap.unwrap_or_else(|| memory_bytes(&memory) / 4),
        request_bytes_max: request.and_then(|value| value.parse().ok()),
        volumes: Vec::new(),
    }
}

fn with_volumes(mut found: Local) -> Local {
    let mut directories: Vec<_> =
        ["dataDir", "dataLogDir"].iter().filter_map(|name| found.config.get(name)).collect();
    directories.dedup();
    found.volumes = directories.iter().filter_map(|path| volume::read(Path::new(path)).ok()).collect();
    found
}

/// Returns the total memory in the contents of `/proc/meminfo`.
fn memory_bytes(memory: &str) -> u64 {
    let line = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok())
        .unwrap_or(0)
        .saturating_mul(1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_described_by_its_command() {
        let text = "clientPort=2181\ndataDir=/\ndataLogDir=/\n";
        let found = describe("zoo.cfg".into(), text, "-Xmx256m -Djute.maxbuffer=20000 -Xmx512m");
        assert_eq!((found.heap_bytes, found.request_bytes_max), (512 << 20, Some(20_000)));
        assert_eq!(with_volumes(found).volumes.len(), 1);
        let by_default = describe("zoo.cfg".into(), text, "-ea");
        assert!(by_default.heap_bytes > 0 && by_default.request_bytes_max.is_none());
        assert_eq!(memory_bytes("MemTotal:       16384 kB\nMemFree: 1 kB\n"), 16 << 20);
    }

    #[test]
    fn only_files_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("zoo.cfg");
        fs::write(&file, "clientPort=1").unwrap();
        assert_eq!(small(&file).as_deref(), Some("clientPort=1"));
        assert_eq!([Path::new("/dev/zero"), directory.path()].map(small), [None, None]);
    }

    #[test]
    fn addresses_of_this_machine() {
        assert!(is_here(([127, 0, 0, 1], 1).into()));
        assert!(!is_here(([192, 0, 2, 1], 1).into()), "an address for examples");
    }
}
