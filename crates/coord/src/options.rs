//! Settings of a session.

use std::fmt;
use std::time::Duration;

use crate::{Hosts, InvalidHosts};

/// Minimum by which the lease margin has to exceed one ZooKeeper tick. Covers clock drift and timers that fire late.
const DRIFT_MIN: Duration = Duration::from_millis(50);

/// Lower bound of [`Options::connection_timeout`]. Servers respond to pings only after earlier writes are on disk, so a shorter
/// timeout would drop connections whenever a disk is busy.
const CONNECTION_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Upper bound of [`Options::head_start`]. Covers a TLS handshake, and is a small part of a lease.
const HEAD_START_MAX: Duration = Duration::from_millis(200);

/// Settings of a [`Session`](crate::Session) and of the leases on it.
#[derive(Clone)]
pub struct Options {
    /// Connect string of the ensemble, as for ZooKeeper's own clients: `HOST:PORT,HOST:PORT`. A path at its end is a
    /// chroot, and [`root`](Self::root) is relative to it.
    pub hosts: String,
    /// Path below which all of taskd's nodes are created; `/taskd` by default.
    pub root: String,
    /// Session timeout to request. The server may change it; `Link::session_timeout` returns the negotiated one.
    pub session_timeout: Duration,
    /// The ensemble's `tickTime`. ZooKeeper does not report it to clients, so it has to be configured.
    pub tick: Duration,
    /// Safety margin of a lease: it expires this long before the session could expire. At least one tick plus clock drift.
    pub margin: Duration,
    /// Upper bound on the duration of each ZooKeeper call.
    pub call_deadline: Duration,
    /// Scheme and credentials, such as `("digest", b"user:password")`. With credentials, created nodes are accessible
    /// to their creator only, unless the [cluster is open](Self::protection); without, to every client of the ensemble.
    pub auth: Option<(String, Vec<u8>)>,
    /// Access to the nodes that are created with credentials. To be shared by all sessions of a taskd node.
    pub protection: crate::Protection,
    /// Faults to inject in tests; none by default.
    pub failpoints: failpoints::Failpoints,
    /// Detector that reports session tasks which block a thread; disabled by default. The ZooKeeper client's own
    /// threads are not watched.
    pub stalls: lifecycle::StallDetector,
    /// Metrics of the session; not exported by default.
    pub metrics: crate::Metrics,
}

impl Options {
    /// Creates default options for the ensemble at `hosts`, with every node below `root`.
    pub fn new(hosts: impl Into<String>, root: impl Into<String>) -> Self {
        let tick = Duration::from_secs(2);
        Self {
            hosts: hosts.into(),
            root: root.into(),
            session_timeout: Duration::from_secs(4),
            tick,
            margin: tick + Duration::from_millis(100),
            call_deadline: Duration::from_secs(2),
            auth: None,
            protection: crate::Protection::default(),
            failpoints: failpoints::Failpoints::none(),
            stalls: lifecycle::StallDetector::default(),
            metrics: crate::Metrics::default(),
        }
    }

    /// Returns [`hosts`](Self::hosts) as a connect string for the ZooKeeper client, with IP addresses in a notation that keeps
    /// the client from hanging in a busy loop. Host names are left as they are.
    ///
    /// # Errors
    /// Fails if `hosts` cannot be parsed.
    pub fn connect_string(&self) -> Result<String, InvalidHosts> {
        Ok(self.hosts.parse::<Hosts>()?.connect_string())
    }

    /// Returns the time after which the client disconnects from an unresponsive server, or `None` if the client's default of 0.4
    /// session timeouts is shorter.
    pub(crate) fn connection_timeout(&self) -> Option<Duration> {
        let timeout = self.call_deadline.max(CONNECTION_TIMEOUT_MIN);
        (timeout < self.session_timeout.mul_f64(0.4)).then_some(timeout)
    }

    /// Returns how long a session waits for a server before it also queries the next one.
    pub(crate) fn head_start(&self) -> Duration {
        (self.session_timeout / 20).min(HEAD_START_MAX)
    }

    /// Returns how long a disconnected session with the timeout `granted` tries to reconnect.
    ///
    /// With T as the session timeout, the client abandons the session 1.4 T after the server's last response. The attempts stop
    /// at 1.35 T, including the time to notice the loss.
    pub(crate) fn reconnect_within(&self, granted: Duration) -> Duration {
        let noticed = granted.mul_f64(0.4).min(self.connection_timeout().unwrap_or(Duration::MAX));
        granted.mul_f64(1.35).saturating_sub(noticed)
    }

    /// Checks that the root is a valid path and that the timings leave room for a safe lease.
    ///
    /// # Errors
    /// Returns the first invalid setting, with what to change.
    pub fn check(&self) -> Result<(), InvalidOptions> {
        self.hosts.parse::<Hosts>()?;
        let names = self.root.strip_prefix('/').map(|names| names.split('/'));
        let good = |name: &str| {
            !name.is_empty() && name != "." && name != ".." && !name.chars().any(char::is_control)
        };
        if !names.is_some_and(|mut names| names.all(good)) {
            return Err(InvalidOptions::Root { root: self.root.clone() });
        }
        if self.margin < self.tick + DRIFT_MIN {
            return Err(InvalidOptions::MarginTooSmall { margin: self.margin, least: self.tick + DRIFT_MIN });
        }
        if self.margin >= self.session_timeout {
            return Err(InvalidOptions::MarginTooLarge {
                margin: self.margin,
                timeout: self.session_timeout,
            });
        }
        if self.call_deadline.is_zero() {
            return Err(InvalidOptions::NoDeadline);
        }
        Ok(())
    }
}

