//! Queries the kernel for the owner of a TCP connection's peer socket.
//!
//! An exact `SOCK_DIAG` query needs no privileges. The result is valid only for a socket that still belongs to a process, that
//! is, one with an inode. For a closed socket, the kernel reports user 0.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload, Nla as _};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{
    AF_INET, AF_INET6, IPPROTO_TCP, TCP_CLOSE_WAIT, TCP_CLOSING, TCP_ESTABLISHED, TCP_FIN_WAIT1,
    TCP_FIN_WAIT2, TCP_LAST_ACK,
};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use nix::unistd::geteuid;

use crate::own_sockets::holds_peer;

/// The timeout for the kernel's response, in seconds. The kernel normally responds during the `send` call.
const RESPONSE_TIMEOUT_S: i64 = 1;

/// The size of the response buffer. A response for one socket has less than 300 bytes.
const RESPONSE_BYTES: usize = 4 * 1024;

/// Whether a query has ever identified a user. A kernel without the `tcp_diag` module reports every socket as missing.
static IS_SUPPORTED: AtomicBool = AtomicBool::new(false);

/// The process that opened a connection, as reported by the local kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opener {
    /// A process of this user on this machine.
    User(u32),
    /// A process on another machine, or in another network namespace.
    Elsewhere,
    /// A local process that has closed its socket, or whose user the kernel does not report.
    Unknown,
}

/// Identifies the peer of the accepted socket with the addresses `local` and `remote` and the inode `inode`. Takes about 100 µs.
/// If the kernel does not support the query, only the connections of this process are identified.
///
/// # Errors
/// The kernel does not support the query. Treat the caller as [`Opener::Unknown`] in that case.
pub fn opener(local: SocketAddr, remote: SocketAddr, inode: u64) -> io::Result<Opener> {
    let opener = query_opener(local, remote, inode);
    if matches!(opener, Ok(Opener::User(_))) {
        IS_SUPPORTED.store(true, Ordering::Relaxed);
    } else if matches!(opener, Ok(Opener::Unknown) | Err(_))
        && !IS_SUPPORTED.load(Ordering::Relaxed)
        && is_own(remote.ip().to_canonical())?
        && holds_peer(local, remote, inode)
    {
        return Ok(Opener::User(geteuid().as_raw()));
    }
    opener
}

fn query_opener(local: SocketAddr, remote: SocketAddr, inode: u64) -> io::Result<Opener> {
    let theirs = find(remote, local)?.map(|found| found.header);
    if let Some(theirs) = theirs.filter(|theirs| theirs.inode != 0 && CONNECTED.contains(&theirs.state)) {
        // If this connection has been closed, another process may have reused its port, and the result would describe that
        // process.
        let ours = find(local, remote)?;
        let alive = ours.is_some_and(|ours| u64::from(ours.header.inode) == inode & u64::from(u32::MAX));
        return Ok(if alive { Opener::User(theirs.uid) } else { Opener::Unknown });
    }
    // A local process could have sent a request and closed the connection before the query above.
    Ok(if is_own(remote.ip().to_canonical())? { Opener::Unknown } else { Opener::Elsewhere })
}

/// Returns the ID of the control group in which the other end of a local connection was created. The ID is the inode number of the
/// group's directory. Kernels before 5.8 do not report it.
pub(crate) fn control_group(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    const INET_DIAG_CGROUP_ID: u16 = 21;
    let (found, mut id) = (find(remote, local).ok()??, [0; 8]);
    let attribute =
        found.nlas.iter().find(|it| it.kind() == INET_DIAG_CGROUP_ID && it.value_len() == id.len())?;
    attribute.emit_value(&mut id);
    Some(u64::from_ne_bytes(id))
}

/// Returns the inode of a socket, for [`opener`].
///
/// # Errors
/// The operating system returns an error.
pub fn inode(socket: impl AsFd) -> io::Result<u64> {
    Ok(File::from(socket.as_fd().try_clone_to_owned()?).metadata()?.ino())
}

/// States of a socket whose connection was established and may still carry data.
const CONNECTED: [u8; 6] =
    [TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2, TCP_CLOSE_WAIT, TCP_LAST_ACK, TCP_CLOSING];

/// Returns the socket at `near` that is connected to `far`. `None` if this network namespace has no such socket.
fn find(near: SocketAddr, far: SocketAddr) -> io::Result<Option<InetResponse>> {
    let (source, destination) = (near.ip().to_canonical(), far.ip().to_canonical());
    let interface_id = match near {
        SocketAddr::V6(near) => near.scope_id(),
        SocketAddr::V4(_) => 0,
    };
    let request = InetRequest {
        family: if source.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_port: near.port(),
            destination_port: far.port(),
            source_address: source,
            destination_address: destination,
            interface_id,
            cookie: [0xff; 8],
        },
    };
    match query(request)? {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
            let id = &found.header.socket_id;
            let is_match = id.source_port == near.port() && id.destination_port == far.port();
            Ok(is_match.then_some(*found))
        }
        NetlinkPayload::Error(error) => {
            let error = error.to_io();
            if error.raw_os_error() == Some(Errno::ENOENT as i32) { Ok(None) } else { Err(error) }
        }
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected SOCK_DIAG response from the kernel")),
    }
}

