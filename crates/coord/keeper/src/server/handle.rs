use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use clock::SharedClock;
use tokio::sync::{oneshot, watch};
use tracing::warn;

use super::control::{Control, Ending};
use super::engine::{self, Ended};
use super::log::BeforeSync;
use super::{Failure, LocalWriter, Options, StartError, StopError};

/// A running ZooKeeper-protocol server with its own threads.
///
/// Dropping it aborts the server without waiting for its threads. Use [`stop`](Server::stop) or [`abort`](Server::abort) to wait
/// for them.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    local_writer: LocalWriter,
    running: Running,
}

/// The engine thread. Aborts the server when dropped, so that a canceled start leaves nothing running.
#[derive(Debug)]
struct Running {
    control: Arc<Control>,
    ended: watch::Receiver<Option<Ended>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Recovers the state in `options.data_dir` and starts to serve. Clients can connect once this returns.
    ///
    /// `seed` seeds the generator of session passwords. Pass fresh randomness, except in a simulation.
    ///
    /// # Errors
    /// When an option is out of range, the data directory is damaged or used by another server, or the address is taken.
    ///
    /// # Cancel safety
    /// If dropped, the server that was starting is aborted.
    pub async fn start(options: Options, clock: SharedClock, seed: [u8; 32]) -> Result<Self, StartError> {
        Self::start_with(options, clock, seed, BeforeSync::default()).await
    }

    /// Starts a server that calls `before_sync` before each sync, so that tests can make the disk slow or broken.
    pub(super) async fn start_with(
        options: Options,
        clock: SharedClock,
        seed: [u8; 32],
        before_sync: BeforeSync,
    ) -> Result<Self, StartError> {
        options.validate().map_err(StartError::Options)?;
        let control = Arc::new(Control::default());
        let (ready, started) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        let (local_writer, local_writes) = LocalWriter::channel();
        let setup = engine::Setup {
            options,
            clock,
            seed,
            control: Arc::clone(&control),
            before_sync,
            local_writes,
            ready,
        };
        let thread = std::thread::Builder::new()
            .name("keeper".to_owned())
            .spawn(move || engine::run(setup, &end))
            .map_err(StartError::Thread)?;
        let mut running = Running { control, ended, thread: Some(thread) };
        match started.await {
            Ok(Ok(address)) => Ok(Self { address, local_writer, running }),
            Ok(Err(error)) => {
                running.join().await;
                Err(error)
            }
            Err(_) => Err(StartError::Ended(running.ended().await.into_failure())),
        }
    }

    /// Returns the address that clients connect to. If port 0 was requested, it has the port that was chosen.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a handle for writes from this process.
    pub fn local_writer(&self) -> LocalWriter {
        self.local_writer.clone()
    }

    /// Waits until the server fails, because of its disk or a panic. Its connections are closed by then.
    ///
    /// # Cancel safety
    /// Cancel safe. Once the server has failed, every call returns the failure.
    pub async fn failed(&self) -> Failure {
        self.running.ended().await.into_failure()
    }

    /// Stops gracefully: accepts and reads nothing more, syncs and replies to all requests that were read, closes the connections
    /// and joins the threads. Sessions stay open, and their clients can resume them if the server starts again within their
    /// timeouts.
    ///
    /// # Errors
    /// When the server had failed before, or took longer than `stop_timeout` and was aborted.
    ///
    /// # Cancel safety
    /// If dropped, the server is aborted.
    pub async fn stop(mut self) -> Result<(), StopError> {
        self.running.control.end(Ending::Stop);
        match self.running.join().await {
            Ended::Stopped => Ok(()),
            Ended::CutOff { .. } => Err(StopError::TooSlow),
            Ended::Failed(failure) => Err(StopError::Ended(failure)),
        }
    }

    /// Aborts the server like `kill -9`: writes not yet on disk are lost, and connections are dropped. Joins the threads.
    ///
    /// # Cancel safety
    /// If dropped, the server is still aborted.
    pub async fn abort(mut self) {
        self.running.control.end(Ending::Abort);
        self.running.join().await;
    }

    /// Pauses the server as SIGSTOP pauses a process: connections stay open, but nothing is read or sent. No session expires
    /// because of it: after [`resume`](Server::resume), clients have one tick to send a ping.
    pub fn pause(&self) {
        self.running.control.pause(true);
    }

    /// Resumes a server after [`pause`](Server::pause).
    pub fn resume(&self) {
        self.running.control.pause(false);
    }
}

impl Running {
    async fn ended(&self) -> Ended {
        let mut ended = self.ended.clone();
        let seen = ended.wait_for(Option::is_some).await;
        match seen.as_deref() {
            Ok(Some(ended)) => ended.clone(),
            // The thread reports its outcome in every case, panics included.
            Ok(None) | Err(_) => {
                Ended::Failed(Failure::Panicked("the thread exited without a result".to_owned()))
            }
        }
    }

    /// Waits for the outcome and joins the engine thread. The engine exits within its own deadlines.
    async fn join(&mut self) -> Ended {
        let ended = self.ended().await;
        if matches!(ended, Ended::CutOff { hangs: true }) {
            warn!("the keeper's log thread is blocked on disk I/O; it will exit when the disk responds");
            self.thread.take();
        }
        if let Some(thread) = self.thread.take() {
            // The thread exits right after it has reported its outcome.
            let _ = thread.join();
        }
        ended
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.control.end(Ending::Abort);
    }
}
