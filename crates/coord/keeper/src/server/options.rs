use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::core::Settings;

/// Configuration of a [`Server`](super::Server). Start from [`Options::new`] and change individual fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Directory of the log, the snapshots and the lock file. Created if missing; used by one server at a time.
    pub data_dir: PathBuf,
    /// Address for clients to connect to. Port 0 picks a free port, see [`Server::address`](super::Server::address).
    pub listen: SocketAddr,
    /// Whether only root and the server's own effective user may connect from this machine. The connections of other users are
    /// closed before anything is read, without a response. Connections from other machines and other network namespaces are
    /// served: their users are not known here, and a server listens beyond loopback only where the operator has declared the
    /// network trusted (`--insecure`, `node.insecure`). Default `false`: every client that reaches the address is served.
    pub private: bool,
    /// The tick, and the limits on sessions, requests, watches and containers.
    pub core: Settings,
    /// Upper bound on open connections. Further connections are closed immediately. The value is capped at three quarters of the
    /// files that the process may open. Default 4,096.
    pub connections_max: usize,
    /// Upper bound on the requests of one connection that are executed but have no reply yet. At the bound the connection is not
    /// read. Default 2,000.
    pub requests_outstanding_max: usize,
    /// Unsent bytes of replies at which the server stops reading from a connection, until the client has received some of
    /// these replies. Default 1 MiB.
    pub reply_bytes_pause: usize,
    /// Upper bound on the bytes that wait to be sent to one client. A client that does not read exceeds it and is disconnected. Default
    /// 32 MiB.
    pub reply_bytes_max: usize,
    /// Upper bound on the bytes of partial requests and unsent replies of all connections together. If it is exceeded, the
    /// connection with the most such bytes is closed. Default 256 MiB.
    pub buffered_bytes_max: usize,
    /// Upper bound on transactions that wait for the disk. At the bound no connection is read. Default 20,000.
    pub group_txns_max: usize,
    /// Time within which a new connection must send its first request. Default 10 s.
    pub handshake_timeout: Duration,
    /// Time after which a connection is closed if its client accepts none of the bytes waiting for it. Default 30 s.
    pub write_timeout: Duration,
    /// Time that a graceful stop may take before it becomes an abort. Default 3 s.
    pub stop_timeout: Duration,
    /// Number of transactions after which a snapshot is written and a new log segment begins. Default 100,000.
    pub snapshot_every_txns: u64,
    /// Bytes of log after which a snapshot is written and a new log segment begins, unless the state is larger. This
    /// limits how much log the next start has to replay. Default 64 MiB.
    pub snapshot_every_bytes: u64,
}

