//! The TCP connections of virtual IPs: listing them on the holder, and making their clients notice a takeover.
//!
//! A client that waits for a response sends nothing, so it does not learn that the new holder has no such connection. The new holder
//! therefore sends it a *tickle*, an ACK with invalid sequence numbers. The client responds with an ACK that has the valid ones (RFC
//! 9293, 3.10.7.4), and the new holder's kernel answers that with a reset. A connection that is still alive is not affected.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use nix::libc::{AF_NETLINK, NETLINK_SOCK_DIAG};
use socket2::{Domain, Protocol, Socket, Type};

/// A connection, as the address of its server and that of its client.
pub type Connection = (SocketAddr, SocketAddr);

/// The timeout for each part of the kernel's list.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the receive buffer. The kernel's datagrams have at most 32 KiB.
const DATAGRAM_MAX: usize = 64 * 1024;

/// The states in which a client may still wait for data. They include those of a server that has closed its socket, because its
/// FIN is not delivered once the address is gone.
const OPEN: StateFlags = StateFlags::ESTABLISHED
    .union(StateFlags::CLOSE_WAIT)
    .union(StateFlags::FIN_WAIT1)
    .union(StateFlags::LAST_ACK);

/// Passes each open connection of this network namespace to `found`. Blocks while the kernel scans its table.
///
/// # Errors
/// The kernel does not support the query, or has not responded in time.
pub fn list(mut found: impl FnMut(Connection)) -> io::Result<()> {
    let socket = Socket::new(Domain::from(AF_NETLINK), Type::RAW, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    dump(&socket, AF_INET, SocketId::new_v4(), &mut found)?;
    // A socket that listens on `::` has its IPv4 connections in this table too.
    match dump(&socket, AF_INET6, SocketId::new_v6(), &mut found) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn dump(
    mut socket: &Socket,
    family: u8,
    socket_id: SocketId,
    found: &mut impl FnMut(Connection),
) -> io::Result<()> {
    let request = InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: OPEN,
        socket_id,
    };
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut buffer = vec![0; message.buffer_len()];
    message.serialize(&mut buffer);
    socket.send(&buffer)?;
    buffer.resize(DATAGRAM_MAX, 0);
    loop {
        let length = match socket.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            length => length?,
        };
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let message = NetlinkMessage::<SockDiagMessage>::deserialize(rest).map_err(io::Error::other)?;
            // Messages are aligned to four bytes.
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) => {
                    let id = &response.header.socket_id;
                    found((
                        SocketAddr::new(id.source_address.to_canonical(), id.source_port),
                        SocketAddr::new(id.destination_address.to_canonical(), id.destination_port),
                    ));
                }
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::Done(_) => return Ok(()),
                _ => {}
            }
        }
    }
}

/// Sends tickles from one address of this machine.
#[derive(Debug)]
pub struct Tickler(Socket);

impl Tickler {
    /// Opens a raw socket on `address`.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`, or the machine does not have the address.
    pub fn open(address: IpAddr) -> io::Result<Self> {
        let address = SocketAddr::new(address, 0);
        let socket = Socket::new(Domain::for_address(address), Type::RAW, Some(Protocol::TCP))?;
        // The socket receives a copy of all TCP traffic to the address, which is never read.
        socket.set_recv_buffer_size(0)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        Ok(Self(socket))
    }

    /// Sends a tickle to the client of a connection whose server has this socket's address.
    ///
    /// # Errors
    /// The send buffer is full, or there is no route to the client.
    pub fn send(&self, connection: Connection) -> io::Result<()> {
        // The port of a raw socket's destination is a protocol number.
        let client = SocketAddr::new(connection.1.ip(), 0);
        self.0.send_to(&segment(connection), &client.into()).map(drop)
    }
}

/// Returns a TCP header with only the ACK flag, whose sequence and acknowledgment numbers are zero.
fn segment((server, client): Connection) -> [u8; 20] {
    const HEADER_WORDS: u8 = 5;
    const ACK: u8 = 0x10;
    const WINDOW: u16 = 1_024;
    let mut header = [0; 20];
    header[0..2].copy_from_slice(&server.port().to_be_bytes());
    header[2..4].copy_from_slice(&client.port().to_be_bytes());
    header[12] = HEADER_WORDS << 4;
    header[13] = ACK;
    header[14..16].copy_from_slice(&WINDOW.to_be_bytes());
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    // The pseudo headers of IPv4 and IPv6 differ only in their zero padding.
    let protocol_and_length = [0, IPPROTO_TCP, 0, 4 * HEADER_WORDS];
    let checksum = !crate::checksum::sum(&[&octets(server), &octets(client), &protocol_and_length, &header]);
    header[16..18].copy_from_slice(&checksum.to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn an_ipv4_connection_is_listed_whichever_family_its_server_listens_on() {
        for listen in ["127.0.0.1:0", "[::ffff:127.0.0.1]:0"] {
            let listener = TcpListener::bind(listen).unwrap();
            let server = SocketAddr::from(([127, 0, 0, 1], listener.local_addr().unwrap().port()));
            let client = TcpStream::connect(server).unwrap();
            let _accepted = listener.accept().unwrap();
            let mut found = Vec::new();
            list(|connection| found.extend((connection.0 == server).then_some(connection.1))).unwrap();
            assert_eq!(found, [client.local_addr().unwrap()], "{listen}");
        }
    }
}
