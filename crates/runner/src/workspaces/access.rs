//! The permissions of a workspace, which give access only to the users of its run's steps.

use std::collections::BTreeSet;
use std::io;

use nix::unistd::geteuid;
use removal::Directory;
use rustix::fs::{XattrFlags, fsetxattr};

use crate::users;

/// The version of the format in which Linux stores an access control list.
const ACL_VERSION: u32 = 2;
/// The tags of the entries of an access control list, in their required order.
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP: u16 = 0x04;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// Gives these users access to `dir`. A single user becomes its owner. Several get an access control list that new files inherit,
/// so that each can change the files of the others. `None` is the daemon's user. Blocking.
pub(super) fn admit<'a>(dir: &Directory, names: impl Iterator<Item = Option<&'a str>>) -> io::Result<()> {
    if !users::can_change() {
        return Ok(());
    }
    // A step with an unknown user cannot start.
    let ids = names.filter_map(|name| match name {
        Some(name) => users::find(name).ok().map(|user| user.uid.as_raw()),
        None => Some(geteuid().as_raw()),
    });
    let ids: BTreeSet<u32> = ids.collect();
    if ids.len() <= 1 {
        return std::os::unix::fs::fchown(dir, ids.first().copied(), None);
    }
    let named = ids.iter().map(|id| (USER, 7, *id));
    let unnamed = |tag, permissions: u16| (tag, permissions, u32::MAX);
    let entries = [unnamed(OWNER, 7)].into_iter().chain(named).chain([
        unnamed(GROUP, 0),
        unnamed(MASK, 7),
        unnamed(OTHER, 0),
    ]);
    let mut acl = ACL_VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend(tag.to_le_bytes().into_iter().chain(permissions.to_le_bytes()).chain(id.to_le_bytes()));
    }
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        fsetxattr(dir, name, &acl, XattrFlags::empty())?;
    }
    Ok(())
}
