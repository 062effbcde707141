//! The `zoo.cfg` file, in Java's properties format.

use std::fmt;
use std::str::FromStr;

/// A `zoo.cfg` that preserves comments, order and unknown settings when it is edited.
///
/// The format is that of Java's `Properties`: `=`, `:` or whitespace ends a name, `#` and `!` begin a comment line, a trailing
/// backslash continues a line, and the last of several lines with the same name takes effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZooCfg {
    entries: Vec<Entry>,
}

/// One logical line of the file, including its continuation lines.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    /// The lines as written, without the final line terminator.
    text: String,
    /// Number of the first line, from 1.
    line: usize,
    /// Name and value; `None` for comments and empty lines.
    setting: Option<(String, String)>,
}

impl ZooCfg {
    /// Parses the contents of a file. Never fails, and does not check whether ZooKeeper accepts the values.
    pub fn parse(text: &str) -> Self {
        let mut entries = Vec::new();
        let mut lines = text.trim_start_matches('\u{feff}').lines().enumerate();
        while let Some((index, first)) = lines.next() {
            let (mut raw, mut logical) = (first.to_owned(), first.trim_start().to_owned());
            if logical.is_empty() || logical.starts_with(['#', '!']) {
                entries.push(Entry { text: raw, line: index + 1, setting: None });
                continue;
            }
            while continues(&logical) {
                logical.pop();
                let Some((_, next)) = lines.next() else { break };
                raw.push('\n');
                raw.push_str(next);
                logical.push_str(next.trim_start());
            }
            entries.push(Entry { text: raw, line: index + 1, setting: Some(split(&logical)) });
        }
        Self { entries }
    }

    /// Returns the value of a setting, without surrounding whitespace, as ZooKeeper reads it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.settings().filter(|(_, found, _)| *found == name).last().map(|(_, _, value)| value)
    }

    /// Returns a setting's value as a number. `None` if it is missing or not a number.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// Returns the line number, name and value of each setting, in file order.
    pub fn settings(&self) -> impl Iterator<Item = (usize, &str, &str)> {
        self.entries.iter().filter_map(|entry| {
            let (name, value) = entry.setting.as_ref()?;
            Some((entry.line, name.as_str(), value.as_str()))
        })
    }

    /// Returns the members of the ensemble (`server.N=…`) sorted by ID, with an error for each invalid line. Empty for a
    /// standalone server, and if the members are in a `dynamicConfigFile`.
    pub fn peers(&self) -> Vec<Result<(u8, Peer), InvalidPeer>> {
        let mut peers: Vec<(&str, &str)> = Vec::new();
        for (_, name, value) in self.settings() {
            let Some(id) = name.strip_prefix("server.") else { continue };
            peers.retain(|(other, _)| *other != id);
            peers.push((id, value));
        }
        let mut peers: Vec<_> = peers
            .into_iter()
            .map(|(id, value)| {
                let number = id.parse().map_err(|_| InvalidPeer(format!("server.{id}={value}")))?;
                Ok((number, value.parse::<Peer>()?))
            })
            .collect();
        peers.sort_by_key(|peer| peer.as_ref().map_or(u8::MAX, |(id, _)| *id));
        peers
    }

    /// Sets a value by replacing the setting's last line or appending a new one. Removes earlier lines with the same name, which
    /// had no effect.
    pub fn set(&mut self, name: &str, value: &str) {
        if self.get(name) == Some(value) {
            return;
        }
        let has = |entry: &Entry| entry.setting.as_ref().is_some_and(|(found, _)| found == name);
        let last = self.entries.iter().rposition(has);
        let mut index = 0;
        self.entries.retain(|entry| {
            index += 1;
            !has(entry) || Some(index - 1) == last
        });
        let text = format!("{name}={}", value.replace('\\', "\\\\"));
        let setting = Some((name.to_owned(), value.to_owned()));
        match self.entries.iter_mut().find(|entry| has(entry)) {
            Some(entry) => (entry.text, entry.setting) = (text, setting),
            None => {
                let line = self.entries.last().map_or(1, |entry| entry.line + entry.text.lines().count());
                self.entries.push(Entry { text, line, setting });
            }
        }
    }

    /// Removes a setting.
    pub fn remove(&mut self, name: &str) {
        self.entries.retain(|entry| entry.setting.as_ref().is_none_or(|(found, _)| found != name));
    }

    /// Appends a comment, with one comment line for each line of `text`.
    pub fn comment(&mut self, text: &str) {
        for line in text.lines() {
            let text = if line.is_empty() { String::new() } else { format!("# {line}") };
            let line = self.entries.last().map_or(1, |entry| entry.line + 1);
            self.entries.push(Entry { text, line, setting: None });
        }
    }
}

/// Writes the file, with a newline after each line.
impl fmt::Display for ZooCfg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries.iter().try_for_each(|entry| writeln!(f, "{}", entry.text))
    }
}

/// Returns whether `line` continues on the next line, because it ends with an odd number of backslashes.
fn continues(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits a line into name and value.
fn split(line: &str) -> (String, String) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends = !escaped && (c == '=' || c == ':' || c.is_whitespace());
        escaped = !escaped && c == '\\';
        ends
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start();
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (unescaped(name), unescaped(value).trim().to_owned())
}

/// Resolves backslash escapes as Java does, except `\u`, which no ZooKeeper setting needs.
fn unescaped(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('t') => plain.push('\t'),
                Some('n') => plain.push('\n'),
                Some('r') => plain.push('\r'),
                Some(other) => plain.push(other),
                None => {}
            },
            other => plain.push(other),
        }
    }
    plain
}

