use std::time::Duration;

use clock::Instant;

/// Limits and timeouts of a [`Core`](super::Core).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Length of a tick, at least 1 ms. Sessions expire at multiples of a tick.
    pub tick: Duration,
    /// Shortest session timeout that a client can get. `None` means two ticks.
    pub session_timeout_min: Option<Duration>,
    /// Longest session timeout that a client can get. `None` means twenty ticks.
    pub session_timeout_max: Option<Duration>,
    /// Upper bound on the bytes of a request, header included (ZooKeeper's `jute.maxbuffer`). A connection that sends more
    /// is closed.
    pub frame_bytes_max: usize,
    /// Upper bound on the watches of one connection. A connection that exceeds it is closed, because most clients ignore an
    /// error when they set watches again after a reconnect, and would then miss events.
    pub watches_per_connection_max: usize,
    /// Upper bound on the bytes of the paths that one connection watches. A connection that exceeds it is closed.
    pub watch_bytes_per_connection_max: usize,
    /// Upper bound on the watches of all connections together. If it is exceeded, the connection whose watches take the most
    /// memory is closed.
    pub watches_max: usize,
    /// Upper bound on the bytes of the paths that all connections watch. If it is exceeded, the connection whose watches
    /// take the most memory is closed.
    pub watch_bytes_max: usize,
    /// Upper bound on the identities of one connection. A further `auth` request fails like one with wrong credentials.
    pub identities_per_connection_max: usize,
    /// Upper bound on open sessions. A connection that would open a further session is closed without a response.
    pub sessions_max: usize,
    /// Interval at which containers that have lost their last child are deleted (ZooKeeper's
    /// `znode.container.checkIntervalMs`).
    pub container_check_interval: Duration,
    /// Upper bound on the containers deleted per minute (ZooKeeper's `znode.container.maxPerMinute`).
    pub containers_per_minute_max: u32,
    /// Time after which a container that never had a child is deleted (ZooKeeper's
    /// `znode.container.maxNeverUsedIntervalMs`). `None`: never.
    pub container_unused_max: Option<Duration>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tick: Duration::from_secs(2),
            session_timeout_min: None,
            session_timeout_max: None,
            frame_bytes_max: 0xf_ffff,
            watches_per_connection_max: 1_000_000,
            watch_bytes_per_connection_max: 64 << 20,
            watches_max: 2_000_000,
            watch_bytes_max: 256 << 20,
            identities_per_connection_max: 64,
            sessions_max: 65_536,
            container_check_interval: Duration::from_secs(60),
            containers_per_minute_max: 10_000,
            container_unused_max: None,
        }
    }
}

impl Settings {
    /// Returns the tick in milliseconds, at least 1.
    pub(super) fn tick_ms(&self) -> u64 {
        u64::try_from(self.tick.as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Returns the session timeout for a client that requests `wanted_ms`.
    pub(super) fn session_timeout_ms(&self, wanted_ms: i32) -> i32 {
        let millis = |limit: Option<Duration>, ticks: u32| {
            i32::try_from(limit.unwrap_or(self.tick * ticks).as_millis()).unwrap_or(i32::MAX)
        };
        // The maximum is applied last, so it takes precedence if the two bounds contradict each other.
        wanted_ms.max(millis(self.session_timeout_min, 2)).min(millis(self.session_timeout_max, 20))
    }
}

/// The current time. Every call to the core passes it, because the core reads no clock itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for timeouts. Must never decrease from one call to the next.
    pub monotonic: Instant,
    /// Milliseconds since 1970, for `ctime` and `mtime`.
    pub wall_ms: i64,
}

impl Now {
    /// Returns the monotonic time in whole milliseconds.
    pub(super) fn ms(self) -> u64 {
        self.monotonic.as_nanos() / 1_000_000
    }
}

/// Number of a connection. Never reused while the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);
