//! The member list of an ensemble, as given on the command line.

use std::net::IpAddr;

use crate::Ports;

/// Maximum number of members. Each write waits for a majority, so more members make an ensemble slower, not safer.
pub const PEERS_MAX: usize = 7;

/// Host names or IP addresses of an ensemble's members, without ports. The first one has ID 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members(Vec<String>);

/// The reason why a list does not describe an ensemble that can survive the loss of a machine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMembers {
    /// The list is empty.
    #[error("the member list is empty: list three machines, such as 10.0.0.1,10.0.0.2,10.0.0.3")]
    Empty,
    /// The list has one machine.
    #[error(
        "{0} is the only member: list three machines, or run a single machine without ZooKeeper \
         (taskd serve --embedded)"
    )]
    One(String),
    /// The list has two machines.
    #[error(
        "an ensemble of two members loses its quorum if either one fails: add a third machine, which \
         needs only ZooKeeper, not taskd"
    )]
    Two,
    /// The list is longer than [`PEERS_MAX`].
    #[error(
        "too many members ({0}): list three or five, because every write waits for a majority; other \
         machines need only `coordination.hosts`, not a ZooKeeper server"
    )]
    Many(usize),
    /// A machine is listed twice.
    #[error("{0} is listed twice: each member must be a separate machine")]
    Twice(String),
    /// An entry is neither a host name nor an IP address.
    #[error("invalid member {0:?}: expected a host name or an IP address without a port, such as 10.0.0.1")]
    Name(String),
    /// An entry is a loopback or wildcard address, which refers to a different host on each machine.
    #[error("{0} is a loopback or wildcard address: use an address that the other machines can reach")]
    Loopback(String),
}

impl Members {
    /// Parses a list of members separated by commas, semicolons or whitespace.
    ///
    /// # Errors
    /// The list does not name three to seven distinct machines, or mixes loopback addresses with others. A list of only loopback
    /// addresses describes a trial ensemble on one machine; see [`are_here`](Self::are_here).
    pub fn parse(text: &str) -> Result<Self, InvalidMembers> {
        let mut members: Vec<String> = Vec::new();
        for entry in
            text.split(|c: char| c == ',' || c == ';' || c.is_whitespace()).filter(|entry| !entry.is_empty())
        {
            let member = host(entry)?;
            if members.contains(&member) {
                return Err(InvalidMembers::Twice(member));
            }
            members.push(member);
        }
        let (here, elsewhere): (Vec<_>, Vec<_>) = members.iter().partition(|member| is_loopback(member));
        if let (Some(here), Some(_)) = (here.first(), elsewhere.first()) {
            return Err(InvalidMembers::Loopback((*here).clone()));
        }
        match members.as_slice() {
            [] => Err(InvalidMembers::Empty),
            [one] => Err(InvalidMembers::One(one.clone())),
            [_, _] => Err(InvalidMembers::Two),
            _ if members.len() > PEERS_MAX => Err(InvalidMembers::Many(members.len())),
            _ => Ok(Self(members)),
        }
    }

    /// Normalizes one host name or IP address.
    ///
    /// # Errors
    /// The text is neither, or other machines cannot reach that address.
    pub fn parse_host(text: &str) -> Result<String, InvalidMembers> {
        let host = host(text)?;
        if is_loopback(&host) { Err(InvalidMembers::Loopback(host)) } else { Ok(host) }
    }

    /// Returns the members in the order of their IDs.
    pub fn hosts(&self) -> &[String] {
        &self.0
    }

    /// Returns whether all members have loopback addresses, and therefore run on one machine.
    pub fn are_here(&self) -> bool {
        self.0.iter().all(|member| is_loopback(member))
    }

    /// Returns whether `hosts` lists the same machines in a different order, which would change their IDs.
    pub fn is_reordered(&self, hosts: &[String]) -> bool {
        let sorted = |hosts: &[String]| {
            let mut hosts = hosts.to_vec();
            hosts.sort();
            hosts
        };
        self.0 != hosts && sorted(&self.0) == sorted(hosts)
    }

    /// Returns a warning if the number of members is even, which tolerates no more failures than one member fewer.
    pub fn odd_note(&self) -> Option<String> {
        let count = self.0.len();
        (count.is_multiple_of(2)).then(|| {
            format!(
                "an ensemble of {count} members tolerates no more failures than one of {}: use an odd number",
                count - 1
            )
        })
    }

    /// Returns the `sudo` command that sets up a machine as a member. The command is the same on every machine.
    pub fn setup_line(&self, ports: Ports) -> String {
        let line = format!("sudo taskd coordination setup --members {}", self.0.join(","));
        let Ports { client, quorum, election } = ports;
        if ports == Ports::default() { line } else { format!("{line} --ports {client},{quorum},{election}") }
    }

