//! Prevents the removal of a virtual IP from removing other addresses.
//!
//! When Linux removes the first IPv4 address of a network on an interface, it removes all others of that network too, unless
//! `promote_secondaries` is set. (systemd sets it by default.) Our address can be the first one if the machine's own comes later,
//! for example from a slow DHCP server, or if several services share a network in which the machine has no other address.

use std::io;
use std::path::{Path, PathBuf};

use tracing::{info, warn};

/// Sets `promote_secondaries` for the interface if necessary, so that removing one address does not remove others of the same
/// network.
pub(super) fn ensure(interface: &str) {
    if is_set("all") || is_set(interface) {
        return;
    }
    match std::fs::write(setting(interface), "1") {
        Ok(()) => info!(
            "set net.ipv4.conf.{interface}.promote_secondaries to 1 so that removing a virtual IP \
             keeps the other addresses in its subnet"
        ),
        // The interface has just disappeared.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!(
            "cannot set net.ipv4.conf.{interface}.promote_secondaries ({error}): removing a virtual \
             IP that is the primary address of its subnet also removes the other addresses in that \
             subnet; set it to 1, or use /32 virtual IPs"
        ),
    }
}

fn is_set(interface: &str) -> bool {
    std::fs::read_to_string(setting(interface)).is_ok_and(|text| text.trim() != "0")
}

fn setting(interface: &str) -> PathBuf {
    Path::new("/proc/sys/net/ipv4/conf").join(interface).join("promote_secondaries")
}
