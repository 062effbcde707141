//! Address of this machine's own node, for clients that name none.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::unistd::Uid;
use proto::DEFAULT_PORT;

use super::unix::{self, SCHEME};

/// User id that processes of other user namespaces seem to have (`/proc/sys/kernel/overflowuid`).
pub(super) const OVERFLOW_USER: u32 = 65_534;

/// Time in which the socket has to take a connection.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Flags of a listening socket in `/proc/net/unix`.
const LISTENS: &str = "00010000";

/// Returns the address of this machine's own node: that of its Unix socket at `socket` if a node answers there that can be
/// trusted, otherwise the default port on loopback.
pub(crate) async fn own_node(socket: &Path) -> String {
    match tokio::time::timeout(ANSWERS_WITHIN, is_ours(socket)).await {
        Ok(Ok(true)) => format!("{SCHEME}{}", socket.display()),
        other => {
            tracing::debug!(socket = %socket.display(), ?other, "not using the default socket");
            format!("127.0.0.1:{DEFAULT_PORT}")
        }
    }
}

/// True if a process of root or of this user listens at `socket`, in this process's network namespace. Hosts that are network
/// namespaces of one machine may share the directory, and then the socket is that of only one of them.
async fn is_ours(socket: &Path) -> io::Result<bool> {
    // Whoever owns the directory could put another socket there for the next connection.
    let directory = std::fs::metadata(socket.parent().unwrap_or(socket))?.uid();
    let listener = unix::connect(socket).await?.peer_cred()?.uid();
    Ok(is_trusted(directory) && is_trusted(listener) && listens_here(socket))
}

/// True for root and for the user of this process. Others could read what a client sends.
fn is_trusted(user: u32) -> bool {
    user == 0 || (user == Uid::effective().as_raw() && user != OVERFLOW_USER)
}

/// True if the kernel lists `socket` among the listening ones of this process's network namespace, or shows no list. Unlike
/// `/proc/PID/ns/net`, every user may read it.
fn listens_here(socket: &Path) -> bool {
    let Ok(sockets) = std::fs::read("/proc/self/net/unix") else { return true };
    let path = socket.as_os_str().as_encoded_bytes();
    sockets.split(|byte| *byte == b'\n').any(|line| {
        let flags = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).nth(3);
        flags == Some(LISTENS.as_bytes()) && line.strip_suffix(path).is_some_and(|rest| rest.ends_with(b" "))
    })
}
