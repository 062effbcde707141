//! The log thread: writes all waiting groups of transactions with one fdatasync, and starts snapshots.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt::{self, Debug, Formatter};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

use tokio::sync::mpsc;
use tracing::{error, info};

use super::control::Control;
use super::group::GROUPS_MAX;
use crate::state::{Image, Txn};
use crate::store::{SnapshotDone, SnapshotJob, Space, Store};

/// Capacity of the queues to and from the log thread. It suffices for all groups and for the snapshot completion and shutdown
/// messages, so senders never have to wait.
const JOBS: usize = GROUPS_MAX + 4;

enum Job {
    /// Write and sync these transactions. Then begin a snapshot, if there is an image of the state.
    Write { txns: Vec<Txn>, state_bytes: u64, snapshot: Option<Snapshot> },
    /// The snapshot's thread has exited; `None` if it panicked.
    SnapshotDone(Option<SnapshotDone>),
    /// Close the log gracefully and exit.
    Close,
}

struct Snapshot {
    image: Image,
    /// Sender for the snapshot's result, which returns to the log thread's own queue. It comes with the image, because the
    /// queue would never close if the log thread kept a sender.
    done: SyncSender<Job>,
}

/// Reports of the log thread to the engine.
#[derive(Debug)]
pub(super) enum Report {
    /// `groups` further groups of transactions are on disk. `txns` returns their buffer for reuse.
    Synced { groups: usize, txns: Vec<Txn>, snapshot_due: bool, space: Option<Space> },
    /// A write or sync failed. This is the last report.
    Failed(io::Error),
    /// The log is closed. This is the last report.
    Closed,
}

/// Hook that runs before each sync, with which tests make a disk slow or broken.
#[derive(Default)]
pub(super) struct BeforeSync(pub(super) Option<Box<dyn FnMut() -> io::Result<()> + Send>>);

impl Debug for BeforeSync {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("BeforeSync").field(&self.0.is_some()).finish()
    }
}

/// Starts the thread that writes a snapshot and sends its result. Replaced in tests.
type StartSnapshot = Box<dyn FnMut(SnapshotJob, SyncSender<Job>) -> io::Result<JoinHandle<()>> + Send>;

fn start_snapshot(
    work: impl FnOnce() -> SnapshotDone + Send + 'static,
    done: SyncSender<Job>,
) -> io::Result<JoinHandle<()>> {
    Builder::new().name("keeper-snapshot".to_owned()).spawn(move || {
        // A panic fails only this snapshot. The panic handler has printed it.
        let written = catch_unwind(AssertUnwindSafe(work)).ok();
        let _ = done.send(Job::SnapshotDone(written));
    })
}

/// Sender of jobs to the log thread.
#[derive(Clone, Debug)]
pub(super) struct Jobs(SyncSender<Job>);

impl Jobs {
    /// Queues the transactions of a group, and a snapshot if there is an image. `state_bytes` is the size of the state after
    /// the transactions.
    pub(super) fn write(&self, txns: Vec<Txn>, state_bytes: u64, image: Option<Image>) {
        // If the thread has exited, its reports contain the reason.
        let snapshot = image.map(|image| Snapshot { image, done: self.0.clone() });
        let _ = self.0.send(Job::Write { txns, state_bytes, snapshot });
    }
}

/// The engine's handle of the log thread.
#[derive(Debug)]
pub(super) struct Log {
    jobs: Jobs,
    thread: JoinHandle<()>,
}

impl Log {
    /// Starts the log thread. Returns its handle and its reports, whose channel closes when the thread exits.
    pub(super) fn start(
        store: Store,
        before_sync: BeforeSync,
        control: Arc<Control>,
    ) -> io::Result<(Self, mpsc::Receiver<Report>)> {
        let snapshots = Box::new(|job: SnapshotJob, done| start_snapshot(|| job.run(), done));
        Self::start_with(store, before_sync, control, snapshots)
    }

    fn start_with(
        store: Store,
        before_sync: BeforeSync,
        control: Arc<Control>,
        start_snapshot: StartSnapshot,
    ) -> io::Result<(Self, mpsc::Receiver<Report>)> {
        let (jobs, queue) = sync_channel(JOBS);
        let (report, reports) = mpsc::channel(JOBS);
        let writer = Writer { store, before_sync, control, report, start_snapshot, snapshot: None };
        let thread = Builder::new().name("keeper-log".to_owned()).spawn(move || writer.run(&queue))?;
        Ok((Self { jobs: Jobs(jobs), thread }, reports))
    }

    /// Returns the sender for groups of transactions.
    pub(super) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Requests that the thread close the log after all groups queued so far. After an abort, it exits without closing the log.
    pub(super) fn close(&self) {
        let _ = self.jobs.0.send(Job::Close);
    }

