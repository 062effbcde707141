//! The users that commands can run as: those that are in the node's configuration and exist on the machine.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::time::Duration;

use clock::Instant;
use nix::unistd::{Gid, User, geteuid, getgrouplist};
use rustix::thread::{CapabilitySet, capabilities};

use crate::fault::{Fault, Subject};

/// Interval between two lookups of unknown users. A directory service may start after taskd.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(30);

/// The configuration key of the default user for commands.
pub(crate) const GENERAL: &str = "exec.user";

/// The configured users, and those among them that do not exist on the machine.
#[derive(Debug, Default)]
pub(crate) struct Users {
    /// The configured users; none = the service does not restrict them, so every task is sent to this node.
    allowed: Option<Vec<String>>,
    unknown: BTreeSet<String>,
    look_up_at: Option<Instant>,
}

impl Users {
    /// Creates the list of configured users. They still have to be looked up.
    pub(crate) fn new(allowed: Option<Vec<String>>, now: Instant) -> Self {
        let look_up_at = allowed.as_ref().filter(|users| !users.is_empty()).map(|_| now);
        Self { allowed, unknown: BTreeSet::new(), look_up_at }
    }

    /// Returns the users that tasks can run as.
    pub(crate) fn usable(&self) -> Option<Vec<String>> {
        let known = |user: &&String| !self.unknown.contains(*user);
        self.allowed.as_ref().map(|users| users.iter().filter(known).cloned().collect())
    }

    /// Records that a task could not run as this user.
    pub(crate) fn mark_unknown(&mut self, now: Instant, user: String) {
        self.unknown.insert(user);
        self.look_up_at.get_or_insert(now + LOOK_UP_INTERVAL);
    }

    /// Returns the time at which [`take_due`](Self::take_due) must be called.
    pub(crate) fn look_up_at(&self) -> Option<Instant> {
        self.look_up_at
    }

    /// Returns the users to look up, if a lookup is due. Pass those that do not exist to [`looked_up`](Self::looked_up).
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Vec<String>> {
        self.look_up_at.take_if(|at| now >= *at)?;
        self.allowed.clone()
    }

    /// Records which configured users do not exist on the machine. Returns true if these have changed.
    pub(crate) fn looked_up(&mut self, now: Instant, unknown: BTreeSet<String>) -> bool {
        if !unknown.is_empty() {
            self.look_up_at.get_or_insert(now + LOOK_UP_INTERVAL);
        }
        std::mem::replace(&mut self.unknown, unknown.clone()) != unknown
    }
}

/// Returns those of `users` that do not exist on the machine. Blocking.
pub(crate) fn unknown(users: Vec<String>) -> BTreeSet<String> {
    users.into_iter().filter(|user| find(user).is_err()).collect()
}

/// Looks up a user by name or number in the system's user database. Blocking.
pub(crate) fn find(user: &str) -> io::Result<User> {
    let known = match user.parse::<u32>() {
        Ok(id) => User::from_uid(id.into()),
        Err(_) => User::from_name(user),
    };
    known.map_err(io::Error::from)?.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such user"))
}

/// Returns the ids of all groups of a user, including the primary group, as a login or cron sets them. Blocking.
pub(crate) fn groups(user: &User) -> io::Result<Vec<u32>> {
    let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)?;
    Ok(groups.into_iter().map(Gid::as_raw).collect())
}

/// Returns true if this process is root with the capabilities to change its user.
pub(crate) fn can_change() -> bool {
    let needed = CapabilitySet::SETUID | CapabilitySet::SETGID;
    geteuid().is_root() && capabilities(None).is_ok_and(|own| own.effective.contains(needed))
}

/// Finds the user to which a command must switch. Returns none if no switch is needed, because this process cannot change users
/// and already runs as that user. Blocking.
pub(crate) fn resolve_identity(user: &str) -> io::Result<Option<User>> {
    let found = find(user)?;
    if can_change() {
        Ok(Some(found))
    } else if found.uid == geteuid() {
        Ok(None)
    } else {
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "taskd is not running as root, or lacks CAP_SETUID and CAP_SETGID",
        ))
    }
}

/// Creates the fault of a node that cannot run commands as its configured default user.
pub(crate) fn no_general(user: &str, error: &io::Error) -> Fault {
    Fault::own(format!("run commands as user {user:?} ({GENERAL})"), error).about(Subject::DefaultUser)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_the_machine_does_not_know_is_left_out_until_it_does() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let allowed = ["root", "no-such-user"].map(str::to_owned).to_vec();
        let mut users = Users::new(Some(allowed.clone()), at(0));
        let due = users.take_due(at(0)).expect("they are looked up at once");
        assert_eq!(due, allowed);
        assert!(users.looked_up(at(0), unknown(due)));
        assert_eq!(users.usable(), Some(vec!["root".to_owned()]));
        assert_eq!((users.look_up_at(), users.take_due(at(29))), (Some(at(30)), None));
        assert!(users.take_due(at(30)).is_some() && users.looked_up(at(30), BTreeSet::new()));
        assert_eq!((users.usable(), users.look_up_at()), (Some(allowed), None));
        users.mark_unknown(at(40), "root".to_owned());
        assert_eq!((users.usable().map(|users| users.len()), users.look_up_at()), (Some(1), Some(at(70))));
    }

    #[test]
    fn a_service_that_names_nobody_differs_from_one_that_does_not_say() {
        for allowed in [None, Some(Vec::new())] {
            let users = Users::new(allowed.clone(), Instant::default());
            assert_eq!((users.usable(), users.look_up_at()), (allowed, None));
        }
    }
}
