//! `[coordination]`: the ZooKeeper servers, and the session timing.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Problem, socket_address};

/// ZooKeeper's default client port.
pub const COORDINATION_PORT: u16 = coord::DEFAULT_PORT;

/// Upper bound on the credentials file, in bytes.
const AUTH_BYTES_MAX: usize = 64 * 1024;

/// Coordination service settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Coordination {
    /// Addresses of the ZooKeeper servers, `HOST:PORT,HOST:PORT,…`. A path after the last address sets [`root`](Self::root).
    /// `None` if the coordination service is embedded.
    pub hosts: Option<String>,
    /// Whether to run the coordination service inside this node. This is a single-machine setup and is not highly available.
    pub embedded: bool,
    /// Address that the embedded service listens on.
    #[serde(with = "socket_address")]
    pub embedded_listen: SocketAddr,
    /// ZooKeeper path under which the cluster stores its data.
    pub root: String,
    /// Session timeout that this node requests. The coordination service may grant a different timeout.
    #[serde(with = "crate::duration")]
    pub session_timeout: Duration,
    /// `tickTime` of the ZooKeeper servers, which clients cannot query. An embedded service uses this value as its tick.
    #[serde(with = "crate::duration")]
    pub tick: Duration,
    /// Safety margin between the expiry of a lease and the earliest expiry of its ZooKeeper session, so that the holder stops
    /// before another node takes over. Defaults to `tick` + 100 ms.
    #[serde(with = "crate::duration::optional")]
    pub margin: Option<Duration>,
    /// Timeout for a request to the coordination service.
    #[serde(with = "crate::duration")]
    pub call_deadline: Duration,
    /// Timeout for joining the cluster.
    #[serde(with = "crate::duration")]
    pub join_deadline: Duration,
    /// Whether virtual IPs and running tasks continue during an outage of the coordination service, for as long as all nodes
    /// respond to each other. Disabling this on one node disables it for the whole cluster.
    pub failsafe: bool,
    /// File that contains the ZooKeeper credentials on one line, as `SCHEME:CREDENTIALS`, for example `digest:user:password`.
    /// Once every node has the credentials, only clients that present them can access the cluster's data.
    pub auth_file: Option<PathBuf>,
    /// Whether to encrypt connections to ZooKeeper with the node's certificate (`tls.cert`). [`hosts`](Self::hosts) must then
    /// list the servers' secure ports.
    pub tls: bool,
    /// Keeps the cluster's data accessible to every ZooKeeper client even if [`auth_file`](Self::auth_file) is set.
    pub acl: Option<Acl>,
}

/// Access to the cluster's data in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Acl {
    /// Every ZooKeeper client can access the data.
    Open,
}

impl Default for Coordination {
    /// Returns the defaults. Either `hosts` or `embedded` must be set before use.
    fn default() -> Self {
        Self {
            hosts: None,
            embedded: false,
            embedded_listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), COORDINATION_PORT),
            root: "/taskd".to_owned(),
            session_timeout: Duration::from_secs(4),
            tick: Duration::from_secs(2),
            margin: None,
            call_deadline: Duration::from_secs(2),
            join_deadline: Duration::from_secs(60),
            failsafe: true,
            auth_file: None,
            tls: false,
            acl: None,
        }
    }
}

impl Coordination {
    /// Returns the safety margin between the expiry of a lease and the earliest expiry of its ZooKeeper session.
    pub fn margin(&self) -> Duration {
        self.margin.unwrap_or(self.tick + Duration::from_millis(100))
    }

    /// Returns the options for a ZooKeeper session with `hosts`, without credentials.
    #[doc(hidden)]
    pub fn options(&self, hosts: String, root: String) -> coord::Options {
        coord::Options {
            session_timeout: self.session_timeout,
            tick: self.tick,
            margin: self.margin(),
            call_deadline: self.call_deadline,
            protection: protection(self),
            ..coord::Options::new(hosts, root)
        }
    }

    /// Reads the scheme and credentials from [`auth_file`](Self::auth_file).
    ///
    /// # Errors
    /// Fails if the file cannot be read or does not contain `SCHEME:CREDENTIALS`.
    pub fn auth(&self) -> Result<Option<(String, Vec<u8>)>, Problem> {
        let key = "coordination.auth_file";
        let Some(path) = &self.auth_file else { return Ok(None) };
        let text = text::read_utf8(path, AUTH_BYTES_MAX)
            .map_err(|error| Problem::at(key, format!("{}: {error}", path.display())))?;
        let wrong = || Problem::at(key, format!("{} does not contain SCHEME:CREDENTIALS", path.display()));
        // The file may be a node's bundle, which stores the credentials with the certificate.
        let bundled = text.contains("-----BEGIN").then(|| certificates::read_credentials(text.as_bytes()));
        let text = bundled.unwrap_or(Some(text)).ok_or_else(wrong)?;
        let (scheme, credentials) = text.trim().split_once(':').ok_or_else(wrong)?;
        if scheme.is_empty() || credentials.is_empty() || !scheme.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err(wrong());
        }
        Ok(Some((scheme.to_owned(), credentials.as_bytes().to_vec())))
    }

    /// Returns the addresses of the coordination service as `HOST:PORT,HOST:PORT`, with explicit ports.
    pub fn servers(&self) -> String {
        match &self.hosts {
            // `check` rejects hosts that cannot be parsed.
            Some(hosts) => {
                hosts.parse().map_or_else(|_| hosts.clone(), |hosts: coord::Hosts| hosts.ensemble())
            }
            None => self.embedded_listen.to_string(),
        }
    }

    /// Normalizes `hosts`, and moves a path at its end to `root`. Changes nothing if `root` was set to a different path, which
    /// [`check_hosts`](Self::check_hosts) reports.
    pub(crate) fn settled(mut self, root_given: bool) -> Self {
        let Some(Ok(hosts)) = self.hosts.as_ref().map(|hosts| hosts.parse::<coord::Hosts>()) else {
            return self;
        };
        match &hosts.path {
            // The two roots conflict, which `check` reports.
            Some(path) if root_given && *path != self.root => return self,
            Some(path) => self.root.clone_from(path),
            None => {}
        }
        self.hosts = Some(hosts.ensemble());
        self
    }

    /// Checks the syntax of `hosts`, and that a path at its end is the same as `root`.
    pub(crate) fn check_hosts(&self, hosts: &str) -> Result<(), String> {
        let root = &self.root;
        match hosts.parse::<coord::Hosts>() {
            Err(error) => Err(error.to_string()),
            Ok(coord::Hosts { path: Some(path), .. }) if path != *root => Err(format!(
                "the path {path} conflicts with coordination.root ({root}): set the path in only one \
                 place; to store the data under {path}, remove the path here and set root = \
                 \"{path}{root}\""
            )),
            Ok(_) => Ok(()),
        }
    }
}

/// Returns the access policy for ZooKeeper nodes that are created with credentials.
pub fn protection(coordination: &Coordination) -> coord::Protection {
    match coordination.acl {
        Some(Acl::Open) => coord::Protection::kept_open(),
        None => coord::Protection::default(),
    }
}
