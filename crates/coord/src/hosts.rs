//! Connect strings, parsed by the rules of ZooKeeper's own clients.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Default client port of a ZooKeeper server, used if the connect string gives none.
pub const DEFAULT_PORT: u16 = 2181;

/// Servers of an ensemble and an optional root path: the parsed form of `HOST[:PORT],HOST[:PORT],…[/PATH]`.
///
/// `Display` writes the normal form: explicit ports, no whitespace, the path once at the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hosts {
    /// The servers in the order given; at least one.
    pub servers: Vec<Server>,
    /// The chroot path, if the connect string has one. Begins with `/` and does not end with it.
    pub path: Option<String>,
}

/// A server's address and client port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server {
    /// Host name or IP address, without brackets.
    pub host: String,
    /// The client port.
    pub port: u16,
}

/// Reason why a connect string cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHosts {
    /// The connect string contains no server.
    #[error("no ZooKeeper server specified: use HOST:PORT,HOST:PORT")]
    Empty,
    /// A server's host or port cannot be parsed.
    #[error("{server:?} {what}: use HOST:PORT, for example zk1:2181, or [ADDRESS]:PORT for IPv6")]
    Server {
        /// The server as written in the connect string.
        server: String,
        /// The problem with the entry, as the end of a sentence, such as "has an invalid port".
        what: &'static str,
    },
    /// The servers have different paths, or some have one and the last has none. A connect string has a single path, at
    /// its end.
    #[error(
        "{first:?} and {second:?} have different paths: specify the path once, at the end, as in \
         HOST:PORT,HOST:PORT/PATH"
    )]
    Paths {
        /// A server with its path, as written.
        first: String,
        /// Another server of the connect string, whose path differs or is missing.
        second: String,
    },
}

