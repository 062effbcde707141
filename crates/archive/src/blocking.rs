//! Runs file operations on a bounded number of threads.

use std::io;
use std::sync::Arc;

use tokio::sync::Semaphore;

/// A limit on concurrent blocking operations. A hung file system occupies no more threads than that, however often its callers
/// time out.
#[derive(Clone, Debug)]
pub(crate) struct Blocking(Arc<Semaphore>);

impl Blocking {
    pub(crate) fn new(threads_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads_max)))
    }

    /// Runs `work`. Once it has started, it continues even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static, E: From<io::Error> + Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let permit = Arc::clone(&self.0).acquire_owned().await.map_err(io::Error::other)?;
        let running = lifecycle::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await.map_err(io::Error::other)?
    }
}