fn query(request: InetRequest) -> io::Result<NetlinkPayload<SockDiagMessage>> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);

    let fd: OwnedFd =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkSockDiag)?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::new(RESPONSE_TIMEOUT_S, 0))?;
    send(fd.as_raw_fd(), &bytes, MsgFlags::empty())?;
    let mut response = vec![0; RESPONSE_BYTES];
    let length = loop {
        match recv(fd.as_raw_fd(), &mut response, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            received => break received?,
        }
    };
    let response = NetlinkMessage::<SockDiagMessage>::deserialize(&response[..length])
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(response.payload)
}

/// Returns true if `address` belongs to this machine's network namespace.
fn is_own(address: IpAddr) -> io::Result<bool> {
    if address.is_loopback() {
        return Ok(true);
    }
    let own = getifaddrs()?.filter_map(|interface| {
        let storage = interface.address?;
        let v4 = storage.as_sockaddr_in().map(|own| IpAddr::V4(own.ip()));
        v4.or_else(|| storage.as_sockaddr_in6().map(|own| IpAddr::V6(own.ip())))
    });
    Ok(own.into_iter().any(|own| own == address))
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use nix::unistd::getuid;

    use super::*;

    fn pair(listen: &str, connect: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind((listen, 0)).unwrap();
        let near = TcpStream::connect((connect, listener.local_addr().unwrap().port())).unwrap();
        (near, listener.accept().unwrap().0)
    }

    fn opener_of(accepted: &TcpStream) -> Opener {
        opener(accepted.local_addr().unwrap(), accepted.peer_addr().unwrap(), inode(accepted).unwrap())
            .unwrap()
    }

    #[test]
    fn the_kernel_names_the_user_over_every_kind_of_loopback() {
        for (listen, connect) in
            [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.9"), ("::", "127.0.0.1"), ("::1", "::1")]
        {
            let (_near, accepted) = pair(listen, connect);
            assert_eq!(opener_of(&accepted), Opener::User(getuid().as_raw()), "{listen} {connect}");
            let (local, remote) = (accepted.local_addr().unwrap(), accepted.peer_addr().unwrap());
            assert!(holds_peer(local, remote, inode(&accepted).unwrap()), "{listen} {connect}");
        }
    }

    #[test]
    fn a_closed_end_is_nobodys() {
        let (near, accepted) = pair("127.0.0.1", "127.0.0.1");
        // `nc -N` does this, and then waits for the response.
        near.shutdown(Shutdown::Write).unwrap();
        assert_eq!(opener_of(&accepted), Opener::User(getuid().as_raw()), "half closed");
        drop(near);
        assert_eq!(opener_of(&accepted), Opener::Unknown, "closed");
    }

    #[test]
    fn a_later_connection_between_the_same_ports_does_not_count() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // A port that is chosen by `connect` may be shared with connections of other tests, and could not be bound later.
        let first = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        first.bind(&std::net::SocketAddr::new(address.ip(), 0).into()).unwrap();
        first.connect(&address.into()).unwrap();
        let first = TcpStream::from(first);
        let port = first.local_addr().unwrap();
        let accepted = listener.accept().unwrap().0;
        // Close with a reset, so that the port is free immediately.
        socket2::SockRef::from(&first).set_linger(Some(std::time::Duration::ZERO)).unwrap();
        drop(first);
        let second = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        second.bind(&port.into()).unwrap();
        second.connect(&address.into()).unwrap();
        let ours = |socket: &TcpStream| opener(address, port, inode(socket).unwrap()).unwrap();
        assert_eq!(ours(&accepted), Opener::Unknown);
        assert!(!holds_peer(address, port, inode(&accepted).unwrap()));
        assert_eq!(ours(&listener.accept().unwrap().0), Opener::User(getuid().as_raw()));
    }

    #[test]
    fn addresses_of_other_machines_are_elsewhere() {
        let local = "192.0.2.1:10601".parse().unwrap();
        assert_eq!(opener(local, "192.0.2.7:4000".parse().unwrap(), 1).unwrap(), Opener::Elsewhere);
        assert_eq!(opener(local, "127.0.0.1:4".parse().unwrap(), 1).unwrap(), Opener::Unknown);
    }
}
