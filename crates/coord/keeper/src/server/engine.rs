//! The engine thread: its main loop, graceful shutdown and abort.

use std::any::Any;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clock::{LogLimiter, SharedClock};
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::{JoinError, JoinSet, LocalSet};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{error, info, warn};

use super::admission::{Admission, Lookup};
use super::connection::Connection;
use super::connections::{self, Connections};
use super::control::{Control, Ending};
use super::local::LocalWrite;
use super::log::{BeforeSync, Jobs, Log, Report};
use super::net::{self, Listener, Stream};
use super::{Failure, LOG_PERIOD, Options, StartError};
use crate::core::{Core, DiskReport};
use crate::store::{self, Space, Store};

/// Outcome of a server's run.
#[derive(Clone, Debug)]
pub(super) enum Ended {
    /// The server stopped as requested.
    Stopped,
    /// The server missed the deadline of a requested shutdown. `hangs` is set if its log thread is still blocked on the disk.
    CutOff { hangs: bool },
    /// The server failed.
    Failed(Failure),
}

impl Ended {
    pub(super) fn into_failure(self) -> Failure {
        match self {
            Self::Stopped | Self::CutOff { .. } => Failure::Stopped,
            Self::Failed(failure) => failure,
        }
    }
}

/// Values handed to the engine thread at its start.
pub(super) struct Setup {
    pub(super) options: Options,
    pub(super) clock: SharedClock,
    pub(super) seed: [u8; 32],
    pub(super) control: Arc<Control>,
    pub(super) before_sync: BeforeSync,
    pub(super) local_writes: mpsc::Receiver<LocalWrite>,
    pub(super) ready: oneshot::Sender<Result<SocketAddr, StartError>>,
}

/// Delay after a failed `accept` that is not due to the client, such as a lack of file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// Runs the engine thread. Reports the outcome through `end` as its last action.
pub(super) fn run(setup: Setup, end: &watch::Sender<Option<Ended>>) {
    let control = Arc::clone(&setup.control);
    let ended = catch_unwind(AssertUnwindSafe(|| serve(setup)))
        .unwrap_or_else(|panic| Ended::Failed(panicked(&*panic)));
    if let Ended::Failed(failure) = &ended {
        error!(error = failure as &dyn std::error::Error, "the keeper failed and closed its connections");
        // Keeps a log thread that is still running from writing anything more.
        control.end(Ending::Abort);
    }
    end.send_replace(Some(ended));
}

fn serve(setup: Setup) -> Ended {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = setup.ready.send(Err(StartError::Thread(error)));
            return Ended::Stopped;
        }
    };
    let tasks = LocalSet::new();
    tasks.block_on(&runtime, async {
        let (started, ready) = match Engine::start(setup) {
            Ok(started) => started,
            Err((error, ready)) => {
                let _ = ready.send(Err(error));
                return Ended::Stopped;
            }
        };
        if ready.send(Ok(started.listener.address())).is_err() {
            // The caller of `Server::start` has dropped its future.
            started.control.end(Ending::Abort);
        }
        started.run().await
    })
}

struct Engine {
    control: Arc<Control>,
    listener: Listener,
    /// Accepted connections that may not be served yet, if the server is private.
    admission: Admission,
    local_writes: mpsc::Receiver<LocalWrite>,
    log: Log,
    connections: Rc<RefCell<Connections>>,
    connection_tasks: JoinSet<()>,
    /// The single [`Disk`] task. It runs only after all connections that are ready, so that one sync covers all requests
    /// read from them.
    disk: JoinSet<Result<(), Failure>>,
    /// Notified after each sync of the log.
    synced: Rc<Notify>,
    accept_again: Option<Instant>,
    accept_failed: LogLimiter,
    clock: SharedClock,
    sweep_every: Duration,
}

/// Limits the number of connections to three quarters of the file descriptors that the process may open, because the log and
/// the rest of the process need some too.
fn affordable(connections_max: usize, descriptors: Option<u64>) -> usize {
    let descriptors = descriptors.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    connections_max.min((descriptors / 4 * 3).max(1))
}

type Ready = oneshot::Sender<Result<SocketAddr, StartError>>;

/// Reason for leaving the main loop.
enum LoopEnd {
    Requested(Ending),
    Failed(Failure),
}