impl Hosts {
    /// Returns the servers without the path, in normal form.
    pub fn ensemble(&self) -> String {
        self.servers.iter().map(Server::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the connect string for the ZooKeeper client, which must contain no [literals](Server::not_literal).
    pub(crate) fn connect_string(&self) -> String {
        let servers: Vec<_> = self.servers.iter().map(Server::not_literal).collect();
        servers.join(",") + self.path.as_deref().unwrap_or_default()
    }
}

impl FromStr for Hosts {
    type Err = InvalidHosts;

    /// Parses a connect string. Skips empty entries and whitespace around a server, as ZooKeeper's clients do. Also accepts a
    /// path that is repeated after each server, which those clients would read as part of a host name.
    fn from_str(text: &str) -> Result<Self, InvalidHosts> {
        let places: Vec<&str> = text.split(',').map(str::trim).filter(|place| !place.is_empty()).collect();
        let mut servers = Vec::with_capacity(places.len());
        let mut paths = Vec::with_capacity(places.len());
        for place in &places {
            let (server, path) = place.split_at(place.find('/').unwrap_or(place.len()));
            if path.starts_with("//") {
                return Err(InvalidHosts::Server {
                    server: (*place).to_owned(),
                    what: "is not a valid server address",
                });
            }
            servers.push(server.parse()?);
            // A single slash is the root of the ensemble, which is the same as no path.
            paths.push(Some(path.trim_end_matches('/')).filter(|path| !path.is_empty()));
        }
        let Some((path, before)) = paths.split_last() else { return Err(InvalidHosts::Empty) };
        // A path is valid after the last server only, or after every server.
        if let Some(with) = before.iter().position(Option::is_some)
            && let Some(other) = paths.iter().position(|path| *path != paths[with])
        {
            let (first, second) = (places[with.min(other)].to_owned(), places[with.max(other)].to_owned());
            return Err(InvalidHosts::Paths { first, second });
        }
        Ok(Self { servers, path: path.map(str::to_owned) })
    }
}

impl FromStr for Server {
    type Err = InvalidHosts;

    fn from_str(text: &str) -> Result<Self, InvalidHosts> {
        let text = text.trim();
        let wrong = |what| InvalidHosts::Server { server: text.to_owned(), what };
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (address, port) = rest.split_once(']').ok_or_else(|| wrong("has no closing bracket"))?;
                let bare = address.split('%').next().unwrap_or_default();
                if bare.parse::<Ipv6Addr>().is_err() {
                    return Err(wrong("has an invalid IPv6 address in brackets"));
                }
                let port = if port.is_empty() { Some("") } else { port.strip_prefix(':') };
                (address, port.ok_or_else(|| wrong("has unexpected text after the closing bracket"))?)
            }
            None => text.split_once(':').unwrap_or((text, "")),
        };
        if port.contains(':') {
            return Err(wrong(match host.contains('.') {
                true => "has more than one port, as in zoo.cfg; use only the clientPort, usually 2181",
                false => "is an IPv6 address without brackets",
            }));
        }
        let odd = |c: char| !(c.is_alphanumeric() || "-._%:".contains(c));
        if host.is_empty() || host.contains(odd) {
            return Err(wrong("has an invalid host"));
        }
        let port = match port {
            "" => DEFAULT_PORT,
            port => port.parse().ok().filter(|port| *port > 0).ok_or_else(|| wrong("has an invalid port"))?,
        };
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.ensemble(), self.path.as_deref().unwrap_or_default())
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl Server {
    /// Returns the server with its IP address in a notation that only the system's resolver understands: `2130706433` for
    /// `127.0.0.1`, `::1%0` for `::1`.
    ///
    /// This works around a bug in the ZooKeeper client. Without a route to an IP address, it retries in a busy loop, which
    /// neither its own deadline nor a cancellation can interrupt. If it has to query the resolver first, it yields to other tasks
    /// between the attempts.
    pub(crate) fn not_literal(&self) -> String {
        let Self { host, port } = self;
        if let Ok(address) = host.parse::<Ipv6Addr>() {
            return format!("[{address}%0]:{port}");
        }
        match host.parse::<Ipv4Addr>() {
            Ok(address) => format!("{}:{port}", address.to_bits()),
            Err(_) => self.to_string(),
        }
    }

    /// Returns whether the host is an IP address, which needs no name lookup.
    pub(crate) fn is_address(&self) -> bool {
        self.host.contains(':') || self.host.parse::<Ipv4Addr>().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_as_zookeepers_clients_do() {
        let rows = [
            ("zk1", "zk1:2181"),
            ("zk1:", "zk1:2181"),
            ("zk1:2182,zk2", "zk1:2182,zk2:2181"),
            (" zk1:2181 , zk2 ,, ", "zk1:2181,zk2:2181"),
            ("zk1,zk2/prod/taskd", "zk1:2181,zk2:2181/prod/taskd"),
            ("zk1/taskd , zk2:2181/taskd", "zk1:2181,zk2:2181/taskd"),
            ("zk1,zk2/", "zk1:2181,zk2:2181"),
            ("zk1,zk2/prod/", "zk1:2181,zk2:2181/prod"),
            ("[::1]:2182,[2001:db8::1]/r", "[::1]:2182,[2001:db8::1]:2181/r"),
            ("[fe80::1%eth0]", "[fe80::1%eth0]:2181"),
            ("10.0.0.1:2181", "10.0.0.1:2181"),
        ];
        for (text, expected) in rows {
            let hosts: Hosts = text.parse().unwrap_or_else(|error| panic!("{text:?}: {error}"));
            assert_eq!(hosts.to_string(), expected, "{text:?}");
            assert_eq!(hosts.to_string().parse(), Ok(hosts), "{text:?}: the normal form reads as the same");
        }
    }

    #[test]
    fn refused_with_what_is_wrong() {
        let rows = [
            ("", "no ZooKeeper server specified"),
            (" , ", "no ZooKeeper server specified"),
            ("/taskd", "\"\" has an invalid host"),
            ("zk1:0", "\"zk1:0\" has an invalid port"),
            ("zk1:65536", "has an invalid port"),
            ("zk1:port", "has an invalid port"),
            ("zk1 zk2", "\"zk1 zk2\" has an invalid host"),
            ("zk1;zk2", "\"zk1;zk2\" has an invalid host"),
            ("„zk1”", "has an invalid host"),
            ("10.0.0.1:2888:3888", "has more than one port, as in zoo.cfg"),
            ("http://zk1:2181", "\"http://zk1:2181\" is not a valid server address"),
            ("::1", "is an IPv6 address without brackets"),
            ("::1:2181", "is an IPv6 address without brackets"),
            ("[::1", "has no closing bracket"),
            ("[zk1]:2181", "has an invalid IPv6 address in brackets"),
            ("[::1]2181", "has unexpected text after the closing bracket"),
            ("A:1/taskd,B:1/other", "\"A:1/taskd\" and \"B:1/other\" have different paths"),
            ("A:1/taskd,B:1", "\"A:1/taskd\" and \"B:1\" have different paths"),
            ("A:1,B:1/taskd,C:1/taskd", "\"A:1\" and \"B:1/taskd\" have different paths"),
        ];
        for (text, expected) in rows {
            let error = text.parse::<Hosts>().map(|hosts| hosts.to_string()).expect_err(text).to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
