//! Parsers for the responses to ZooKeeper's four-letter-word commands.

use std::time::Duration;

use crate::{Peer, ZooCfg};

/// The text in a server's version that identifies taskd's keeper.
pub const KEEPER: &str = "taskd-keeper";

/// The role of a server in its ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum Mode {
    /// The leader of the ensemble.
    Leader,
    /// A voting follower.
    Follower,
    /// A non-voting follower.
    Observer,
    /// A server without other members.
    Standalone,
    /// A server that has lost its quorum and serves only reads.
    ReadOnly,
}

/// The response to `srvr`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Srvr {
    /// The server is serving clients.
    Serves {
        /// Version, such as `3.8.0`.
        version: String,
        /// The server's role in the ensemble.
        mode: Mode,
        /// The ID of the last transaction. Its upper 32 bits increase with each election.
        zxid: u64,
    },
    /// The server is running but has no quorum.
    NoQuorum,
    /// `4lw.commands.whitelist` does not include `srvr`.
    Forbidden,
    /// The response is not from ZooKeeper.
    Foreign,
}

impl Srvr {
    /// Parses a response.
    pub fn parse(response: &str) -> Self {
        if response.contains("not currently serving requests") {
            return Self::NoQuorum;
        }
        if response.contains("not in the whitelist") {
            return Self::Forbidden;
        }
        let value = |name: &str| response.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let serves = || {
            let version = value("Zookeeper version: ")?.split([',', ' ', '-']).next()?;
            let mode = value("Mode: ")?.parse().ok()?;
            let zxid = u64::from_str_radix(value("Zxid: 0x")?, 16).ok()?;
            let version = version.chars().filter(char::is_ascii_graphic).take(32).collect();
            Some(Self::Serves { version, mode, zxid })
        };
        serves().unwrap_or(Self::Foreign)
    }
}

/// The response to `conf`: a server's running configuration, which may differ from its current files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conf {
    /// The server's ID; 0 for a standalone server.
    pub id: u8,
    /// `tickTime`.
    pub tick: Duration,
    /// The members by ID. Invalid lines are omitted.
    pub peers: Vec<(u8, Peer)>,
}

impl Conf {
    /// Parses a response. Returns `None` if the server is not serving clients or does not permit the command.
    pub fn parse(response: &str) -> Option<Self> {
        // Each line is a setting, as in the file.
        let conf = ZooCfg::parse(response);
        let id = u8::try_from(conf.number("serverId")?).ok()?;
        let tick = Duration::from_millis(conf.number("tickTime")?);
        Some(Self { id, tick, peers: conf.peers().into_iter().filter_map(Result::ok).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srvr_says_what_a_server_does() {
        let answer = "Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2024-12-29 17:54 UTC\nLatency min/avg/max: 0/0.0/0\n\
                      Zxid: 0x1a00000007\nMode: follower\nNode count: 5\n";
        let serves = |mode| Srvr::Serves { version: "3.8.0".to_owned(), mode, zxid: 0x1a_0000_0007 };
        assert_eq!(Srvr::parse(answer), serves(Mode::Follower));
        assert_eq!(Srvr::parse(&answer.replace("follower", "standalone")), serves(Mode::Standalone));
        let rows = [
            ("This ZooKeeper instance is not currently serving requests\n", Srvr::NoQuorum),
            ("srvr is not executed because it is not in the whitelist.\n", Srvr::Forbidden),
            ("SSH-2.0-OpenSSH_9.2\n", Srvr::Foreign),
            ("", Srvr::Foreign),
        ];
        for (answer, expected) in rows {
            assert_eq!(Srvr::parse(answer), expected, "{answer}");
        }
    }

    #[test]
    fn conf_says_who_belongs_together() {
        let answer = "clientPort=2181\ntickTime=2000\nserverId=2\nmembership: \nserver.1=a:2888:3888:participant\n\
                      server.2=b:2888:3888:participant\nversion=0";
        let conf = Conf::parse(answer).unwrap();
        assert_eq!((conf.id, conf.tick, conf.peers.len()), (2, Duration::from_secs(2), 2));
        assert_eq!(conf.peers[1].1.host, "b");
        assert_eq!(Conf::parse("This ZooKeeper instance is not currently serving requests\n"), None);
    }
}