impl Engine {
    /// Recovers the state, opens the listener and starts the log thread. Blocks during recovery, as the thread has nothing
    /// else to do yet.
    fn start(setup: Setup) -> Result<(Self, Ready), (StartError, Ready)> {
        let Setup { mut options, clock, seed, control, before_sync, local_writes, ready } = setup;
        let descriptors = getrlimit(Resource::Nofile).current;
        let connections_max = affordable(options.connections_max, descriptors);
        if connections_max < options.connections_max {
            info!(
                connections_max,
                wanted = options.connections_max,
                descriptors,
                "reducing the maximum number of connections to fit the open file limit"
            );
            options.connections_max = connections_max;
        }
        let started = (|| {
            let (mut store, state) =
                Store::open(&options.data_dir, store_options(&options)).map_err(StartError::Store)?;
            let listener = Listener::bind(options.listen)
                .map_err(|source| StartError::Listen { address: options.listen, source })?;
            let counts = state.counts();
            info!(
                address = %listener.address(),
                data_dir = %options.data_dir.display(),
                znodes = counts.znodes,
                sessions = state.sessions().count(),
                zxid = %format_args!("{:#x}", state.last_zxid()),
                replayed = store.recovery().txns_replayed,
                "keeper started (ZooKeeper protocol, single machine, not highly available)"
            );
            if options.private {
                info!(user = access::own_user(), "private mode: only root and this local user may connect");
            }
            if let Some(torn) = &store.recovery().torn {
                warn!(
                    path = %torn.path.display(),
                    bytes = torn.bytes,
                    "truncated an incomplete record at the end of the log; if a crash caused this, \
                     the record was never acknowledged"
                );
            }
            store.manage_space(state.image_bytes());
            let space = store.space();
            let (log, reports) =
                Log::start(store, before_sync, Arc::clone(&control)).map_err(StartError::Thread)?;
            Ok((listener, log, reports, state, space))
        })();
        let (listener, log, reports, state, space) = match started {
            Ok(started) => started,
            Err(error) => return Err((error, ready)),
        };
        let sweep_every =
            options.handshake_timeout.min(options.write_timeout).min(Duration::from_secs(4)) / 4;
        let commit = Rc::new(Notify::new());
        let core = Core::new(options.core.clone(), state, seed, connections::now(&*clock));
        let connections = Connections::new(
            core,
            options,
            listener.address(),
            Arc::clone(&control),
            Arc::clone(&clock),
            Rc::clone(&commit),
        );
        let connections = Rc::new(RefCell::new(connections));
        let synced = Rc::new(Notify::new());
        let mut disk = Disk {
            connections: Rc::clone(&connections),
            commit,
            synced: Rc::clone(&synced),
            jobs: log.jobs().clone(),
            reports,
            space: None,
        };
        disk.publish(space);
        let disk = {
            let mut set = JoinSet::new();
            set.spawn_local(disk.serve());
            set
        };
        let engine = Self {
            control,
            listener,
            admission: Admission::new(access::own_user(), net::opener),
            local_writes,
            log,
            connections,
            connection_tasks: JoinSet::new(),
            disk,
            synced,
            accept_again: None,
            accept_failed: LogLimiter::new(LOG_PERIOD),
            clock,
            sweep_every,
        };
        Ok((engine, ready))
    }

    async fn run(mut self) -> Ended {
        match self.serve().await {
            LoopEnd::Requested(Ending::Stop) => self.stop().await,
            LoopEnd::Requested(Ending::Abort) => self.abort().await,
            LoopEnd::Failed(failure) => {
                self.abort().await;
                Ended::Failed(failure)
            }
        }
    }

    async fn serve(&mut self) -> LoopEnd {
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        // An elapsed timer must fire before it is set again, because its delay reveals a stall.
        let mut is_armed = false;
        loop {
            self.control.hold_while_paused();
            if let Some(ending) = self.control.ending() {
                return LoopEnd::Requested(ending);
            }
            let wait = self.wait();
            let wake_at = Instant::now() + wait;
            if !is_armed || wake_at < timer.deadline() {
                is_armed = true;
                timer.as_mut().reset(wake_at);
                self.connections.borrow_mut().expiry_grace.plan(self.clock.now() + wait);
            }
            let has_room = self.connections.borrow().has_room();
            tokio::select! {
                () = self.control.changed() => {}
                // A session opened since may be the next to expire, and there may be room again.
                () = self.synced.notified() => {}
                Some(write) = self.local_writes.recv(), if has_room => {
                    self.control.hold_while_paused();
                    self.connections.borrow_mut().execute_local(write);
                }
                ended = self.disk.join_next() => return LoopEnd::Failed(disk_ended(ended)),
                () = &mut timer => {
                    is_armed = false;
                    let mut connections = self.connections.borrow_mut();
                    connections.tick();
                    connections.sweep();
                }
                Some(ended) = self.connection_tasks.join_next() => {
                    if let Err(failure) = task_ended(ended) {
                        return LoopEnd::Failed(failure);
                    }
                }
                accepted = accept(&self.listener, self.accept_again), if self.admission.has_room() => {
                    self.accepted(accepted);
                }
                Some(lookup) = self.admission.finished_lookup() => {
                    if let Err(failure) = self.admit(lookup) {
                        return LoopEnd::Failed(failure);
                    }
                }
            }
        }
    }

