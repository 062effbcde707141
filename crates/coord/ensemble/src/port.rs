//! Probes the ports on which the servers of an ensemble connect to each other.
//!
//! ZooKeeper reads each connection to its election port in the listener's thread, and logs a stack trace if
//! the peer is no server. A probe therefore never completes the handshake: it delays the final ACK, and
//! resets the connection instead, as HAProxy's health checks do. The server's kernel then discards the
//! connection before ZooKeeper can accept it.

use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

/// The timeout of a probe, which tolerates one lost packet.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// The result of [`probe_port`]. It is displayed as a clause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum PortState {
    /// A process listens on the port.
    #[strum(to_string = "the port is open")]
    Open,
    /// The machine responds with a TCP reset, as it does if nothing listens.
    #[strum(to_string = "connections are refused")]
    Refused,
    /// A firewall or a router responds with an ICMP error, or there is no route.
    #[strum(to_string = "packets are rejected")]
    Rejected,
    /// Nothing responds.
    #[strum(to_string = "packets are dropped")]
    Dropped,
    /// This machine could not send the probe, for example for lack of file descriptors.
    #[strum(to_string = "the probe could not be sent")]
    Unknown,
}

impl PortState {
    /// Returns true if a server could not connect to the port. `is_listening` is true for the election port
    /// of a running server and for the quorum port of the leader. Followers do not listen on their quorum
    /// ports.
    pub const fn is_blocked(self, is_listening: bool) -> bool {
        match self {
            Self::Open | Self::Unknown => false,
            Self::Refused => is_listening,
            Self::Rejected | Self::Dropped => true,
        }
    }
}

/// Checks whether this machine can connect to `address`, unnoticed by the process that listens there. Returns
/// within 1.5 s.
pub async fn probe_port(address: SocketAddr) -> PortState {
    match tokio::time::timeout(TIMEOUT, connect(address)).await {
        Ok(Ok(state)) => state,
        Ok(Err(error)) => state_after(&error),
        Err(_) => PortState::Dropped,
    }
}

async fn connect(address: SocketAddr) -> io::Result<PortState> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    if address.is_ipv6() {
        // Otherwise, the error queue receives only the ICMP messages of IPv4.
        setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
    }
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable().await?;
    let Some(error) = stream.take_error()? else { return Ok(PortState::Open) };
    // "Port unreachable", the default of most firewalls, has the same error code as a reset. Since Linux 5.8,
    // the socket's error queue has the ICMP message.
    let queued = SockRef::from(&stream).recv_with_flags(&mut [MaybeUninit::uninit()], libc::MSG_ERRQUEUE);
    let is_prohibited = error.kind() == ErrorKind::PermissionDenied;
    Ok(if queued.is_ok() || is_prohibited { PortState::Rejected } else { state_after(&error) })
}

fn state_after(error: &io::Error) -> PortState {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => PortState::Refused,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => PortState::Rejected,
        ErrorKind::TimedOut => PortState::Dropped,
        _ => PortState::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[tokio::test]
    async fn a_listener_does_not_see_the_probes() {
        const PROBES: usize = 20;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        for _ in 0..PROBES {
            assert_eq!(probe_port(address).await, PortState::Open);
        }
        // The kernel sends the delayed ACK if this thread is not scheduled in time.
        let accepted = listener.incoming().take_while(Result::is_ok).count();
        assert!(accepted < PROBES / 2, "{accepted}");
        drop(listener);
        assert_eq!(probe_port(address).await, PortState::Refused);
    }

    #[tokio::test]
    async fn a_firewall_that_rejects_is_detected_in_both_families() {
        let Some(_) = harness::program_or_skip("ip").and(harness::program_or_skip("nft")) else { return };
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            return harness::skip(&format!("a network namespace needs root: {error}"));
        }
        let rules = "add table inet f; add chain inet f input { type filter hook input priority 0; }; \
                     add rule inet f input tcp dport 2 reject; \
                     add rule inet f input tcp dport 3 reject with icmpx admin-prohibited";
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        assert!(Command::new("nft").arg(rules).status().unwrap().success());
        for host in ["127.0.0.1", "[::1]"] {
            for (port, expected) in
                [(1, PortState::Refused), (2, PortState::Rejected), (3, PortState::Rejected)]
            {
                let address = format!("{host}:{port}").parse().unwrap();
                assert_eq!(probe_port(address).await, expected, "{address}");
            }
        }
    }

    #[test]
    fn a_refusal_is_normal_only_where_nothing_listens() {
        use PortState::{Dropped, Open, Refused, Rejected, Unknown};
        let states = [Open, Refused, Rejected, Dropped, Unknown];
        assert_eq!(states.map(|state| state.is_blocked(true)), [false, true, true, true, false]);
        assert_eq!(states.map(|state| state.is_blocked(false)), [false, false, true, true, false]);
    }
}