impl Options {
    /// Returns the defaults for a server with its data in `data_dir` that listens on `listen`.
    pub fn new(data_dir: impl Into<PathBuf>, listen: SocketAddr) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen,
            private: false,
            core: Settings::default(),
            connections_max: 4_096,
            requests_outstanding_max: 2_000,
            reply_bytes_pause: 1 << 20,
            reply_bytes_max: 32 << 20,
            buffered_bytes_max: 256 << 20,
            group_txns_max: 20_000,
            handshake_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),
            stop_timeout: Duration::from_secs(3),
            snapshot_every_txns: 100_000,
            snapshot_every_bytes: 64 << 20,
        }
    }

    /// Returns the shortest session timeout, with the default filled in.
    pub fn session_min(&self) -> Duration {
        self.core.session_timeout_min.unwrap_or(self.core.tick * 2)
    }

    /// Returns the longest session timeout, with the default filled in.
    pub fn session_max(&self) -> Duration {
        self.core.session_timeout_max.unwrap_or(self.core.tick * 20)
    }

    /// Checks that all values are in range and do not contradict each other.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(&self) -> Result<(), InvalidOptions> {
        let positive = [
            ("connections_max", self.connections_max),
            ("sessions_max", self.core.sessions_max),
            ("requests_outstanding_max", self.requests_outstanding_max),
            ("reply_bytes_pause", self.reply_bytes_pause),
            ("group_txns_max", self.group_txns_max),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return Err(InvalidOptions::Zero(name));
        }
        let waits = [
            ("handshake_timeout", self.handshake_timeout),
            ("write_timeout", self.write_timeout),
            ("stop_timeout", self.stop_timeout),
            ("container_check_interval", self.core.container_check_interval),
        ];
        if let Some((name, _)) = waits.iter().find(|(_, value)| value.is_zero()) {
            return Err(InvalidOptions::Zero(name));
        }
        let every = [
            ("containers_per_minute_max", u64::from(self.core.containers_per_minute_max)),
            ("snapshot_every_txns", self.snapshot_every_txns),
            ("snapshot_every_bytes", self.snapshot_every_bytes),
        ];
        if let Some((name, _)) = every.iter().find(|(_, value)| *value == 0) {
            return Err(InvalidOptions::Zero(name));
        }
        if self.data_dir.as_os_str().is_empty() {
            return Err(InvalidOptions::NoDataDir);
        }
        // With the upper bound, twenty ticks in milliseconds fit into the protocol's 32-bit timeout.
        if self.core.tick < Duration::from_millis(1) || self.core.tick > Duration::from_secs(3_600) {
            return Err(InvalidOptions::Tick(self.core.tick));
        }
        let (min, max) = (self.session_min(), self.session_max());
        if min < Duration::from_millis(1) || min > max || max > Duration::from_millis(i32::MAX as u64) {
            return Err(InvalidOptions::SessionTimeouts { min, max });
        }
        if !(1_024..=64 << 20).contains(&self.core.frame_bytes_max) {
            return Err(InvalidOptions::FrameBytes(self.core.frame_bytes_max));
        }
        if self.reply_bytes_max < self.reply_bytes_pause || self.buffered_bytes_max < self.reply_bytes_max {
            return Err(InvalidOptions::ReplyBytes);
        }
        Ok(())
    }
}

/// Invalid value in [`Options`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidOptions {
    /// The named option is 0.
    #[error("{0} must be greater than 0")]
    Zero(&'static str),
    /// The path of the data directory is empty.
    #[error("a data directory is required")]
    NoDataDir,
    /// The tick is shorter than 1 ms or longer than 1 h.
    #[error("the tick must be between 1 ms and 1 h, not {0:?}")]
    Tick(Duration),
    /// A session timeout is out of range, or the shortest exceeds the longest.
    #[error(
        "session timeouts must be between 1 ms and 24 days, and the minimum ({min:?}) must not exceed \
         the maximum ({max:?})"
    )]
    SessionTimeouts {
        /// The shortest session timeout.
        min: Duration,
        /// The longest session timeout.
        max: Duration,
    },
    /// `frame_bytes_max` is not between 1 KiB and 64 MiB.
    #[error("the maximum request size must be between 1 KiB and 64 MiB, not {0} bytes")]
    FrameBytes(usize),
    /// The limits on unsent bytes are not in ascending order.
    #[error("the buffer limits must satisfy reply_bytes_pause <= reply_bytes_max <= buffered_bytes_max")]
    ReplyBytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_refused_by_name() {
        let check = |change: fn(&mut Options), expected: &str| {
            let mut options = Options::new("/data", SocketAddr::from(([127, 0, 0, 1], 0)));
            assert_eq!(options.validate(), Ok(()));
            change(&mut options);
            let error = options.validate().expect_err("it is nonsense").to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(|options| options.core.tick = Duration::ZERO, "tick");
        check(|options| options.core.tick = Duration::from_secs(86_400), "tick");
        check(|options| options.connections_max = 0, "connections_max");
        check(|options| options.write_timeout = Duration::ZERO, "write_timeout");
        check(|options| options.snapshot_every_txns = 0, "snapshot_every_txns");
        check(|options| options.core.container_check_interval = Duration::ZERO, "container_check_interval");
        check(|options| options.core.containers_per_minute_max = 0, "containers_per_minute_max");
        check(|options| options.snapshot_every_bytes = 0, "snapshot_every_bytes");
        check(|options| options.data_dir = PathBuf::new(), "data directory");
        check(|options| options.core.session_timeout_min = Some(Duration::from_secs(41)), "must not exceed");
        check(|options| options.core.frame_bytes_max = 100, "1 KiB");
        check(|options| options.reply_bytes_max = 1, "buffer limits");
    }
}
