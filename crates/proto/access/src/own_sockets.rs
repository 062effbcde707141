//! Recognizes connections of this process to itself, on kernels without `SOCK_DIAG`.

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt as _;

use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};

const DESCRIPTORS: &str = "/proc/self/fd";

/// Returns true if this process holds the other end of the accepted socket with these addresses and this inode.
pub(crate) fn holds_peer(local: SocketAddr, remote: SocketAddr, inode: u64) -> bool {
    let is_accepted = |fd| std::fs::metadata(format!("{DESCRIPTORS}/{fd}")).is_ok_and(|it| it.ino() == inode);
    // The accepted socket must still be connected afterwards. Otherwise, this process could have reused the
    // port of a client that has reset its connection.
    descriptors().any(|fd| connects(fd, remote, local))
        && descriptors().any(|fd| connects(fd, local, remote) && is_accepted(fd))
}

fn descriptors() -> impl Iterator<Item = RawFd> {
    let entries = std::fs::read_dir(DESCRIPTORS).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn connects(fd: RawFd, near: SocketAddr, far: SocketAddr) -> bool {
    getsockname(fd).is_ok_and(|it| equals(&it, near)) && getpeername(fd).is_ok_and(|it| equals(&it, far))
}

fn equals(found: &SockaddrStorage, expected: SocketAddr) -> bool {
    let v4 = found.as_sockaddr_in().map(|it| SocketAddr::from((it.ip(), it.port())));
    let found = v4.or_else(|| found.as_sockaddr_in6().map(|it| SocketAddr::from((it.ip(), it.port()))));
    found.is_some_and(|it| {
        it.port() == expected.port() && it.ip().to_canonical() == expected.ip().to_canonical()
    })
}
