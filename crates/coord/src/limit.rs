//! ZooKeeper settings that cause a server to reject every attempt at a write.

use zookeeper_client as zk;

use crate::Rejection;

/// ZooKeeper's error code for "ephemeral on a local session", which `zookeeper-client` does not name.
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

/// Size in bytes of the smallest request whose failure may be attributed to `jute.maxbuffer`, ZooKeeper's limit on requests. A
/// lower limit would keep taskd from starting at all.
pub(crate) const SUSPECT_BYTES: usize = 4 * 1024;

/// Number of consecutive connections that must break at the same request before the failure is attributed to its size.
const CLOSINGS: u32 = 3;

/// A ZooKeeper setting that makes a write fail. `Display` writes a clause that describes what to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// An enforced quota on the path is exhausted.
    #[error(
        "the ZooKeeper quota is exceeded (in zkCli.sh, show it with listquota PATH and raise it with \
         setquota -B BYTES -N NODES PATH)"
    )]
    Quota,
    /// The session is local to one server, and local sessions cannot own ephemeral nodes.
    #[error(
        "ZooKeeper issues local sessions, which cannot own ephemeral znodes (set \
         localSessionsUpgradingEnabled=true or localSessionsEnabled=false on every server)"
    )]
    LocalSession,
    /// Servers close the connection without a response, as they do for requests above `jute.maxbuffer`.
    #[error(
        "ZooKeeper closes the connection on every request of {bytes} bytes, a size that probably \
         exceeds jute.maxbuffer (raise that limit on every server; the default is 1048575)"
    )]
    RequestBytes {
        /// Estimated length of the request in bytes. Its real length may be less.
        bytes: usize,
    },
}

impl Limit {
    /// Returns the setting that caused `error`, if one did.
    pub(crate) fn of(error: &zk::Error) -> Option<Self> {
        match error {
            zk::Error::QuotaExceeded => Some(Self::Quota),
            zk::Error::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION) => Some(Self::LocalSession),
            _ => None,
        }
    }

    /// Returns the ZooKeeper setting that caused a rejected write, if one did. The setting is recognized by the text in
    /// [`Rejection::Other`], because a dedicated variant would break code that matches [`Rejection`] exhaustively.
    pub fn behind(reason: &Rejection) -> Option<Self> {
        let Rejection::Other(message) = reason else { return None };
        let bytes = message.split(' ').find_map(|word| word.parse().ok()).unwrap_or_default();
        let known = [Self::Quota, Self::LocalSession, Self::RequestBytes { bytes }];
        known.into_iter().find(|limit| limit.to_string() == *message)
    }

    /// Returns a message for `error` that names the responsible ZooKeeper setting, if any.
    pub(crate) fn explain(error: &zk::Error) -> String {
        Self::of(error).map_or_else(|| error.to_string(), |limit| limit.to_string())
    }
}

/// Returns whether the client dropped a connection because it received no data. A server closes the connection on an oversized
/// request, so a timeout indicates a network problem instead, such as a path that drops large packets.
pub(crate) fn is_silence(error: &zk::Error) -> bool {
    matches!(error, zk::Error::Custom(_)) && error.to_string().starts_with("no response from connection")
}

/// Counts the connections that break at the same request, to distinguish a network failure from an oversized request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClosedConnections(u32);

impl ClosedConnections {
    /// Counts another connection that broke while the request of `bytes` was pending. Returns the suspected limit once
    /// [`CLOSINGS`] consecutive connections have broken.
    pub(crate) fn count(&mut self, bytes: usize) -> Option<Limit> {
        self.0 += 1;
        (self.0 >= CLOSINGS && bytes >= SUSPECT_BYTES).then_some(Limit::RequestBytes { bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_tells_its_setting() {
        for limit in [Limit::Quota, Limit::LocalSession, Limit::RequestBytes { bytes: 70_000 }] {
            assert_eq!(Limit::behind(&Rejection::Other(limit.to_string())), Some(limit));
        }
        assert_eq!(Limit::behind(&Rejection::Other("a quota of 5 is used up".to_owned())), None);
        assert_eq!(Limit::behind(&Rejection::NoNode), None);
    }

    #[test]
    fn a_large_request_is_suspected_after_some_connections() {
        let mut closed = ClosedConnections::default();
        assert_eq!([closed.count(40_000), closed.count(40_000)], [None, None]);
        assert_eq!(closed.count(40_000), Some(Limit::RequestBytes { bytes: 40_000 }));
        assert_eq!(closed.count(100), None, "no server refuses this little");
    }
}
