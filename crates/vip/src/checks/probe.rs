//! Runs a health check once.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use lifecycle::Blocking;
use tokio::net::TcpStream;
use tokio::time;

use super::Links;
use crate::config::Probe;
use crate::net::Interface;
use addresses::program::{self, Account, Group};

/// Maximum length of a process name in `/proc/*/comm`.
const COMM_BYTES: usize = 15;

/// Runs one health check on demand, without overlapping runs.
#[derive(Debug)]
pub(super) struct CheckRunner {
    service: String,
    timeout: Duration,
    /// Work that remains from a run that timed out: a process that has not exited yet, or a blocking scan or lookup.
    busy: Option<Busy>,
    user: ScriptUser,
    withheld: Vec<String>,
}

/// The user that runs scripts.
#[derive(Clone, Debug)]
enum ScriptUser {
    /// The daemon's user.
    Own,
    /// A user that has not been looked up yet.
    Named(String),
    Found(Account),
}

#[derive(Debug)]
enum Busy {
    Program(Group),
    Scan(Blocking<Result<(), String>>),
    LookUp(Blocking<io::Result<Account>>),
}

impl CheckRunner {
    pub(super) fn new(service: String, timeout: Duration) -> Self {
        Self { service, timeout, busy: None, user: ScriptUser::Own, withheld: Vec::new() }
    }

    /// Sets the user that runs scripts, by name or number, or `None` for the daemon's user.
    pub(super) fn with_user(mut self, user: Option<String>) -> Self {
        self.user = user.map_or(ScriptUser::Own, ScriptUser::Named);
        self
    }

    /// Sets the variables that scripts do not inherit.
    pub(super) fn withholding(mut self, variables: Vec<String>) -> Self {
        self.withheld = variables;
        self
    }

    /// Runs the health check once. Each wait is limited by the timeout. The error is the reason for the failure, as a clause.
    pub(super) async fn run(
        &mut self,
        probe: &Probe,
        carrier: impl Fn(&str) -> Result<(), String>,
    ) -> Result<(), String> {
        if let Some(busy) = &mut self.busy {
            if time::timeout(self.timeout, busy.gone()).await.is_err() {
                return Err("the previous run is hung and cannot be killed".to_owned());
            }
            self.busy = None;
        }
        match probe {
            Probe::Script(argv) => {
                let account = self.account().await?;
                let env = [("TASKD_VIP_SERVICE", self.service.as_str())];
                let ran = program::run_as(account.as_ref(), argv, &env, &self.withheld, self.timeout).await;
                self.busy = ran.stuck.map(Busy::Program);
                ran.result.map_err(|error| error.to_string())
            }
            Probe::Process(name) => {
                let name = name.clone();
                let mut scan = lifecycle::spawn_blocking(move || process(Path::new("/proc"), &name));
                match time::timeout(self.timeout, &mut scan).await {
                    Ok(found) => found.unwrap_or_else(|error| Err(format!("cannot list processes: {error}"))),
                    Err(_) => {
                        self.busy = Some(Busy::Scan(scan));
                        Err(format!("timed out after {} ms reading /proc", self.timeout.as_millis()))
                    }
                }
            }
            Probe::Carrier(name) => carrier(name),
            Probe::Tcp(target) => {
                match time::timeout(self.timeout, TcpStream::connect(target.as_str())).await {
                    Ok(Ok(_)) => Ok(()),
                    Ok(Err(error)) => Err(format!("cannot connect to {target}: {error}")),
                    Err(_) => {
                        Err(format!("connection to {target} timed out after {} ms", self.timeout.as_millis()))
                    }
                }
            }
        }
    }
}

impl CheckRunner {
    /// Returns the user that runs scripts, or `None` for the daemon's user. The lookup is repeated on each call until it
    /// succeeds.
    async fn account(&mut self) -> Result<Option<Account>, String> {
        let user = match &self.user {
            ScriptUser::Own => return Ok(None),
            ScriptUser::Found(account) => return Ok(Some(account.clone())),
            ScriptUser::Named(user) => user.clone(),
        };
        let named = user.clone();
        // The lookup may query a directory service over the network.
        let mut look_up = lifecycle::spawn_blocking(move || Account::find(&named));
        let found = match time::timeout(self.timeout, &mut look_up).await {
            Ok(found) => found.unwrap_or_else(|error| Err(io::Error::other(error))),
            Err(_) => {
                self.busy = Some(Busy::LookUp(look_up));
                Err(io::ErrorKind::TimedOut.into())
            }
        };
        let account = found.map_err(|error| format!("cannot run as user {user:?} (exec.user): {error}"))?;
        self.user = ScriptUser::Found(account.clone());
        Ok(Some(account))
    }
}

