//! Netlink sockets: a blocking one for writes, short-lived ones for lists, and one that listens for events.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR};
use netlink_packet_route::RouteNetlinkMessage;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt,
    socket, sockopt,
};
use nix::sys::time::TimeVal;
use tokio::io::unix::AsyncFd;

use super::wire::{self, Reply};

/// Upper bound on waiting for the kernel's response to a change. The change is complete when `send` returns; `send` itself can
/// take long while another process holds the kernel's lock for network configuration.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Upper bound on waiting for the kernel's list of addresses or interfaces.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of the receive buffer. The kernel's datagrams have at most 32 KiB.
const DATAGRAM_MAX: usize = 64 * 1024;

/// Upper bound on the responses to earlier requests that are skipped while waiting for the current one.
const STALE_MAX: usize = 64;

/// Buffer size of the socket that receives changes, enough for several thousand events.
const LISTEN_BYTES: usize = 4 << 20;

/// Kinds of changes to receive, those of interfaces and of IPv4 and IPv6 addresses: `RTMGRP_LINK | RTMGRP_IPV4_IFADDR |
/// RTMGRP_IPV6_IFADDR`.
const GROUPS: u32 = 0x1 | 0x10 | 0x100;

/// Error of a netlink request to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KernelError {
    /// The kernel or the socket rejected the request.
    Rejected(Errno),
    /// The kernel did not respond within this time.
    Late(Duration),
}

impl From<Errno> for KernelError {
    fn from(errno: Errno) -> Self {
        Self::Rejected(errno)
    }
}

fn open(flags: SockFlag) -> Result<OwnedFd, Errno> {
    let flags = flags | SockFlag::SOCK_CLOEXEC;
    let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
    Ok(fd)
}

fn receive(fd: &impl AsRawFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    loop {
        match recv(fd.as_raw_fd(), buffer, MsgFlags::MSG_TRUNC) {
            Ok(length) if length > buffer.len() => return Err(Errno::EMSGSIZE),
            Err(Errno::EINTR) => {}
            result => return result,
        }
    }
}

/// Blocking netlink socket that sends one request at a time and receives the response.
#[derive(Debug)]
pub(super) struct Exchange {
    fd: OwnedFd,
    buffer: Vec<u8>,
    sequence: u32,
}

impl Exchange {
    pub(super) fn open() -> Result<Self, Errno> {
        let fd = open(SockFlag::empty())?;
        let within = TimeVal::new(0, i64::try_from(RESPONSE_TIMEOUT.as_micros()).unwrap_or(i64::MAX));
        setsockopt(&fd, sockopt::ReceiveTimeout, &within)?;
        Ok(Self { fd, buffer: vec![0; DATAGRAM_MAX], sequence: 0 })
    }

    /// Sends a change, and waits until the kernel has applied or rejected it.
    pub(super) fn change(&mut self, message: RouteNetlinkMessage, flags: u16) -> Result<(), KernelError> {
        self.request(message, flags | NLM_F_ACK).map(drop)
    }

