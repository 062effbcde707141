//! Starts shims: by forking a server that has loaded the binary once, or by executing the binary for each shim.

use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use lifecycle::Blocking;
use lifecycle::Mutex;
use proto::task::environment::is_withheld;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, shutdown, socketpair};
use tokio::sync::oneshot;
use tokio::time::{self, Instant};

use crate::adopt::{KnownExit, Shim};
use crate::fault::Fault;
use crate::leftovers::{self, MARKER};
use crate::shim::message::{receive, send};
use crate::shim::server::{Ended, How, Pool, Ready, Start};
use crate::shim::wire::{ProcessId, SERVER, ShimState};
use crate::{ShimProgram, store};

/// Upper bound on waiting for a server that does not read its requests.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper bound on waiting for the exit of a server. A process that waits for a blocked disk survives SIGKILL.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between retries of reading whether a shim has started.
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// Upper bound on the time until a shim starts. Ample on a machine whose disk is busy.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Size of the buffer for the server's short responses, in bytes.
const RESPONSE_BYTES_MAX: usize = 256;

/// Starts shims.
#[derive(Debug)]
pub(crate) struct Launcher {
    program: ShimProgram,
    /// Additional variables that shims, and therefore tasks, do not inherit.
    withheld: Vec<String>,
    /// The runner's directory. It appears in the command line of the fork server and its shims, to identify them in process
    /// lists.
    dir: PathBuf,
    forks: Mutex<Forks>,
}

/// The current fork server, if there is one, and the number of the next shim.
#[derive(Debug)]
struct Forks {
    /// False if the binary is executed for each shim.
    wanted: bool,
    server: Option<Server>,
    next_id: u64,
}

/// The exit of a shim, as the fork server reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShimExit {
    Ended(ExitStatus),
    /// The fork failed with this error number.
    ForkFailed(i32),
    /// The server has exited, and the shim may still be running.
    Unknown(Option<ExitStatus>),
}

/// A shim that was requested from the fork server.
#[derive(Debug)]
pub(crate) struct Forked {
    /// The attempt's directory.
    dir: PathBuf,
    reported: oneshot::Receiver<ShimExit>,
    exit: Option<ShimExit>,
    /// Time by which the shim must have started; none if it has.
    begins_by: Option<Instant>,
    /// Set if the server does not process the request in time.
    server_hangs: Arc<AtomicBool>,
    /// The pending read of whether the shim has started.
    reading: Option<Blocking<io::Result<Option<ProcessId>>>>,
}

impl Forked {
    /// Waits until the shim has exited. Returns its identity instead if it outlives the server. Cancel safe.
    pub(crate) async fn ended(&mut self) -> Result<KnownExit, ProcessId> {
        let start_fault = |error| {
            let start_fault = Some(Fault::own("start a shim", &error));
            Ok(KnownExit { status: None, start_fault })
        };
        loop {
            match (self.exit, self.begins_by) {
                (Some(ShimExit::Ended(status)), _) => {
                    return Ok(KnownExit { status: Some(status), start_fault: None });
                }
                (Some(ShimExit::ForkFailed(error)), _) => {
                    return start_fault(io::Error::from_raw_os_error(error));
                }
                (Some(ShimExit::Unknown(status)), _) => {
                    let ended = status.map_or_else(
                        || "the process exited".to_owned(),
                        |status| format!("the process terminated with {status}"),
                    );
                    return self.begun().await.map_or_else(|| start_fault(io::Error::other(ended)), Err);
                }
                (None, None) => {
                    self.exit = Some((&mut self.reported).await.unwrap_or(ShimExit::Unknown(None)));
                }
                (None, Some(at)) => match time::timeout_at(at, &mut self.reported).await {
                    Ok(exit) => self.exit = Some(exit.unwrap_or(ShimExit::Unknown(None))),
                    Err(_) if self.begun().await.is_some() => self.begins_by = None,
                    Err(_) => {
                        self.server_hangs.store(true, Ordering::Relaxed);
                        return start_fault(io::ErrorKind::TimedOut.into());
                    }
                },
            }
        }
    }