impl Busy {
    async fn gone(&mut self) {
        match self {
            Self::Program(group) => group.gone().await,
            Self::Scan(scan) => drop(scan.await),
            Self::LookUp(look_up) => drop(look_up.await),
        }
    }
}

/// Checks that the interface is up and has a carrier.
pub(super) fn carrier(links: &Links, interface: &str) -> Result<(), String> {
    match links.get(interface) {
        None => Err(format!("interface {interface} not found")),
        Some(link) if !link.up => Err(format!("{interface} is down")),
        Some(link) if !link.carrier => Err(format!("{interface} has no carrier")),
        Some(_) => Ok(()),
    }
}

/// Checks that an address can be held on the interface: the interface has a carrier, and other machines can reach the address.
///
/// Other machines cannot reach an IPv6 address on a port of a bridge or bond, because the packets go to the bridge or bond, where
/// the kernel does not respond for it. It does respond for IPv4 addresses.
pub(super) fn takes_address(links: &Links, interface: &str, address: IpAddr) -> Result<(), String> {
    carrier(links, interface)?;
    match links.get(interface).and_then(|link| master_name(links, link)) {
        Some(master) if address.is_ipv6() => Err(format!(
            "{interface} is a port of {master}, so an IPv6 address on it is unreachable: use {master} \
             as the interface"
        )),
        _ => Ok(()),
    }
}

/// Returns the bridge, bond or team that `port` belongs to, if it is among the known interfaces.
pub(crate) fn master<'a>(links: &'a Links, port: &Interface) -> Option<&'a Interface> {
    links.values().find(|link| port.port_of == Some(link.link))
}

/// Returns the name of the bridge, bond or team that `port` belongs to, or a phrase with its number if its name is not known.
pub(crate) fn master_name(links: &Links, port: &Interface) -> Option<String> {
    let number = port.port_of?;
    Some(master(links, port).map_or_else(|| format!("interface index {number}"), |link| link.name.clone()))
}

/// Checks that a process of this name is running.
fn process(proc: &Path, name: &str) -> Result<(), String> {
    let entries = fs::read_dir(proc).map_err(|error| format!("cannot read {}: {error}", proc.display()))?;
    for entry in entries.flatten() {
        let file = entry.file_name();
        if file.to_str().is_none_or(|file| !file.bytes().all(|byte| byte.is_ascii_digit())) {
            continue;
        }
        if is(&entry.path(), name).unwrap_or(false) {
            return Ok(());
        }
    }
    Err(format!("process {name} is not running"))
}

/// Returns whether the process in `dir` has this name. An error means that the process has exited, or is not visible to this
/// user.
fn is(dir: &Path, name: &str) -> io::Result<bool> {
    let stat = fs::read(dir.join("stat"))?;
    let Some((comm, state)) = parse(&stat) else { return Ok(false) };
    // A zombie is not running.
    if matches!(state, b'Z' | b'X') {
        return Ok(false);
    }
    if comm == name.as_bytes() {
        return Ok(true);
    }
    let exe = match fs::read_link(dir.join("exe")) {
        Ok(exe) => exe,
        // The process belongs to another user or is a kernel thread: only its shortened name is readable.
        Err(_) => return Ok(name.len() > COMM_BYTES && comm == &name.as_bytes()[..COMM_BYTES]),
    };
    let base = exe.file_name().and_then(|base| base.to_str()).unwrap_or_default();
    // An upgrade has replaced the executable.
    Ok(base.strip_suffix(" (deleted)").unwrap_or(base) == name)
}

