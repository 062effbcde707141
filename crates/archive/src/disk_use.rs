//! Keeps the disk use in the status current.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::context::Context;

/// The bounds of the time between measurements, which is otherwise the flush interval.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The minimum ratio of the pause after a measurement to its duration.
const REST: u32 = 100;

/// Measures the archive's directory while this node maintains it. Never returns.
pub(crate) async fn follow(context: &Context) {
    loop {
        let Some(lineage) = context.current_lineage().filter(|_| context.is_maintainer()) else {
            *context.disk_bytes.lock() = None;
            sleep(INTERVAL_MIN).await;
            continue;
        };
        let began = Instant::now();
        let measured = context.store.disk_bytes(lineage.readable()).await;
        // The uploads and the index report failures of the storage.
        *context.disk_bytes.lock() = measured.unwrap_or_else(|error| {
            tracing::debug!(%error, "the archive's disk use is unknown");
            None
        });
        let pause = context.options.flush_interval.max(began.elapsed() * REST);
        sleep(pause.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}