    /// Returns the connect string for `coordination.hosts`. The port is omitted if it is ZooKeeper's default.
    pub fn connect_string(&self, client_port: u16) -> String {
        let server = |host: &String| match (host.contains(':'), client_port) {
            (true, 2181) => format!("[{host}]"),
            (false, 2181) => host.clone(),
            (true, port) => format!("[{host}]:{port}"),
            (false, port) => format!("{host}:{port}"),
        };
        self.0.iter().map(server).collect::<Vec<_>>().join(",")
    }
}

fn is_loopback(member: &str) -> bool {
    member.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Normalizes a member: lowercases names and removes the brackets from IPv6 addresses.
fn host(entry: &str) -> Result<String, InvalidMembers> {
    let bare = entry.strip_prefix('[').and_then(|entry| entry.strip_suffix(']')).unwrap_or(entry);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return match address.is_unspecified() {
            true => Err(InvalidMembers::Loopback(entry.to_owned())),
            false => Ok(address.to_string()),
        };
    }
    let name = entry.trim_end_matches('.').to_ascii_lowercase();
    let fits = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
    };
    // An entry without letters is a malformed IP address, not a name.
    let is_name =
        name.len() <= 253 && name.split('.').all(fits) && name.chars().any(|c| c.is_ascii_alphabetic());
    match name.as_str() {
        "localhost" => Err(InvalidMembers::Loopback(name)),
        _ if is_name => Ok(name),
        _ => Err(InvalidMembers::Name(entry.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &str) -> Result<Vec<String>, String> {
        Members::parse(text).map(|members| members.0).map_err(|error| error.to_string())
    }

    #[test]
    fn lists_as_people_write_them() {
        let rows = [
            ("10.0.0.1,10.0.0.2,10.0.0.3", ["10.0.0.1", "10.0.0.2", "10.0.0.3"]),
            (" N1, n2.example.org. ;n3,\n", ["n1", "n2.example.org", "n3"]),
            ("[2001:DB8::1],2001:db8::2,2001:db8:0::3", ["2001:db8::1", "2001:db8::2", "2001:db8::3"]),
        ];
        for (text, expected) in rows {
            assert_eq!(members(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_no_ensemble_says_why() {
        let rows = [
            (" , ", "the member list is empty"),
            ("n1", "n1 is the only member"),
            ("n1,n2", "an ensemble of two members"),
            ("a,b,c,d,e,f,g,h", "too many members (8)"),
            ("n1,n2,N1", "n1 is listed twice"),
            ("[::1],n2,0:0::1", "::1 is listed twice"),
            ("n1:2181,n2,n3", "invalid member \"n1:2181\""),
            ("10.0.0.1,10.0.0.256,10.0.0.3", "invalid member \"10.0.0.256\""),
            ("10.0.0.1-3", "invalid member \"10.0.0.1-3\""),
            ("localhost,n2,n3", "localhost is a loopback or wildcard address"),
            ("0.0.0.0,n2,n3", "0.0.0.0 is a loopback or wildcard address"),
            ("10.66.0.1,10.66.0.2,127.0.0.1", "127.0.0.1 is a loopback or wildcard address"),
            ("n1,::ffff:127.0.0.2,n3", "::ffff:127.0.0.2 is a loopback or wildcard address"),
        ];
        for (text, expected) in rows {
            let message = members(text).unwrap_err();
            assert!(message.starts_with(expected), "{text}: {message}");
        }
    }

    #[test]
    fn loopback_addresses_alone_are_one_machine() {
        let are_here = |text| Members::parse(text).unwrap().are_here();
        assert_eq!(["127.0.0.1,127.0.0.2,127.0.0.3", "n1,n2,n3"].map(are_here), [true, false]);
    }

    #[test]
    fn the_connect_string_is_what_nodes_take() {
        let members = Members::parse("n1,::2,10.0.0.3,n4").unwrap();
        assert_eq!(members.connect_string(2181), "n1,[::2],10.0.0.3,n4");
        assert_eq!(members.connect_string(2182), "n1:2182,[::2]:2182,10.0.0.3:2182,n4:2182");
        assert_eq!(
            members.odd_note().unwrap(),
            "an ensemble of 4 members tolerates no more failures than one of 3: use an odd number"
        );
        let three = Members::parse("a,b,c").unwrap();
        let line = "sudo taskd coordination setup --members a,b,c";
        assert_eq!(three.setup_line(Ports::default()), line);
        let ports = Ports { client: 1, quorum: 2, election: 3 };
        assert_eq!(three.setup_line(ports), format!("{line} --ports 1,2,3"));
        assert_eq!(three.odd_note(), None);
        let reordered = |hosts: [&str; 3]| three.is_reordered(&hosts.map(str::to_owned));
        assert_eq!([["a", "b", "c"], ["a", "c", "b"], ["a", "b", "d"]].map(reordered), [false, true, false]);
    }
}