/// Returns a process's name and state from its `/proc/*/stat`, a line like `4258 (name, which may hold anything) S …`.
fn parse(stat: &[u8]) -> Option<(&[u8], u8)> {
    let open = stat.iter().position(|byte| *byte == b'(')?;
    let close = stat.iter().rposition(|byte| *byte == b')')?;
    Some((stat.get(open + 1..close)?, *stat.get(close + 2)?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn processes_by_name() {
        let proc = tempfile::tempdir().unwrap();
        let rows = [
            ("10", "10 (iscsid) S 1", Some("/usr/sbin/iscsid")),
            ("11", "11 (a) b) (c) R 1", Some("/usr/bin/perl")),
            ("12", "12 (tgtd) Z 1", None),
            ("13", "13 (worker/3) S 1", Some("/opt/storage-metadata-server (deleted)")),
            ("14", "14 (storage-chunk-s) S 1", None),
            ("self", "10 (hidden) S 1", None),
        ];
        for (pid, stat, exe) in rows {
            let dir = proc.path().join(pid);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("stat"), stat).unwrap();
            if let Some(exe) = exe {
                symlink(exe, dir.join("exe")).unwrap();
            }
        }
        let is = [
            ("iscsid", true),
            ("iscsi", false),
            ("a) b) (c", true),
            ("perl", true),
            ("tgtd", false),
            ("storage-metadata-server", true),
            ("storage-chunk-server", true),
            ("storage-chunk-s", true),
            ("hidden", false),
        ];
        for (name, found) in is {
            assert_eq!(process(proc.path(), name).is_ok(), found, "{name}");
        }
        // The test's own process, in the real `/proc`.
        let me = std::env::current_exe().unwrap();
        assert_eq!(process(Path::new("/proc"), me.file_name().unwrap().to_str().unwrap()), Ok(()));
    }

    #[test]
    fn carriers() {
        let link = |name: &str, up, carrier| {
            (
                name.to_owned(),
                Interface { link: 1, name: name.to_owned(), mac: None, up, carrier, port_of: None },
            )
        };
        let links =
            BTreeMap::from([link("eth0", true, true), link("eth1", true, false), link("eth2", false, false)]);
        let said = |name| carrier(&links, name).err();
        assert_eq!(said("eth0"), None);
        assert_eq!(said("eth1").unwrap(), "eth1 has no carrier");
        assert_eq!(said("eth2").unwrap(), "eth2 is down");
        assert_eq!(said("eth3").unwrap(), "interface eth3 not found");
    }

    #[test]
    fn a_port_has_a_carrier_and_takes_no_ipv6_address() {
        let link = |link, name: &str, port_of| {
            let name = name.to_owned();
            (name.clone(), Interface { link, name, mac: None, up: true, carrier: true, port_of })
        };
        let links =
            BTreeMap::from([link(1, "br0", None), link(2, "eth0", Some(1)), link(3, "eth1", Some(9))]);
        assert_eq!(carrier(&links, "eth0"), Ok(()));
        let takes = |name, address: &str| takes_address(&links, name, address.parse().unwrap());
        assert_eq!([takes("br0", "fd00::1"), takes("eth0", "10.0.0.1")], [Ok(()), Ok(())]);
        let said = |name| takes(name, "fd00::1").unwrap_err();
        assert!(
            said("eth0").starts_with("eth0 is a port of br0, ")
                && said("eth0").ends_with("use br0 as the interface")
        );
        assert!(said("eth1").starts_with("eth1 is a port of interface index 9, "), "{}", said("eth1"));
        assert!(takes("eth2", "10.0.0.1").unwrap_err().contains("not found"));
    }

    #[tokio::test]
    async fn scripts_run_as_the_configured_user() {
        if Account::find("root").is_err() {
            return harness::skip("running a script as another user requires root");
        }
        let script = ["sh", "-c", "echo it is $(id -un); exit 1"].map(str::to_owned);
        let probe = Probe::Script(script.to_vec());
        let rows = [
            (None, "exited with code 1: it is root"),
            (Some("nobody"), "exited with code 1: it is nobody"),
            (Some("no-such-user"), "cannot run as user \"no-such-user\" (exec.user): no such user"),
        ];
        for (user, expected) in rows {
            let runner = CheckRunner::new("iscsi".to_owned(), Duration::from_secs(30));
            let mut runner = runner.with_user(user.map(str::to_owned));
            for _ in 0..2 {
                assert_eq!(runner.run(&probe, |_| Ok(())).await, Err(expected.to_owned()));
            }
        }
    }

    #[tokio::test]
    async fn a_port_that_nobody_listens_at_fails_and_one_that_somebody_does_passes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let probe = Probe::Tcp(listener.local_addr().unwrap().to_string());
        let mut runner = CheckRunner::new("iscsi".to_owned(), Duration::from_secs(30));
        let none = |_: &str| Ok(());
        assert_eq!(runner.run(&probe, none).await, Ok(()));
        drop(listener);
        let why = runner.run(&probe, none).await.unwrap_err();
        assert!(why.contains("cannot connect to"), "{why}");
    }
}
