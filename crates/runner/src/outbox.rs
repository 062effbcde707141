//! The output that has yet to be archived.
//!
//! ```text
//! owner loop ── started, ended, dropped ──► Queue ◄── Handle: reads the files on a blocking thread, and confirms uploads
//!            ◄── attempts whose output is archived ──┘
//! ```
//!
//! The [ledger](crate::ledger) keeps an attempt's directory until its output is archived. The archive reads the files without
//! involving the owner loop, so it can also upload the last output after the runner has stopped.
//!
//! **Invariant:** the queue's lock is never held during disk access, and at most one thread accesses the disk.

pub(crate) mod markers;
mod pieces;
mod queue;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use lifecycle::Mutex;
use proto::AttemptId;
use proto::archive::{OutputBacklog, OutputPiece};
use tokio::sync::Semaphore;
use tokio::time;

pub(crate) use self::queue::{Queue, Upload};
use crate::blocking::blocking;
use crate::shim::capture;

/// Upper bound on the running attempts whose output is measured for one backlog. The next backlog continues with the others.
const MEASURED_MAX: usize = 64;
/// Timeout for measuring output and for writing markers. Both are repeated later, or only save work.
const BOOKKEEPING_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for reading one batch of output.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The queue of unarchived output, shared by the owner loop and the handles.
#[derive(Debug)]
pub(crate) struct Outbox {
    /// The directory of attempts.
    attempts: PathBuf,
    queue: Mutex<Queue>,
    /// The permit for disk access. The thread holds it, so a hung disk blocks only one thread.
    disk: Arc<Semaphore>,
}

impl Outbox {
    pub(crate) fn new(attempts: PathBuf, queue: Queue) -> Self {
        Self { attempts, queue: Mutex::new(queue), disk: Arc::new(Semaphore::new(1)) }
    }

    pub(crate) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    fn dir(&self, attempt: AttemptId) -> PathBuf {
        self.attempts.join(attempt.to_string())
    }

    /// Returns the backlog, after measuring the output of some running attempts.
    pub(crate) async fn backlog(self: &Arc<Self>) -> OutputBacklog {
        let running = self.queue().next_running(MEASURED_MAX);
        if !running.is_empty() {
            self.on_disk(BOOKKEEPING_TIMEOUT, move |outbox| outbox.measure(running)).await;
        }
        self.queue().backlog()
    }

    /// Returns up to `bytes_max` of unarchived output. Fails if the disk does not respond.
    pub(crate) async fn read(self: &Arc<Self>, bytes_max: usize) -> io::Result<Vec<OutputPiece>> {
        let read = self.on_disk(READ_TIMEOUT, move |outbox| {
            let running = outbox.queue().next_running(usize::MAX);
            outbox.measure(running);
            pieces::collect(outbox, bytes_max as u64)
        });
        read.await.ok_or_else(|| {
            let message = format!("timed out reading task output in {}", self.attempts.display());
            io::Error::new(io::ErrorKind::TimedOut, message)
        })
    }

    /// Records that output is archived up to the given offsets.
    pub(crate) async fn confirm(self: &Arc<Self>, archived: Vec<(AttemptId, u64, bool)>) {
        let progress = self.queue().confirm(archived);
        if progress.is_empty() {
            return;
        }
        let written = self.on_disk(BOOKKEEPING_TIMEOUT, move |outbox| {
            for (attempt, progress) in progress {
                // Without the marker, the next daemon uploads the output again, which is harmless.
                if let Err(error) = markers::write_progress(&outbox.dir(attempt), progress) {
                    tracing::debug!(%attempt, %error, "cannot record the archived offset");
                }
            }
        });
        written.await;
    }

    /// Updates the output sizes of running attempts. Blocking.
    fn measure(&self, running: Vec<AttemptId>) {
        for attempt in running {
            // An attempt that is being started has no directory yet.
            let end = stored_end(&self.dir(attempt));
            if end > 0 {
                self.queue().measured(attempt, end);
            }
        }
    }

    /// Runs `work` on a blocking thread. Returns `None` after `timeout`; work that has begun continues.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        timeout: Duration,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let outbox = Arc::clone(self);
        let done = time::timeout(timeout, async move {
            let permit = Arc::clone(&outbox.disk).acquire_owned().await.ok()?;
            let worked = blocking(move || {
                let _permit = permit;
                Ok(work(&outbox))
            });
            worked.await.ok()
        });
        done.await.ok().flatten()
    }
}

/// Returns the offset after the last stored byte of the output in `dir`, or 0 if it cannot be read. Blocking.
fn stored_end(dir: &Path) -> u64 {
    capture::end(dir).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_disk_is_an_error() {
        let outbox = Arc::new(Outbox::new("/attempts".into(), Queue::new(1, 1)));
        let _hung_access = outbox.disk.acquire().await.unwrap();
        let error = outbox.read(1).await.unwrap_err();
        assert_eq!(error.to_string(), "timed out reading task output in /attempts");
    }
}