/// Formats the options without the credentials.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("hosts", &self.hosts)
            .field("root", &self.root)
            .field("session_timeout", &self.session_timeout)
            .field("tick", &self.tick)
            .field("margin", &self.margin)
            .field("call_deadline", &self.call_deadline)
            .field("auth", &self.auth.as_ref().map(|(scheme, _)| scheme))
            .field("failpoints", &self.failpoints)
            .finish()
    }
}

/// An invalid setting in [`Options`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidOptions {
    /// The connect string cannot be parsed.
    #[error(transparent)]
    Hosts(#[from] InvalidHosts),
    /// The root is not a valid ZooKeeper path.
    #[error(
        "invalid ZooKeeper path {root:?}: must start with '/', must not end with '/', and must not \
         contain empty, '.' or '..' components"
    )]
    Root {
        /// The configured root.
        root: String,
    },
    /// The lease margin is so small that a lease could outlive its session.
    #[error("lease margin {margin:?} is less than one tick plus clock drift: set it to at least {least:?}")]
    MarginTooSmall {
        /// The configured margin.
        margin: Duration,
        /// Smallest safe margin for the configured tick.
        least: Duration,
    },
    /// The lease margin is as long as the session timeout or longer, so that no lease could ever be valid.
    #[error(
        "lease margin {margin:?} must be less than the session timeout {timeout:?}: increase the timeout"
    )]
    MarginTooLarge {
        /// The configured margin.
        margin: Duration,
        /// The configured session timeout.
        timeout: Duration,
    },
    /// The call deadline is zero, so that every call would time out immediately.
    #[error("the call deadline must be greater than zero: use 2s, for example")]
    NoDeadline,
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

    use super::*;

    #[test]
    fn the_client_is_given_no_literals() {
        let rows = [
            ("127.0.0.1:2181", "2130706433:2181"),
            ("10.0.0.1,zk2:2182, 10.0.0.3:2183/chroot", "167772161:2181,zk2:2182,167772163:2183/chroot"),
            ("[::1]:2181,[2001:db8::1]", "[::1%0]:2181,[2001:db8::1%0]:2181"),
            ("zk1.example,localhost:2181", "zk1.example:2181,localhost:2181"),
        ];
        for (hosts, given) in rows {
            assert_eq!(Options::new(hosts, "/taskd").connect_string().as_deref(), Ok(given));
        }
    }

    #[test]
    fn the_resolver_reads_them_as_the_same_addresses() {
        for (given, address) in [("2130706433", "127.0.0.1:80"), ("::1%0", "[::1]:80")] {
            assert!(given.parse::<IpAddr>().is_err());
            let resolved: Vec<SocketAddr> = (given, 80).to_socket_addrs().expect("it is numeric").collect();
            assert_eq!(resolved.first(), address.parse().ok().as_ref(), "{given}");
        }
    }

    #[test]
    fn what_is_refused() {
        let good = Options::new("127.0.0.1:2181", "/taskd");
        assert_eq!(good.check(), Ok(()));
        type Row = (fn(&mut Options), fn(&InvalidOptions) -> bool);
        let rows: [Row; 8] = [
            (|o| o.hosts = " ".into(), |e| matches!(e, InvalidOptions::Hosts(InvalidHosts::Empty))),
            (|o| o.root = "taskd".into(), |e| matches!(e, InvalidOptions::Root { .. })),
            (|o| o.root = "/".into(), |e| matches!(e, InvalidOptions::Root { .. })),
            (|o| o.root = "/a//b".into(), |e| matches!(e, InvalidOptions::Root { .. })),
            (|o| o.root = "/a/../b".into(), |e| matches!(e, InvalidOptions::Root { .. })),
            (
                |o| o.margin = Duration::from_millis(2049),
                |e| matches!(e, InvalidOptions::MarginTooSmall { .. }),
            ),
            (|o| o.margin = Duration::from_secs(4), |e| matches!(e, InvalidOptions::MarginTooLarge { .. })),
            (|o| o.call_deadline = Duration::ZERO, |e| matches!(e, InvalidOptions::NoDeadline)),
        ];
        for (index, (spoil, expected)) in rows.into_iter().enumerate() {
            let mut options = good.clone();
            spoil(&mut options);
            let error = options.check().expect_err("a spoilt setting is refused");
            assert!(expected(&error), "row {index}: {error}");
        }
    }

    #[test]
    fn a_long_session_leaves_a_silent_server_early_and_reconnects_until_it_has_expired() {
        // (session timeout, call deadline, connection timeout, time to reconnect), in milliseconds
        let rows = [
            (4_000, 2_000, None, 3_800),
            (10_000, 2_000, Some(2_000), 11_500),
            (10_000, 500, Some(2_000), 11_500),
            (10_000, 5_000, None, 9_500),
            (40_000, 5_000, Some(5_000), 49_000),
        ];
        let ms = Duration::from_millis;
        for (session, call, connection, reconnect) in rows {
            let options =
                Options { session_timeout: ms(session), call_deadline: ms(call), ..Options::new("h", "/r") };
            assert_eq!(options.connection_timeout(), connection.map(ms), "{session} {call}");
            assert_eq!(options.reconnect_within(ms(session)), ms(reconnect), "{session} {call}");
        }
    }

    #[test]
    fn credentials_stay_private() {
        let options =
            Options { auth: Some(("digest".into(), b"u:secret".to_vec())), ..Options::new("h", "/r") };
        assert!(!format!("{options:?}").contains("secret"));
    }
}
