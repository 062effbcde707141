use std::net::SocketAddr;
use std::time::Duration;

use super::ConnId;

/// Counters of the server, for the four-letter words.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stats {
    /// Number of received frames, including handshakes and malformed frames.
    pub packets_received: u64,
    /// Number of sent frames: replies and watch events.
    pub packets_sent: u64,
    /// Time from receiving a request to sending its reply.
    pub latency: Latency,
    /// Number of failed authentications.
    pub auth_failed: u64,
    /// Number of sessions that timed out.
    pub sessions_expired: u64,
    /// Number of connections closed for exceeding a limit, a malformed request or an unknown operation.
    pub connections_rejected: u64,
}

/// Smallest, largest and mean latency in whole milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Latency {
    count: u64,
    total_ms: u64,
    min_ms: u64,
    max_ms: u64,
}

impl Latency {
    pub(super) fn record(&mut self, latency: Duration) {
        let ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        self.min_ms = if self.count == 0 { ms } else { self.min_ms.min(ms) };
        self.max_ms = self.max_ms.max(ms);
        self.total_ms = self.total_ms.saturating_add(ms);
        self.count += 1;
    }

    /// Returns the smallest latency; 0 if none was recorded yet.
    pub fn min_ms(&self) -> u64 {
        self.min_ms
    }

    /// Returns the largest latency; 0 if none was recorded yet.
    pub fn max_ms(&self) -> u64 {
        self.max_ms
    }

    /// Returns the mean latency; 0 if none was recorded yet.
    pub fn avg_ms(&self) -> f64 {
        if self.count == 0 { 0.0 } else { self.total_ms as f64 / self.count as f64 }
    }
}

/// Counters of one connection, for the four-letter words.
#[derive(Clone, Debug)]
pub struct ConnectionStats {
    /// Number of frames received from the client.
    pub packets_received: u64,
    /// Number of frames sent to the client.
    pub packets_sent: u64,
    /// Time at which the connection was opened, in milliseconds since 1970.
    pub established_ms: i64,
    /// ZooKeeper's short name of the last completed operation; "NA" before the first.
    pub last_op: &'static str,
    /// Xid of the last ordinary request; -1 before the first.
    pub last_cxid: i64,
    /// Zxid in the last reply; -1 before the first.
    pub last_zxid: i64,
    /// Time of the last reply, in milliseconds since 1970.
    pub last_response_ms: i64,
    /// Time from receiving a request to sending its reply.
    pub latency: Latency,
    /// Latency of the last reply, in milliseconds.
    pub last_latency_ms: u64,
}

impl ConnectionStats {
    pub(super) fn new(established_ms: i64) -> Self {
        Self {
            packets_received: 0,
            packets_sent: 0,
            established_ms,
            last_op: "NA",
            last_cxid: -1,
            last_zxid: -1,
            last_response_ms: 0,
            latency: Latency::default(),
            last_latency_ms: 0,
        }
    }

    pub(super) fn record_latency(&mut self, latency: Duration) {
        self.last_latency_ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        self.latency.record(latency);
    }
}

/// Description of an open connection, for the four-letter words.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionInfo<'a> {
    /// Id of the connection.
    pub conn: ConnId,
    /// Address of the client.
    pub peer: SocketAddr,
    /// Id of the session; 0 before the handshake.
    pub session: i64,
    /// Negotiated session timeout in milliseconds; 0 before the handshake.
    pub timeout_ms: i32,
    /// Counters of the connection.
    pub stats: &'a ConnectionStats,
}

/// Numbers of watches, for the four-letter words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// Number of all watches, for `mntr`. Watches on data and on children count separately.
    pub watches: usize,
    /// Number of connections that watch data or existence, for `wchs`.
    pub data_connections: usize,
    /// Number of paths whose data or existence is watched.
    pub data_paths: usize,
    /// Number of watches on data or existence.
    pub data_watches: usize,
}