    /// Joins the thread. Call this after its last report, so that it does not block.
    pub(super) fn join(self) {
        // A panic is detected by the missing last report.
        let _ = self.thread.join();
    }
}

struct Writer {
    store: Store,
    before_sync: BeforeSync,
    control: Arc<Control>,
    report: mpsc::Sender<Report>,
    start_snapshot: StartSnapshot,
    snapshot: Option<JoinHandle<()>>,
}

impl Writer {
    /// Runs the thread until the server shuts down. Before its last report, the thread waits for a running snapshot to finish.
    fn run(mut self, queue: &Receiver<Job>) {
        let last = self.serve(queue);
        if let Some(snapshot) = self.snapshot.take() {
            // A snapshot may take longer than the shutdown timeout.
            self.store.cancel_snapshots();
            // The result no longer matters.
            let _ = snapshot.join();
        }
        let last = match last {
            Ok(true) => self.store.close().map(|()| Some(Report::Closed)),
            Ok(false) => {
                drop(self.store);
                Ok(None)
            }
            Err(error) => {
                drop(self.store);
                Err(error)
            }
        };
        let last = last.unwrap_or_else(|error| Some(Report::Failed(error)));
        if let Some(last) = last {
            let _ = self.report.blocking_send(last);
        }
    }

    /// Handles jobs until the server shuts down. Returns whether the log should be closed gracefully.
    fn serve(&mut self, queue: &Receiver<Job>) -> io::Result<bool> {
        let mut deferred = VecDeque::new();
        loop {
            // A paused engine sends no jobs, so this thread pauses with it.
            let job = self.next_job(queue, &mut deferred);
            if self.control.aborted() {
                return Ok(false);
            }
            match job {
                Some(Job::Write { mut txns, mut state_bytes, mut snapshot }) => {
                    let mut groups = 1;
                    // One sync covers all waiting groups. An image must be taken right after its own group, so no group is added
                    // after one.
                    while snapshot.is_none() && deferred.is_empty() {
                        match queue.try_recv() {
                            Ok(Job::Write { txns: mut more, state_bytes: bytes, snapshot: image }) => {
                                groups += 1;
                                txns.append(&mut more);
                                state_bytes = bytes;
                                snapshot = image;
                            }
                            Ok(other) => deferred.push_back(other),
                            Err(_) => break,
                        }
                    }
                    self.write(&txns)?;
                    self.store.manage_space(state_bytes);
                    if let Some(snapshot) = snapshot {
                        self.begin_snapshot(snapshot)?;
                    }
                    let snapshot_due = self.store.snapshot_due();
                    let report = Report::Synced { groups, txns, snapshot_due, space: self.store.space() };
                    if self.report.blocking_send(report).is_err() {
                        return Ok(false);
                    }
                }
                Some(Job::SnapshotDone(done)) => {
                    match done {
                        Some(done) => self.store.finished_snapshot(&done),
                        None => self.store.lost_snapshot(),
                    }
                    if let Some(thread) = self.snapshot.take() {
                        let _ = thread.join();
                    }
                }
                Some(Job::Close) => return Ok(true),
                None => return Ok(false),
            }
        }
    }

    /// Waits for the next job. Defers writes for which the disk has space only after the running snapshot; the engine sends at
    /// most [`GROUPS_MAX`] of them.
    fn next_job(&self, queue: &Receiver<Job>, deferred: &mut VecDeque<Job>) -> Option<Job> {
        while self.store.outruns_snapshot() && deferred.iter().all(|job| matches!(job, Job::Write { .. })) {
            match queue.recv().ok()? {
                done @ Job::SnapshotDone(_) => return Some(done),
                job => deferred.push_back(job),
            }
        }
        deferred.pop_front().or_else(|| queue.recv().ok())
    }

    fn write(&mut self, txns: &[Txn]) -> io::Result<()> {
        self.store.append(txns)?;
        if let Some(before_sync) = &mut self.before_sync.0 {
            before_sync()?;
        }
        self.store.sync()
    }

    fn begin_snapshot(&mut self, Snapshot { image, done }: Snapshot) -> io::Result<()> {
        // The engine may have sent this image while another snapshot was being written.
        if !self.store.snapshot_due() {
            return Ok(());
        }
        let zxid = image.last_zxid();
        let Some(job) = self.store.begin_snapshot(image)? else { return Ok(()) };
        info!(zxid = %format_args!("{zxid:#x}"), "writing a snapshot");
        match (self.start_snapshot)(job, done) {
            Ok(thread) => self.snapshot = Some(thread),
            Err(error) => {
                error!(%error, "failed to start the snapshot thread");
                self.store.lost_snapshot();
            }
        }
        Ok(())
    }
}
