//! Messages with file descriptors over Unix sockets.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::io::retry_on_intr;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Upper bound on the size of a message, in bytes: two long paths, each byte written as a number.
pub(super) const BYTES_MAX: usize = 64 * 1024;
/// Upper bound on the descriptors in one message.
const DESCRIPTORS_MAX: usize = 3;

/// Creates two connected sockets that preserve message boundaries and never block.
pub(super) fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

/// Sends a message, with a descriptor if there is one.
pub(crate) fn send(
    to: BorrowedFd<'_>,
    message: &impl Serialize,
    fd: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the attempt directory path is too long"));
    }
    send_bytes(to, &bytes, fd.as_slice()).map(drop)
}

/// Reads a message into `bytes`. Returns none if the other side has closed the socket.
pub(crate) fn receive<T: DeserializeOwned>(
    from: BorrowedFd<'_>,
    bytes: &mut [u8],
) -> io::Result<Option<(T, Option<OwnedFd>)>> {
    let (count, mut fds) = receive_bytes(from, bytes)?;
    if count == 0 {
        return Ok(None);
    }
    Ok(Some((serde_json::from_slice(&bytes[..count])?, fds.pop())))
}

/// Sends bytes with descriptors, and returns the number of bytes sent. A stream socket may accept only the first part.
pub(super) fn send_bytes(to: BorrowedFd<'_>, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !control.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::Error::other("no buffer space for a file descriptor"));
    }
    Ok(retry_on_intr(|| sendmsg(to, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL))?)
}

/// Reads into `bytes`. Returns the number of bytes, and the descriptors that came with them.
pub(super) fn receive_bytes(from: BorrowedFd<'_>, bytes: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        recvmsg(from, &mut [IoSliceMut::new(bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut fds = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(more) = message {
            fds.extend(more);
        }
    }
    Ok((received.bytes, fds))
}
