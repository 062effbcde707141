//! The node health check: performs the steps of an attempt's start, to determine whether this node can run tasks.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{StatVfs, statvfs};
use rustix::io::Errno;
use tokio::time;

use crate::adopt::KnownExit;
use crate::blocking::try_blocking;
use crate::fault::{Fault, Subject};
use crate::leftovers;
use crate::process::Shims;
use crate::store::{self, Store};
use crate::users;

/// Free disk space that a check requires for each slot, in bytes: the size of an attempt's files before its first output.
const ROOM_BYTES: usize = 32 * 1024;
/// Upper limit on the space that a check writes, in bytes, for nodes with many slots.
const ROOM_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of free inodes that a check requires: those of one attempt.
const ROOM_FILES: u64 = 8;
/// Upper bound on the run time of the shim that a check starts. The shim gets no task, so it should exit immediately.
const SHIM_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true if a start would certainly fail: the disk is full, or the directory or the shim binary is missing. Writes
/// nothing, so that it can run often on an idle node. Blocks for as long as the file system accepts no changes.
pub(crate) fn seems_unhealthy(shims: &Shims, slots: u32, processes: bool) -> bool {
    // The file does not exist, but the kernel waits for write access to the file system before it looks up the name.
    let _ = fs::remove_file(shims.store.root().join("absent"));
    let lacks_room =
        statvfs(shims.store.attempts()).map_or(true, |disk| is_short(&disk, disk.f_bavail, slots));
    lacks_room || (processes && (!shims.launcher.program().program.exists() || general_user(shims).is_err()))
}

/// Returns true if `free_blocks` or the disk's free inodes are too few for attempts in all `slots`.
fn is_short(disk: &StatVfs, free_blocks: u64, slots: u32) -> bool {
    // File systems without a fixed size or number of inodes report zero.
    (disk.f_blocks > 0 && free_blocks.saturating_mul(disk.f_frsize) < room_bytes(slots) as u64)
        || (disk.f_files > 0 && disk.f_ffree < ROOM_FILES)
}

/// Checks that this node can run commands as the default user. Blocking.
fn general_user(shims: &Shims) -> Result<(), Fault> {
    let Some(user) = &shims.user else { return Ok(()) };
    users::resolve_identity(user).map(drop).map_err(|error| users::no_general(user, &error))
}

fn room_bytes(slots: u32) -> usize {
    ROOM_BYTES.saturating_mul(slots as usize).min(ROOM_BYTES_MAX)
}

/// Tries the steps of a real start: creates a directory, writes as much as attempts in all `slots` need, and starts a shim if
/// `processes` is true. Returns the first failure.
///
/// # Cancel safety
/// Dropping the check kills its shim. The files that it leaves are removed by the next check or the next boot.
pub(crate) async fn check(shims: Arc<Shims>, slots: u32, processes: bool) -> Result<(), Fault> {
    let store = shims.store.clone();
    let to_fault = |error| Fault::own(format!("write to {}", shims.store.root().display()), &error);
    let (dir, listener) = try_blocking(move || prepare(&store, slots)).await.map_err(to_fault)?;
    let started = if processes { start(&shims, &dir, listener).await } else { Ok(()) };
    let shared_shims = Arc::clone(&shims);
    let user = try_blocking(move || Ok(if processes { general_user(&shared_shims) } else { Ok(()) })).await;
    let started = started.and(user.unwrap_or_else(|error| Err(Fault::own("start a thread", &error))));
    let removed = try_blocking(move || removal::remove(dir)).await;
    started.and(removed.map_err(to_fault))
}

fn prepare(store: &Store, slots: u32) -> io::Result<(PathBuf, UnixListener)> {
    store.restore()?;
    let dir = store.checked();
    removal::remove(&dir)?;
    // A write that is certain to fail would take the last free space from the rest of the node.
    if statvfs(store.root()).is_ok_and(|disk| is_short(&disk, disk.f_bfree, slots)) {
        return Err(Errno::NOSPC.into());
    }
    DirBuilder::new().mode(0o700).create(&dir)?;
    let room = dir.join("room");
    let mut file = File::create(&room)?;
    #[expect(clippy::disallowed_methods, reason = "the file only tests the disk")]
    let written = file.write_all(&vec![0; room_bytes(slots)]).and_then(|()| file.sync_all());
    written.and(fs::remove_file(room))?;
    let listener = leftovers::listen(&dir)?;
    Ok((dir, listener))
}

/// Starts a shim without a task. Shims of every release then write their state and exit successfully.
async fn start(shims: &Arc<Shims>, dir: &Path, listener: UnixListener) -> Result<(), Fault> {
    let program = shims.launcher.program().program.display();
    let to_fault = |error| Fault::own(format!("start {program}"), &error).about(Subject::Binary);
    let (starting, own) = (Arc::clone(shims), dir.to_owned());
    let started = try_blocking(move || starting.launcher.start(&own, Vec::new(), listener, None)).await;
    let mut shim = started.map_err(to_fault)?;
    let ended = time::timeout(SHIM_TIMEOUT, shim.ended()).await;
    let Ok(KnownExit { status, start_fault }) = ended else {
        let starting = Arc::clone(shims);
        let _ = try_blocking(move || {
            starting.launcher.replace_server();
            Ok(())
        })
        .await;
        return Err(to_fault(io::ErrorKind::TimedOut.into()));
    };
    match (status, start_fault) {
        (_, Some(fault)) => Err(fault),
        (Some(status), None) if status.success() && dir.join(store::SHIM_STATE).exists() => Ok(()),
        (Some(status), None) => {
            Err(to_fault(io::Error::other(format!("not a valid taskd binary: terminated with {status}"))))
        }
        (None, None) => Err(to_fault(io::Error::other("unknown exit status"))),
    }
}