    /// Returns the shim's identity; none if it has not started and never will. Retries while its state cannot be read, because it
    /// may be running. Cancel safe.
    async fn begun(&mut self) -> Option<ProcessId> {
        loop {
            let dir = self.dir.clone();
            let reading = self.reading.get_or_insert_with(|| lifecycle::spawn_blocking(move || begun(&dir)));
            let read = reading.await;
            self.reading = None;
            match read.unwrap_or_else(|error| Err(io::Error::other(error))) {
                Ok(begun) => return begun,
                Err(error) => {
                    tracing::warn!(%error, "cannot determine whether the shim has started; retrying")
                }
            }
            time::sleep(READ_INTERVAL).await;
        }
    }
}

/// Returns the identity of the shim of the attempt with directory `dir`; none if it has not started and never will. Blocking.
fn begun(dir: &Path) -> io::Result<Option<ProcessId>> {
    // The order matters: a shim writes its state, and then proceeds only if its start has not been canceled.
    let never = leftovers::cancel_start(dir)?;
    let state: Option<ShimState> = store::read_whole(&dir.join(store::SHIM_STATE))?;
    Ok(state.filter(|_| !never).map(|state| state.shim))
}

impl Launcher {
    /// Creates a launcher for the runner with directory `dir`. With `forks`, the binary is executed once, for the first shim.
    pub(crate) fn new(program: ShimProgram, withheld: Vec<String>, forks: bool, dir: PathBuf) -> Self {
        Self { program, withheld, dir, forks: Mutex::new(Forks { wanted: forks, server: None, next_id: 0 }) }
    }

    pub(crate) fn program(&self) -> &ShimProgram {
        &self.program
    }