    /// Returns the time until the engine's timer next has to fire. It is never longer than the interval between two
    /// [sweeps](Connections::sweep), because the server's clock may run differently from tokio's.
    fn wait(&self) -> Duration {
        let connections = self.connections.borrow();
        let sweep = if connections.count() == 0 { Duration::from_secs(60) } else { self.sweep_every };
        let expiry = connections.next_expiry().map(|deadline| deadline.since(self.clock.now()));
        // Deadlines are in whole milliseconds; one more ensures that they have passed.
        expiry.map_or(sweep, |expiry| sweep.min(expiry + Duration::from_millis(1)))
    }

    fn accepted(&mut self, accepted: std::io::Result<(Stream, SocketAddr)>) {
        self.accept_again = None;
        match accepted {
            Ok((stream, peer)) if self.connections.borrow().options.private => {
                self.admission.start_lookup(stream, peer)
            }
            Ok((stream, peer)) => self.open(stream, peer),
            Err(error) => {
                self.accept_again = Some(Instant::now() + ACCEPT_AGAIN);
                if let Some(suppressed) = self.accept_failed.due(self.clock.now()) {
                    warn!(%error, suppressed, "failed to accept a connection");
                }
            }
        }
    }

    /// Serves or closes a connection of a private server, now that its user is known.
    fn admit(&mut self, lookup: Result<Lookup, JoinError>) -> Result<(), Failure> {
        let lookup = match lookup {
            Ok(lookup) => lookup,
            Err(error) => return task_ended(Err(error)),
        };
        if let Some((stream, peer)) = self.admission.admit(lookup, self.clock.now()) {
            self.open(stream, peer);
        }
        Ok(())
    }

    /// Starts to serve a client.
    fn open(&mut self, stream: Stream, peer: SocketAddr) {
        // Dropping the stream closes a connection beyond the limit.
        let Some(conn) = self.connections.borrow_mut().open(peer) else { return };
        let connection = Connection::new(conn, stream, Rc::clone(&self.connections));
        self.connection_tasks.spawn_local(connection.serve());
    }

    /// Stops gracefully, and aborts if that takes longer than `stop_timeout`.
    async fn stop(mut self) -> Ended {
        let within = self.connections.borrow().options.stop_timeout;
        let control = Arc::clone(&self.control);
        let polite = async {
            tokio::select! {
                stopped = self.wind_down() => stopped,
                () = aborted(&control) => Ok(false),
            }
        };
        match timeout(within, polite).await {
            Ok(Ok(true)) => {
                self.log.join();
                info!("keeper stopped");
                Ended::Stopped
            }
            Ok(Ok(false)) => self.abort().await,
            Ok(Err(failure)) => {
                self.abort().await;
                Ended::Failed(failure)
            }
            Err(_) => {
                warn!(?within, "the keeper did not stop in time and was aborted");
                self.control.end(Ending::Abort);
                match self.abort().await {
                    Ended::CutOff { hangs: true } => Ended::CutOff { hangs: true },
                    _ => Ended::CutOff { hangs: false },
                }
            }
        }
    }

    /// Finishes all requests that were read, then closes the connections, and then the log. Returns whether the log was closed
    /// gracefully.
    async fn wind_down(&mut self) -> Result<bool, Failure> {
        self.connections.borrow_mut().stop_reading();
        while !self.connections.borrow().is_settled() {
            tokio::select! {
                () = self.synced.notified() => {}
                ended = self.disk.join_next() => return Err(disk_ended(ended)),
            }
        }
        self.connections.borrow_mut().close_all();
        let close_timeout = self.connections.borrow().options.stop_timeout / 2;
        let closed = async {
            while let Some(ended) = self.connection_tasks.join_next().await {
                task_ended(ended)?;
            }
            Ok(())
        };
        // A client that does not accept its replies must not turn the stop into an abort.
        timeout(close_timeout, closed).await.unwrap_or(Ok(()))?;
        self.connection_tasks.shutdown().await;
        self.log.close();
        match self.disk.join_next().await {
            Some(Ok(Ok(()))) => Ok(true),
            ended => Err(disk_ended(ended)),
        }
    }