/// A member of an ensemble as defined by `server.N=`: `HOST:QUORUM_PORT:ELECTION_PORT[:ROLE][;CLIENT_PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Host name or IP address, without brackets. The first one if there are several (`a:2888:3888|b:2888:3888`).
    pub host: String,
    /// Port on which the leader serves the others.
    pub quorum_port: u16,
    /// Port for elections.
    pub election_port: u16,
    /// False for an observer, which has no vote.
    pub votes: bool,
    /// Client port, if the line has one.
    pub client_port: Option<u16>,
}

impl Peer {
    /// Returns the IDs and hosts of the members that vote.
    pub fn voters(peers: &[(u8, Self)]) -> Vec<(u8, String)> {
        peers.iter().filter(|(_, peer)| peer.votes).map(|(id, peer)| (*id, peer.host.clone())).collect()
    }
}

/// Error for an invalid `server.N=` line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid member {0:?}: expected server.NUMBER=HOST:2888:3888")]
pub struct InvalidPeer(pub String);

impl FromStr for Peer {
    type Err = InvalidPeer;

    fn from_str(text: &str) -> Result<Self, InvalidPeer> {
        let peer = || {
            let (addresses, client) = text.split_once(';').unwrap_or((text, ""));
            let first = addresses.split('|').next()?.trim();
            let (host, rest) = match first.strip_prefix('[') {
                Some(first) => first.split_once("]:")?,
                None => first.split_once(':')?,
            };
            // The role follows the last address.
            let role = addresses.rsplit(':').next().map(str::trim);
            let mut ports = rest.split(':');
            let peer = Self {
                host: host.to_owned(),
                quorum_port: ports.next()?.trim().parse().ok()?,
                election_port: ports.next()?.trim().parse().ok()?,
                votes: !role.is_some_and(|role| role.eq_ignore_ascii_case("observer")),
                client_port: match client.rsplit(':').next().map(str::trim) {
                    None | Some("") => None,
                    Some(port) => Some(port.parse().ok()?),
                },
            };
            (!host.is_empty()).then_some(peer)
        };
        peer().ok_or_else(|| InvalidPeer(text.to_owned()))
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, quorum_port, election_port, votes, client_port } = self;
        match host.contains(':') {
            true => write!(f, "[{host}]:{quorum_port}:{election_port}")?,
            false => write!(f, "{host}:{quorum_port}:{election_port}")?,
        }
        if !votes {
            f.write_str(":observer")?;
        }
        client_port.map_or(Ok(()), |port| write!(f, ";{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\u{feff}# Debian's\r\ntickTime=2000\r\n\r\n  dataDir = /srv/zk \t\r\n! old\r\nmaxClientCnxns\t0\r\nserver.1:a:2888:3888\r\n\
                        server.2=[::1]:2888:3888:observer;2182\r\nautopurge.purgeInterval=0\r\nautopurge.purgeInterval=1\r\nlong=a\\\r\n  b\r\n";

    #[test]
    fn settings_are_read_as_java_reads_them() {
        let file = ZooCfg::parse(FILE);
        let rows = [
            ("tickTime", Some("2000")),
            ("dataDir", Some("/srv/zk")),
            ("maxClientCnxns", Some("0")),
            ("autopurge.purgeInterval", Some("1")),
            ("long", Some("ab")),
            ("ticktime", None),
            ("old", None),
        ];
        for (name, value) in rows {
            assert_eq!(file.get(name), value, "{name}");
        }
        assert_eq!(file.number("tickTime"), Some(2_000));
        let lines: Vec<_> = file.settings().map(|(line, ..)| line).collect();
        assert_eq!(lines, [2, 4, 6, 7, 8, 9, 10, 11]);
    }

    #[test]
    fn a_change_touches_its_own_lines_only() {
        let mut file = ZooCfg::parse(FILE);
        file.set("tickTime", "2000");
        let clean = FILE.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        assert_eq!(file.to_string(), clean);
        file.set("tickTime", "500");
        file.set("autopurge.purgeInterval", "2");
        file.set("initLimit", "10");
        file.remove("server.2");
        let expected = clean
            .replace("tickTime=2000", "tickTime=500")
            .replace("autopurge.purgeInterval=0\nautopurge.purgeInterval=1", "autopurge.purgeInterval=2")
            .replace("server.2=[::1]:2888:3888:observer;2182\n", "")
            + "initLimit=10\n";
        assert_eq!(file.to_string(), expected);
        assert_eq!(ZooCfg::parse(&expected).to_string(), expected);
    }

    #[test]
    fn members_with_their_ids() {
        let file = ZooCfg::parse(FILE);
        let peers: Result<Vec<_>, _> = file.peers().into_iter().collect();
        let peers = peers.unwrap();
        assert_eq!(peers[0].0, 1);
        assert_eq!(peers[0].1.to_string(), "a:2888:3888");
        let second = Peer {
            host: "::1".to_owned(),
            quorum_port: 2888,
            election_port: 3888,
            votes: false,
            client_port: Some(2182),
        };
        assert_eq!(peers[1], (2, second));
        for text in ["a", "a:1", ":1:2", "a:b:c", "::1:2888:3888", "[::1:2888:3888", "a:2888:3888;x"] {
            assert_eq!(text.parse::<Peer>(), Err(InvalidPeer(text.to_owned())), "{text}");
        }
        let two: Peer = "a:2888:3888|b:2888:3888:observer;0.0.0.0:2181".parse().unwrap();
        assert_eq!(two.to_string(), "a:2888:3888:observer;2181");
        assert!(ZooCfg::parse("server.x=a:1:2").peers()[0].is_err());
    }
}