    /// Starts the shim of the attempt with directory `dir`, which listens on `listener`. The task gets the variables `about` in its
    /// environment. With a `pool`, an idle shim may be reused. Blocking.
    pub(crate) fn start(
        &self,
        dir: &Path,
        about: Vec<(&'static str, String)>,
        listener: UnixListener,
        pool: Option<Pool>,
    ) -> io::Result<Shim> {
        let mut forks = self.forks.lock();
        if forks.wanted {
            let id = forks.next_id;
            forks.next_id += 1;
            let about = about.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
            let variables = std::iter::once((MARKER.into(), dir.into())).chain(about).collect();
            let start = Start { id, dir: dir.into(), variables, pool };
            // If the server has died, the request fails here.
            let server = forks.server.as_ref().filter(|server| !server.hangs.load(Ordering::Relaxed));
            if let Some(forked) = server.and_then(|server| server.fork(&start, dir, &listener).ok()) {
                return Ok(Shim::Forked(forked));
            }
            forks.server = None;
            if let Some(server) = Server::start(&self.program, &self.withheld, &self.dir)? {
                return forks.server.insert(server).fork(&start, dir, &listener).map(Shim::Forked);
            }
            tracing::info!(
                "the shim binary is from a release without a fork server; executing it once per attempt"
            );
            forks.wanted = false;
        }
        drop(forks);
        let mut command = command(&self.program, &self.withheld, OwnedFd::from(listener));
        // The shim of a health check has no task, so it need not outlive its handle.
        let is_check = about.is_empty();
        command.arg(dir).env(MARKER, dir).envs(about);
        Ok(Shim::Child(tokio::process::Command::from(command).kill_on_drop(is_check).spawn()?))
    }

    /// Terminates the fork server, because it may be hung. The next shim gets a new one. Blocking.
    pub(crate) fn replace_server(&self) {
        self.forks.lock().server = None;
    }
}

/// Returns the command that starts `program` with `stdin` as its standard input.
fn command(program: &ShimProgram, withheld: &[String], stdin: OwnedFd) -> Command {
    let mut command = Command::new(&program.program);
    command
        .arg0("taskd-shim")
        .args(&program.args)
        // In another directory, the process would prevent its file system from being unmounted.
        .current_dir("/")
        .stdin(Stdio::from(stdin))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // Tasks must not see the daemon's configuration, which can contain secrets, or notify the service manager on its behalf.
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_withheld(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    for name in withheld {
        command.env_remove(name);
    }
    command
}

/// Shims whose exit has not been reported yet, by number.
type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<ShimExit>>>>;

/// A running fork server. Dropping this terminates the server, and waits up to [`END_TIMEOUT`] for the listener
/// thread. The shims continue.
#[derive(Debug)]
struct Server {
    socket: Arc<OwnedFd>,
    waiting: Waiting,
    listening: Option<thread::JoinHandle<()>>,
    /// True if the server has failed to process a request, and must be replaced.
    hangs: Arc<AtomicBool>,
}

impl Server {
    /// Starts a server. Returns none if the binary does not support the fork server.
    fn start(program: &ShimProgram, withheld: &[String], dir: &Path) -> io::Result<Option<Self>> {
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        set_socket_timeout(&ours, Timeout::Send, Some(ORDER_TIMEOUT))?;
        set_socket_timeout(&ours, Timeout::Recv, Some(ORDER_TIMEOUT))?;
        let (socket, waiting) = (Arc::new(ours), Waiting::default());
        let (from, pending) = (Arc::clone(&socket), Arc::clone(&waiting));
        // Spawn the thread first: once the process exists, a thread must reap it.
        let (started, start) = mpsc::channel();
        let listening = thread::Builder::new().name("taskd-shims".to_owned());
        let listening = listening.spawn(move || {
            if let Ok(child) = start.recv() {
                listen(&from, &pending, child);
            }
        })?;
        let mut child = command(program, withheld, theirs).arg(SERVER).arg(dir).spawn()?;
        let ready = receive::<Ready>(socket.as_fd(), &mut [0; RESPONSE_BYTES_MAX]);
        if !matches!(ready, Ok(Some(_))) {
            // A process that has closed the socket is about to exit. Exit code 1 means that it does not support the fork server.
            if ready.is_ok() {
                wait_for_exit(|| !matches!(child.try_wait(), Ok(None)));
            }
            let _ = child.kill();
            wait_for_exit(|| !matches!(child.try_wait(), Ok(None)));
            let Some(status) = child.try_wait()? else {
                let _ = shutdown(&*socket, Shutdown::Both);
                let _ = started.send(child);
                return Err(io::Error::other("the process was not ready in time and cannot be terminated"));
            };
            return if status.code() == Some(1) {
                Ok(None)
            } else {
                Err(io::Error::other(format!(
                    "the process was not ready in time and terminated with {status}"
                )))
            };
        }
        set_socket_timeout(&*socket, Timeout::Recv, None)?;
        let _ = started.send(child);
        Ok(Some(Self { socket, waiting, listening: Some(listening), hangs: Arc::default() }))
    }

    /// Sends the request for the shim of the attempt with directory `dir`.
    fn fork(&self, start: &Start, dir: &Path, listener: &UnixListener) -> io::Result<Forked> {
        let (exit, reported) = oneshot::channel();
        self.waiting.lock().insert(start.id, exit);
        if let Err(error) = send(self.socket.as_fd(), start, Some(listener.as_fd())) {
            self.waiting.lock().remove(&start.id);
            return Err(error);
        }
        Ok(Forked {
            dir: dir.to_owned(),
            reported,
            exit: None,
            begins_by: Some(Instant::now() + BEGIN_TIMEOUT),
            server_hangs: Arc::clone(&self.hangs),
            reading: None,
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = shutdown(&*self.socket, Shutdown::Both);
        let Some(listening) = self.listening.take() else { return };
        // Otherwise, the thread exits once it has reaped the server.
        if wait_for_exit(|| listening.is_finished()) {
            let _ = listening.join();
        }
    }
}

/// Polls `has_exited` for up to [`END_TIMEOUT`], and returns its last result. Blocking.
fn wait_for_exit(mut has_exited: impl FnMut() -> bool) -> bool {
    let deadline = std::time::Instant::now() + END_TIMEOUT;
    while !has_exited() {
        if std::time::Instant::now() >= deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Forwards the server's reports until it exits or the socket is closed. Then kills and reaps the server.
fn listen(from: &OwnedFd, waiting: &Waiting, mut server: Child) {
    let mut bytes = [0; RESPONSE_BYTES_MAX];
    while let Ok(Some((Ended { id, how }, _))) = receive(from.as_fd(), &mut bytes) {
        let exit = match how {
            How::Exited(code) => ShimExit::Ended(ExitStatus::from_raw(code << 8)),
            How::Signaled(signal) => ShimExit::Ended(ExitStatus::from_raw(signal)),
            How::Refused(error) => ShimExit::ForkFailed(error),
        };
        if let Some(ended) = waiting.lock().remove(&id) {
            // The receiver may have been dropped.
            let _ = ended.send(exit);
        }
    }
    // A stopped server would not notice that the socket is closed. It has no state to save.
    let _ = server.kill();
    let status = server.wait().ok();
    for (_, ended) in waiting.lock().drain() {
        let _ = ended.send(ShimExit::Unknown(status));
    }
}