    /// Stops immediately: closes all connections, and lets the log thread finish its current write.
    async fn abort(mut self) -> Ended {
        self.control.end(Ending::Abort);
        let within = self.connections.borrow().options.stop_timeout;
        self.connection_tasks.shutdown().await;
        self.log.close();
        if timeout(within, self.disk.join_next()).await.is_err() {
            return Ended::CutOff { hangs: true };
        }
        self.log.join();
        Ended::Stopped
    }
}

async fn accept(listener: &Listener, not_before: Option<Instant>) -> std::io::Result<(Stream, SocketAddr)> {
    if let Some(not_before) = not_before {
        sleep_until(not_before).await;
    }
    listener.accept().await
}

/// Task that passes transactions to the log thread, and executes their effects once they are on disk.
struct Disk {
    connections: Rc<RefCell<Connections>>,
    commit: Rc<Notify>,
    synced: Rc<Notify>,
    jobs: Jobs,
    reports: mpsc::Receiver<Report>,
    /// The limits that were last published.
    space: Option<Space>,
}

impl Disk {
    /// Runs until the log is closed or fails.
    async fn serve(mut self) -> Result<(), Failure> {
        loop {
            let report = tokio::select! {
                () = self.commit.notified() => {
                    self.hand_over();
                    continue;
                }
                report = self.reports.recv() => report,
            };
            match report {
                Some(Report::Synced { groups, txns, snapshot_due, space }) => {
                    self.publish(space);
                    let mut connections = self.connections.borrow_mut();
                    connections.control.hold_while_paused();
                    connections.synced(groups, txns, snapshot_due);
                    self.synced.notify_one();
                }
                Some(Report::Failed(error)) => return Err(Failure::Disk(Arc::new(error))),
                Some(Report::Closed) => return Ok(()),
                None => return Err(Failure::Panicked("the log thread exited".to_owned())),
            }
        }
    }

    /// Makes the limits of the disk available to clients.
    fn publish(&mut self, space: Option<Space>) {
        let Some(Space { data_bytes_max, is_full }) = space.filter(|_| space != self.space) else { return };
        self.space = space;
        let mut connections = self.connections.borrow_mut();
        let dir = &connections.options.data_dir;
        let dir = std::path::absolute(dir).as_ref().unwrap_or(dir).display().to_string();
        connections.core.report_disk(DiskReport { dir, data_bytes_max, is_full });
    }

    fn hand_over(&self) {
        let mut connections = self.connections.borrow_mut();
        connections.control.hold_while_paused();
        if let Some((txns, image)) = connections.commit() {
            self.jobs.write(txns, connections.core.state().image_bytes(), image);
        }
    }
}

/// Determines why the disk task exited.
fn disk_ended(ended: Option<Result<Result<(), Failure>, JoinError>>) -> Failure {
    match ended {
        Some(Ok(Err(failure))) => failure,
        Some(Err(error)) if error.is_panic() => panicked(&*error.into_panic()),
        Some(Ok(Ok(())) | Err(_)) | None => Failure::Panicked("the log was closed".to_owned()),
    }
}

async fn aborted(control: &Control) {
    while !control.aborted() {
        control.changed().await;
    }
}

/// Turns the panic of a connection's task into a failure of the server.
fn task_ended(ended: Result<(), JoinError>) -> Result<(), Failure> {
    match ended {
        Err(error) if error.is_panic() => Err(panicked(&*error.into_panic())),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn panicked(panic: &(dyn Any + Send)) -> Failure {
    let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
    Failure::Panicked(message.unwrap_or_else(|| "no message".to_owned()))
}

fn store_options(options: &Options) -> store::Options {
    store::Options {
        snapshot_every_txns: options.snapshot_every_txns,
        snapshot_every_bytes: options.snapshot_every_bytes,
        ..store::Options::default()
    }
}

#[cfg(test)]
mod tests {
    use super::affordable;

    #[test]
    fn connections_leave_file_descriptors_for_the_rest_of_the_process() {
        for (wanted, descriptors, connections) in
            [(4_096, None, 4_096), (4_096, Some(1 << 20), 4_096), (4_096, Some(1_024), 768), (10, Some(0), 1)]
        {
            assert_eq!(affordable(wanted, descriptors), connections, "{wanted} of {descriptors:?}");
        }
    }
}
