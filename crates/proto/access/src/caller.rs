//! The identity of a connection's peer.

use std::ffi::CString;
use std::fmt;
use std::net::IpAddr;

use nix::unistd::{Gid, Group, Uid, geteuid, getgrouplist};

use crate::{OVERFLOW_USER, SsoUser};

/// The identity of a connection's peer, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A user of this machine, as the kernel reports it.
    User(User),
    /// A process on another machine, which the local kernel cannot identify.
    Elsewhere(IpAddr),
    /// A process whose user the kernel does not report, for example because it has closed the connection.
    Unknown,
    /// A caller on any machine that authenticated with the bearer token of this name.
    Token(String),
    /// A caller on any machine that authenticated with a certificate for these lowercase DNS names. The first is its display
    /// name.
    Certificate(Vec<String>),
    /// A user whom the proxy in the access rules has authenticated.
    Sso(SsoUser),
    /// The sender of a verified delivery to the webhook of this name. It matches no entry of the rules.
    Webhook(String),
}

/// A user of this machine with its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user ID.
    pub id: u32,
    /// The user name, or `None` if the ID has no name on this machine.
    pub name: Option<String>,
    /// The IDs of the user's groups.
    pub groups: Vec<u32>,
    /// Names of the user's groups.
    pub group_names: Vec<String>,
    /// Whether the lookup of the name and groups succeeded. If not, the user is denied whenever the rules deny any user name or
    /// group.
    pub complete: bool,
}

impl User {
    /// Returns a user of which only the ID is known.
    pub const fn unnamed(id: u32) -> Self {
        Self { id, name: None, groups: Vec::new(), group_names: Vec::new(), complete: false }
    }

    /// Returns root without querying a directory service, so that root retains access when that service fails.
    pub fn root() -> Self {
        let root = "root".to_owned();
        Self { id: 0, name: Some(root.clone()), groups: vec![0], group_names: vec![root], complete: true }
    }

    /// Looks up the name and groups of a user. Blocks, because the lookup may query a directory service.
    pub fn look_up(id: u32) -> Self {
        if id == 0 {
            return Self::root();
        }
        let found = match nix::unistd::User::from_uid(Uid::from_raw(id)) {
            Ok(Some(found)) => found,
            // A user in a container may have only an ID.
            Ok(None) => return Self { complete: true, ..Self::unnamed(id) },
            Err(_) => return Self::unnamed(id),
        };
        let groups =
            CString::new(found.name.as_str()).ok().and_then(|name| getgrouplist(&name, found.gid).ok());
        let named: Result<Vec<_>, _> = groups.iter().flatten().map(|group| Group::from_gid(*group)).collect();
        Self {
            id,
            name: Some(found.name),
            complete: groups.is_some() && named.is_ok(),
            groups: groups.into_iter().flatten().map(Gid::as_raw).collect(),
            group_names: named.into_iter().flatten().flatten().map(|group| group.name).collect(),
        }
    }
}

/// Returns the effective user ID of this process. `None` if the kernel reports the same ID for other users, as it does for users
/// that the user namespace does not map.
pub fn own_user() -> Option<u32> {
    let user = geteuid().as_raw();
    let knows_everybody = || std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| is_complete(&map));
    (user != OVERFLOW_USER || knows_everybody()).then_some(user)
}

/// Returns whether this `uid_map` maps every user ID.
fn is_complete(map: &str) -> bool {
    let lengths = map.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    lengths.sum::<u64>() == u64::from(u32::MAX)
}

/// Formats the caller in the syntax of the access rules, such as `user:ada`.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(User { name: Some(name), .. }) => write!(f, "user:{name}"),
            Self::User(User { id, .. }) => write!(f, "user:{id}"),
            Self::Elsewhere(address) => write!(f, "machine:{address}"),
            Self::Unknown => f.write_str("unknown"),
            Self::Token(name) => write!(f, "token:{name}"),
            Self::Webhook(name) => write!(f, "webhook:{name}"),
            Self::Sso(user) => write!(f, "sso:{}", user.name),
            Self::Certificate(names) => {
                write!(f, "cert:{}", names.first().map_or("without a name", String::as_str))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_have_names_and_groups() {
        let root = User::look_up(0);
        assert_eq!((root.name.as_deref(), root.groups.contains(&0)), (Some("root"), true));
        assert!(root.group_names.contains(&"root".to_owned()), "{root:?}");
        assert_eq!(Caller::User(root).to_string(), "user:root");
        let unnamed = User::look_up(3_999_999_999);
        assert_eq!((&unnamed.name, unnamed.groups.len()), (&None, 0));
        assert_eq!(Caller::User(unnamed).to_string(), "user:3999999999");
    }

    #[test]
    fn only_the_first_namespace_knows_every_user() {
        assert!(is_complete("         0          0 4294967295\n"));
        assert!(!is_complete("         0       1000          1\n         1     100000      65536\n"));
        assert!(!is_complete(""));
    }
}
