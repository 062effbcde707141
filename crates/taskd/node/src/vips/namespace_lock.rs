//! A lock that lets only one process per network namespace change addresses. Each process removes all addresses with taskd's tag
//! at startup, so two of them would remove each other's.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

/// The name of the abstract Unix socket that serves as the lock. The kernel releases the name when the process exits, and each
/// network namespace has its own names.
const NAME: &[u8] = b"taskd-vip";

/// Lock that only one process in a network namespace can have. Dropping the value releases it.
#[derive(Debug)]
pub(crate) struct NamespaceLock {
    _listener: UnixListener,
}

impl NamespaceLock {
    /// Takes the lock.
    ///
    /// # Errors
    /// `AddrInUse` if another process has the lock.
    pub(super) fn new() -> io::Result<Self> {
        Self::named(NAME)
    }

    fn named(name: &[u8]) -> io::Result<Self> {
        Ok(Self { _listener: UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_one_at_a_time() {
        let name = format!("taskd-vip-test-{}", std::process::id());
        let first = NamespaceLock::named(name.as_bytes()).unwrap();
        let second = NamespaceLock::named(name.as_bytes()).unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        NamespaceLock::named(name.as_bytes()).unwrap();
    }
}
