//! Checks whether this process may manage addresses.

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use super::socket::{Exchange, KernelError};
use super::wire;

/// Index that no interface has, for a request that cannot change anything.
const NO_LINK: u32 = i32::MAX as u32;

/// Tests, without changing anything, whether the process may change addresses and use packet sockets. Inspecting its capabilities
/// is not enough: in a container they may apply to another network namespace.
///
/// # Errors
/// The error states what is missing and how to grant it, as a sentence.
pub fn permitted() -> Result<(), String> {
    let mut missing = Vec::new();
    let nowhere = ipnet::IpNet::from(std::net::IpAddr::from([192, 0, 2, 1]));
    let mut exchange =
        Exchange::open().map_err(|errno| format!("netlink is unavailable: {}", errno.desc()))?;
    if exchange.change(wire::remove(NO_LINK, nowhere), 0) == Err(KernelError::Rejected(Errno::EPERM)) {
        missing.push("CAP_NET_ADMIN");
    }
    // Without a protocol, the socket receives nothing.
    match socket(AddressFamily::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None) {
        Ok(_) => {}
        Err(Errno::EPERM) => missing.push("CAP_NET_RAW"),
        Err(errno) => return Err(format!("packet sockets are unavailable: {}", errno.desc())),
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "managing addresses requires CAP_NET_ADMIN and CAP_NET_RAW; {} missing (systemd: \
         AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW)",
        match missing.as_slice() {
            [one] => format!("{one} is"),
            _ => "both are".to_owned(),
        }
    ))
}
