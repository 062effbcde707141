//! Finds the address of the local node, for clients that specify none.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::unistd::Uid;
use proto::DEFAULT_PORT;

use super::OVERFLOW_USER;
use super::unix::{self, SCHEME};

/// The timeout for connecting to the socket.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Flags of a listening socket in `/proc/net/unix`.
const LISTENS: &str = "00010000";

/// Returns the address of the local node: the Unix socket `socket` if a trusted process listens on it, otherwise the default port
/// on loopback.
pub(crate) async fn own_node(socket: &Path) -> String {
    match tokio::time::timeout(CONNECT_TIMEOUT, is_ours(socket)).await {
        Ok(Ok(true)) => format!("{SCHEME}{}", socket.display()),
        other => {
            tracing::debug!(socket = %socket.display(), ?other, "not using the default socket");
            format!("127.0.0.1:{DEFAULT_PORT}")
        }
    }
}

/// Returns true if a process of root or the current user listens on `socket`, in this network namespace. Hosts that are network
/// namespaces of one machine may share the directory, but the socket belongs to only one of them.
async fn is_ours(socket: &Path) -> io::Result<bool> {
    // The owner of the directory could replace the socket before the next connection.
    let directory = std::fs::metadata(socket.parent().unwrap_or(socket))?.uid();
    let listener = unix::connect(socket).await?.peer_cred()?.uid();
    Ok(is_trusted(directory) && is_trusted(listener) && listens_here(socket))
}

/// Returns true for root and the current user. A socket of any other user could intercept the client's requests.
fn is_trusted(user: u32) -> bool {
    user == 0 || (user == Uid::effective().as_raw() && user != OVERFLOW_USER)
}

/// Returns true if `socket` is a listening socket of this network namespace, or if the kernel's list is unavailable. Unlike
/// `/proc/PID/ns/net`, the list is readable by every user.
fn listens_here(socket: &Path) -> bool {
    let Ok(sockets) = std::fs::read("/proc/self/net/unix") else { return true };
    let path = socket.as_os_str().as_encoded_bytes();
    sockets.split(|byte| *byte == b'\n').any(|line| {
        let flags = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).nth(3);
        flags == Some(LISTENS.as_bytes()) && line.strip_suffix(path).is_some_and(|rest| rest.ends_with(b" "))
    })
}
