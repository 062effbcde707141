//! Returns freed memory to the kernel while a daemon is idle.

use std::time::Duration;

const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs `daemon`, and calls `release` periodically.
///
/// The allocator returns freed pages only in a later call. An idle process may never make one, so a former
/// leader would keep the memory of all its tasks.
pub(super) async fn releasing<T>(release: fn(), daemon: impl Future<Output = T>) -> T {
    let mut daemon = std::pin::pin!(daemon);
    loop {
        match tokio::time::timeout(RELEASE_INTERVAL, &mut daemon).await {
            Ok(done) => return done,
            Err(_) => release(),
        }
    }
}
