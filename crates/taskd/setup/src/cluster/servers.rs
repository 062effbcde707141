//! The machines that run a cluster's ZooKeeper servers.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use ensemble::Members;
use proto::NodeId;
use serde::{Deserialize, Serialize};

use super::action::Action;
use super::server::PORTS;
use crate::{Error, files, machine};

/// The server list of this machine's cluster.
pub(super) const FILE: &str = "/etc/taskd/servers";

/// A node's name with its machine's address, written as `NAME=ADDRESS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Machine {
    pub(super) name: NodeId,
    /// An IP address or a host name.
    pub(super) host: String,
}

impl Machine {
    /// Fails unless this is the local machine.
    pub(super) async fn require_local(&self) -> Result<(), Error> {
        if machine::local(std::slice::from_ref(&self.host)).await?.is_empty() {
            return Err(Error::Usage(format!(
                "this machine is not {} at {}: its addresses are {}. If {} is a typo, correct it in the command \
                 that specified it",
                self.name,
                self.host,
                machine::describe_addresses(),
                self.host
            )));
        }
        Ok(())
    }

    /// Returns the address at which other nodes reach this machine's node.
    pub(super) fn node_address(&self) -> String {
        let (listen, advertise) = crate::node_file::addresses(&self.host);
        advertise.unwrap_or(listen)
    }
}

impl FromStr for Machine {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let Some((name, host)) = text.split_once('=') else {
            return Err(Error::Usage("expected NAME=ADDRESS, such as n1=10.0.0.1".to_owned()));
        };
        Ok(Self {
            name: name.parse().map_err(|error| Error::Usage(format!("{error}")))?,
            host: Members::parse_host(host).map_err(|error| Error::Usage(error.to_string()))?,
        })
    }
}

impl TryFrom<String> for Machine {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.parse()
    }
}

impl From<Machine> for String {
    fn from(machine: Machine) -> Self {
        machine.to_string()
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.host)
    }
}

/// Three, five or seven distinct machines, in the order of their server IDs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Machine>", into = "Vec<Machine>")]
pub(super) struct Servers {
    machines: Vec<Machine>,
    members: Members,
}

impl Servers {
    /// Reads this machine's list. Returns `None` unless `init` or `join` has configured the machine.
    pub(super) fn read() -> Result<Option<Self>, Error> {
        let servers = files::read(Path::new(FILE))?.map(|text| text.parse()).transpose();
        servers.map_err(|error| Error::Failed(format!("{FILE}: {error}")))
    }

    /// Reads this machine's list, which must exist.
    pub(super) fn require() -> Result<Self, Error> {
        Self::read()?.ok_or_else(Self::missing)
    }

    /// Returns the error for a machine that has no list.
    pub(super) fn missing() -> Error {
        Error::Failed(format!(
            "{FILE} does not exist, so this machine uses no ensemble that `taskd cluster init` created. For \
             other ensembles, see /usr/share/doc/taskd-node/guides/own-zookeeper.md"
        ))
    }

    /// Returns the action that makes this the machine's list.
    pub(super) fn store(&self) -> Action {
        let text = self.machines.iter().map(|machine| format!("{machine}\n")).collect();
        Action::Write { path: FILE.into(), text }
    }

    pub(super) fn machines(&self) -> &[Machine] {
        &self.machines
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    pub(super) fn majority(&self) -> usize {
        self.machines.len() / 2 + 1
    }

    /// Returns the index of the server on the machine of node `name`.
    pub(super) fn position(&self, name: &NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.name == *name)
    }

    /// Returns `coordination.hosts`.
    pub(super) fn connect_string(&self) -> String {
        self.members.connect_string(PORTS.client)
    }

    /// Returns the index of this machine, which must be listed exactly once.
    pub(super) async fn local(&self) -> Result<usize, Error> {
        match machine::local(self.members.hosts()).await?[..] {
            [index] => Ok(index),
            _ => Err(Error::Usage(format!(
                "exactly one of {self} must be this machine, whose addresses are {}",
                machine::describe_addresses()
            ))),
        }
    }
}

impl TryFrom<Vec<Machine>> for Servers {
    type Error = Error;

    fn try_from(machines: Vec<Machine>) -> Result<Self, Error> {
        if ![3, 5, 7].contains(&machines.len()) {
            return Err(Error::Usage(format!(
                "expected three, five or seven machines, not {}: each runs a ZooKeeper server, and a majority \
                 must survive a failure. Add other nodes with `taskd cluster invite`",
                machines.len()
            )));
        }
        for (index, machine) in machines.iter().enumerate() {
            if machines[..index].iter().any(|other| other.name == machine.name) {
                return Err(Error::Usage(format!("the name {} is listed twice", machine.name)));
            }
        }
        let hosts: Vec<_> = machines.iter().map(|machine| machine.host.as_str()).collect();
        let members = Members::parse(&hosts.join(",")).map_err(|error| Error::Usage(error.to_string()))?;
        Ok(Self { machines, members })
    }
}

impl From<Servers> for Vec<Machine> {
    fn from(servers: Servers) -> Self {
        servers.machines
    }
}

impl FromStr for Servers {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.split_whitespace().map(str::parse).collect::<Result<Vec<Machine>, _>>()?.try_into()
    }
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.machines.iter().map(Machine::to_string).collect::<Vec<_>>().join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        let servers: Servers = "a=10.0.0.1\r\nb=[FD00::2] c=Host.Example.\n".parse().unwrap();
        assert_eq!(servers.to_string(), "a=10.0.0.1 b=fd00::2 c=host.example");
        assert_eq!(servers.connect_string(), "10.0.0.1:2281,[fd00::2]:2281,host.example:2281");
        assert_eq!(servers.machines()[1].node_address(), "[fd00::2]:10601");
    }

    #[test]
    fn an_invalid_list_is_rejected_with_its_cause() {
        for (list, cause) in [
            ("a=x b=y", "not 2"),
            ("a=x b=y c=z d=w", "cluster invite"),
            ("a=x a=y c=z", "the name a is listed twice"),
            ("a=x b=x c=z", "x is listed twice"),
            ("a=x b=y 10.0.0.3", "NAME=ADDRESS"),
            ("a=x b=y c=10.0.0.3:2181", "without a port"),
            ("a=127.0.0.1 b=127.0.0.2 c=127.0.0.3", "loopback"),
        ] {
            let message = list.parse::<Servers>().unwrap_err().to_string();
            assert!(message.contains(cause), "{list}: {message}");
        }
    }
}
