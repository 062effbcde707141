//! Detects local processes that open connections on behalf of their clients. The kernel attributes such a connection to the user
//! of that process.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;

use crate::caller::{Caller, User};
use crate::owner::control_group;
use crate::rules::Rules;

/// HTTP proxies that add nothing to a request by default. That includes nginx since version 1.29.7.
const SILENT_PROXIES: [&str; 3] = ["envoy", "haproxy", "nginx"];

/// Other relays that can forward a connection unchanged. The kernel truncates the name `systemd-socket-proxyd` to 15 bytes.
const TCP_RELAYS: [&str; 7] = ["ncat", "redir", "rinetd", "socat", "stunnel", "stunnel4", "systemd-socket-"];

/// Accounts that run only proxies. They are recognized even if their processes are hidden.
const PROXY_ACCOUNTS: [&str; 6] = ["caddy", "envoy", "haproxy", "nginx", "stunnel4", "traefik"];

/// The mount points of the unified control group hierarchy.
const HIERARCHIES: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

/// Returns true if the systemd service of a silent proxy has opened a TCP connection. Unlike the user, the control group distinguishes
/// nginx from an application that also runs as `www-data`.
pub fn is_from_proxy_service(local: SocketAddr, remote: SocketAddr) -> bool {
    let dirs = HIERARCHIES
        .iter()
        .flat_map(|root| SILENT_PROXIES.map(|program| format!("{root}{}", service(program))));
    is_from_group(local, remote, dirs)
}

fn is_from_group(local: SocketAddr, remote: SocketAddr, dirs: impl Iterator<Item = String>) -> bool {
    let ids: Vec<_> = dirs.filter_map(|dir| Some(fs::metadata(dir).ok()?.ino())).collect();
    !ids.is_empty() && control_group(local, remote).is_some_and(|id| ids.contains(&id))
}

/// Returns the control group of the service that distributions install for `program`.
fn service(program: &str) -> String {
    format!("/system.slice/{program}.service")
}

/// A process of a known proxy or TCP relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    /// The process ID.
    pub pid: u32,
    /// The ID of the effective user.
    pub user: u32,
    /// The name of the executable.
    pub program: &'static str,
}

impl Relay {
    /// Lists the visible processes of one user, or of all users. Blocking.
    pub fn running(user: Option<u32>) -> impl Iterator<Item = Self> {
        fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let owner = entry.metadata().ok()?.uid();
            let name =
                user.is_none_or(|id| id == owner).then(|| fs::read(entry.path().join("comm")))?.ok()?;
            let mut known = SILENT_PROXIES.into_iter().chain(TCP_RELAYS);
            Some(Self { pid, user: owner, program: known.find(|it| it.as_bytes() == name.trim_ascii_end())? })
        })
    }

    /// Returns true if the process is an HTTP proxy whose requests can be indistinguishable from direct ones.
    pub fn is_silent_proxy(&self) -> bool {
        SILENT_PROXIES.contains(&self.program)
    }

    /// Returns true if the process belongs to a service that [`is_from_proxy_service`] recognizes. Blocking.
    pub fn is_proxy_service(&self) -> bool {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).unwrap_or_default();
        self.is_silent_proxy()
            && groups.lines().any(|line| line.strip_prefix("0::") == Some(&service(self.program)))
    }
}

/// The condition under which all HTTP requests of a local user count as forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyUser {
    /// The account runs nothing except a proxy.
    Always,
    /// Only `user:*` matches the user, who therefore counts as a proxy while running a [silent one](Relay::is_silent_proxy).
    WhileProxyRuns,
    /// The user is root or is named in the rules. Such an account, like `www-data`, can run both a proxy and an application.
    Never,
}

impl ProxyUser {
    /// Classifies a user under these rules.
    pub fn of(user: &User, rules: &Rules) -> Self {
        if user.name.as_deref().is_some_and(|name| PROXY_ACCOUNTS.contains(&name)) {
            Self::Always
        } else if user.id == 0 || rules.names(&Caller::User(user.clone())) {
            Self::Never
        } else {
            Self::WhileProxyRuns
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::path::Path;

    use super::*;

    #[test]
    fn a_connection_is_attributed_to_the_control_group_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).unwrap();
        let is_from = |dir: String| is_from_group(local, client.local_addr().unwrap(), [dir].into_iter());
        assert!(!is_from("/proc/self/fd".to_owned()));
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = groups.lines().filter_map(|line| line.strip_prefix("0::"));
        // A container may have no such hierarchy.
        let dirs = own.flat_map(|group| HIERARCHIES.map(|root| format!("{root}{group}")));
        for dir in dirs.filter(|dir| Path::new(dir).join("cgroup.controllers").exists()) {
            assert!(is_from(dir));
        }
    }
}
