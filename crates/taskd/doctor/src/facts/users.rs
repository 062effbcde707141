//! Lookups in the machine's user database. They can block on a directory service.

use std::ffi::CString;
use std::io;

use nix::unistd::{Gid, User, getgrouplist};

/// A user of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) uid: u32,
    pub(crate) name: String,
    /// IDs of the groups that its processes have.
    pub(crate) groups: Vec<u32>,
}

/// Looks up a user by name or number, as the runner does. Without `supplementary`, the account has only its primary group.
pub(crate) fn find(user: &str, supplementary: bool) -> io::Result<Option<Account>> {
    let found = match user.parse::<u32>() {
        Ok(uid) => User::from_uid(uid.into()),
        Err(_) => User::from_name(user),
    };
    let Some(User { uid, gid, name, .. }) = found? else { return Ok(None) };
    let groups = if supplementary { getgrouplist(&CString::new(name.as_str())?, gid)? } else { vec![gid] };
    Ok(Some(Account { uid: uid.as_raw(), name, groups: groups.into_iter().map(Gid::as_raw).collect() }))
}

/// Returns the ID of a user who is given by name or number.
pub(crate) fn number_of(user: &str) -> Option<u32> {
    user.parse().ok().or_else(|| Some(User::from_name(user).ok()??.uid.as_raw()))
}

/// Returns the name of a user, or the ID if it has none.
pub(crate) fn name_of(uid: u32) -> String {
    User::from_uid(uid.into()).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}
