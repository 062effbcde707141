//! Creates, replaces and removes the file of a Unix socket.
//!
//! A killed daemon leaves a stale socket file, which the next daemon replaces. If two daemons did so concurrently, one could end
//! up listening on a deleted file. A lock on `PATH.lock` therefore serializes the check and the replacement. The lock file exists
//! only for that time.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::OFlag;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;

/// The target of this module's log events, as it appears in users' log filters.
const LOG_TARGET: &str = "client::net::socket_file";

/// Connections that may wait to be accepted. The kernel's own limit (`net.core.somaxconn`) may be lower.
const BACKLOG: i32 = 1_024;

/// The mode of the socket. Any user may connect, and the daemon authorizes each request.
const SOCKET_MODE: u32 = 0o666;

/// Mode of the socket's directory, if it is created here.
const DIRECTORY_MODE: u32 = 0o755;

/// The timeout for acquiring the lock. Other processes hold it only briefly.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// The interval between attempts to acquire the lock.
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// The file of a socket that this process has bound. Dropping it removes the file, unless the file has been replaced.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    /// An `O_PATH` descriptor, which prevents another file from reusing the inode number.
    handle: File,
}

/// Listens on a Unix socket at `path`. Creates its directory if necessary, and replaces a stale socket file.
///
/// # Errors
/// `AddrInUse` if another process is listening, and `AlreadyExists` if the path is not a socket. Also fails if permission is
/// denied or the path is too long.
pub(crate) async fn listen(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
    create_directory(path)?;
    let turn = Turn::wait(path).await?;
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "the path exists and is not a socket"));
        }
        Ok(_) if is_listening(path).await => {
            return Err(io::Error::new(ErrorKind::AddrInUse, "another process is listening on the socket"));
        }
        Ok(_) => fs::remove_file(path)?,
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::unix(path)?)?;
    let file = SocketFile { path: path.to_owned(), handle: handle(path)? };
    set_mode(&file.handle, SOCKET_MODE)?;
    socket.listen(BACKLOG)?;
    let listener = UnixListener::from_std(socket.into())?;
    drop(turn);
    Ok((listener, file))
}

impl SocketFile {
    /// Returns a duplicate descriptor, which serves only to reserve an entry in the descriptor table.
    pub(crate) fn descriptor(&self) -> io::Result<File> {
        self.handle.try_clone()
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // No other daemon replaces the file now, because this process is still listening: its listener is dropped later.
        if is_at(&self.handle, &self.path)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::debug!(target: LOG_TARGET, path = %self.path.display(), %error, "cannot remove the socket file");
        }
    }
}

/// Returns true if a process listens at `path`, even if it is too busy to accept the connection.
async fn is_listening(path: &Path) -> bool {
    match UnixStream::connect(path).await {
        Ok(_) => true,
        Err(error) => !matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound),
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) else {
        return Ok(());
    };
    match DirBuilder::new().mode(DIRECTORY_MODE).create(directory) {
        // The umask may have cleared some bits.
        Ok(()) => set_mode(&handle(directory)?, DIRECTORY_MODE),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Opens an `O_PATH` descriptor for `path` without following a symbolic link.
fn handle(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)
}

fn set_mode(handle: &File, mode: u32) -> io::Result<()> {
    fs::set_permissions(format!("/proc/self/fd/{}", handle.as_raw_fd()), Permissions::from_mode(mode))
}

/// Returns true if `path` refers to the open `file`.
fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::symlink_metadata(path)) {
        (Ok(ours), Ok(there)) => (ours.dev(), ours.ino()) == (there.dev(), there.ino()),
        _ => false,
    }
}

/// The exclusive lock for creating or replacing a socket file. Dropping it removes the lock file.
struct Turn {
    path: PathBuf,
    _lock: File,
}

impl Turn {
    async fn wait(socket: &Path) -> io::Result<Self> {
        let mut path = socket.as_os_str().to_owned();
        path.push(".lock");
        let path = PathBuf::from(path);
        let give_up = Instant::now() + LOCK_TIMEOUT;
        loop {
            let mut options = OpenOptions::new();
            options.write(true).create(true).mode(0o600).custom_flags(OFlag::O_NOFOLLOW.bits());
            let lock = options.open(&path)?;
            match lock.try_lock() {
                Ok(()) if is_at(&lock, &path) => return Ok(Self { path, _lock: lock }),
                // The lock is held, or its previous holder has removed the file.
                Ok(()) | Err(TryLockError::WouldBlock) if Instant::now() < give_up => {
                    tokio::time::sleep(LOCK_RETRY).await;
                }
                Ok(()) | Err(TryLockError::WouldBlock) => {
                    let why = format!("{} is locked by another process", path.display());
                    return Err(io::Error::new(ErrorKind::AddrInUse, why));
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // The lock is still held, so the path still refers to this file. A leftover lock file is harmless.
        let _ = fs::remove_file(&self.path);
    }
}