    /// Requests a list from the kernel, or a single entry if `flags` has no dump flag.
    pub(super) fn request(
        &mut self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Vec<RouteNetlinkMessage>, KernelError> {
        self.sequence = self.sequence.wrapping_add(1);
        let bytes = wire::encode(message, flags, self.sequence);
        send(self.fd.as_raw_fd(), &bytes, MsgFlags::empty())?;
        let mut messages = Vec::new();
        let mut stale = 0;
        while stale <= STALE_MAX {
            let length = match receive(&self.fd, &mut self.buffer) {
                Err(Errno::EAGAIN) => break,
                length => length?,
            };
            for (sequence, _, reply) in wire::decode(&self.buffer[..length]) {
                match reply {
                    // A response to an earlier request that timed out.
                    _ if sequence != self.sequence => stale += 1,
                    Reply::Message(message) => messages.push(message),
                    Reply::Rejected(errno) => return Err(errno.into()),
                    Reply::Done => return Ok(messages),
                    Reply::Other => stale += 1,
                }
            }
        }
        Err(KernelError::Late(RESPONSE_TIMEOUT))
    }
}

/// Requests a list from the kernel without blocking the thread.
pub(super) async fn list(
    request: impl Fn() -> RouteNetlinkMessage,
) -> Result<Vec<RouteNetlinkMessage>, KernelError> {
    let listing = async {
        loop {
            if let Some(messages) = list_once(request()).await? {
                return Ok(messages);
            }
            // Lets the timeout expire if the list keeps changing.
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LIST_TIMEOUT, listing).await.unwrap_or(Err(KernelError::Late(LIST_TIMEOUT)))
}

/// Requests a list from the kernel once. Returns `None` if a concurrent change has made the list inconsistent.
async fn list_once(request: RouteNetlinkMessage) -> Result<Option<Vec<RouteNetlinkMessage>>, KernelError> {
    let socket = Socket::new(open(SockFlag::SOCK_NONBLOCK)?)?;
    send(socket.0.as_raw_fd(), &wire::encode(request, NLM_F_DUMP, 1), MsgFlags::empty())?;
    let mut buffer = vec![0; DATAGRAM_MAX];
    let mut messages = Vec::new();
    let mut whole = true;
    loop {
        // The kernel responds within the system call. Waiting for readiness first could time out on a runtime that lacks CPU time.
        let length = match receive(&socket.0, &mut buffer) {
            Err(Errno::EAGAIN) => socket.receive(&mut buffer).await?,
            length => length?,
        };
        for (_, flags, reply) in wire::decode(&buffer[..length]) {
            whole &= flags & NLM_F_DUMP_INTR == 0;
            match reply {
                Reply::Message(message) => messages.push(message),
                Reply::Rejected(errno) => return Err(errno.into()),
                Reply::Done => return Ok(whole.then_some(messages)),
                Reply::Other => {}
            }
        }
    }
}

/// Asynchronous netlink socket.
#[derive(Debug)]
pub(super) struct Socket(AsyncFd<OwnedFd>);

impl Socket {
    #[expect(
        deprecated,
        reason = "its successor is unsafe to call, which this workspace forbids; an OwnedFd stays open"
    )]
    fn new(fd: OwnedFd) -> Result<Self, Errno> {
        AsyncFd::new(fd).map(Self).map_err(|error| errno(&error))
    }

    /// Opens a socket that receives all changes of addresses and interfaces.
    pub(super) fn listening() -> Result<Self, Errno> {
        let fd = open(SockFlag::SOCK_NONBLOCK)?;
        // Exceeding the system's limit needs CAP_NET_ADMIN. A dry run lacks it, and uses the largest permitted size.
        if setsockopt(&fd.as_fd(), sockopt::RcvBufForce, &LISTEN_BYTES).is_err() {
            setsockopt(&fd.as_fd(), sockopt::RcvBuf, &LISTEN_BYTES)?;
        }
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, GROUPS))?;
        Self::new(fd)
    }

    /// Receives the next datagram.
    ///
    /// # Errors
    /// `ENOBUFS` if the kernel dropped events for lack of space.
    ///
    /// # Cancel safety
    /// Safe: no datagram is lost.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> Result<usize, Errno> {
        loop {
            let mut ready = self.0.readable().await.map_err(|error| errno(&error))?;
            match receive(&self.0, buffer) {
                Err(Errno::EAGAIN) => ready.clear_ready(),
                result => return result,
            }
        }
    }

    /// Discards all queued datagrams after a loss, because the kernel reports the next loss only once the queue is empty.
    pub(super) async fn drain(&self, buffer: &mut [u8]) -> Result<(), Errno> {
        loop {
            match receive(&self.0, buffer) {
                Ok(_) | Err(Errno::ENOBUFS) => tokio::task::consume_budget().await,
                Err(Errno::EAGAIN) => return Ok(()),
                Err(errno) => return Err(errno),
            }
        }
    }
}

fn errno(error: &std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(Errno::EIO as i32))
}
