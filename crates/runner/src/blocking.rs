//! Blocking work off the runtime's threads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use tokio::time;

/// Upper bound on waiting for a new thread when an attempt starts. Far less suffices unless threads are exhausted.
const THREAD_WAIT_MAX: Duration = Duration::from_secs(5);

/// Runs a short disk or process operation on a blocking thread. The future must be awaited to completion, because dropping it
/// does not stop the work.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    lifecycle::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Like [`blocking`], but returns an error if no thread is available within [`THREAD_WAIT_MAX`]; `work` then never runs.
pub(crate) async fn try_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let claimed = Arc::new(AtomicBool::new(false));
    let mine = Arc::clone(&claimed);
    let exhausted = || io::Error::from(Errno::EAGAIN);
    let mut done = std::pin::pin!(blocking(move || {
        if mine.swap(true, Ordering::AcqRel) { Err(exhausted()) } else { work() }
    }));
    match time::timeout(THREAD_WAIT_MAX, &mut done).await {
        Ok(done) => done,
        Err(_) if claimed.swap(true, Ordering::AcqRel) => done.await,
        Err(_) => Err(exhausted()),
    }
}
