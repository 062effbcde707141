//! Operations on the application and its machines.

use std::time::Duration;

use anyhow::Result;

use crate::installed::HTTP_PORT;
use crate::ordinary::application::REMOTE;
use crate::ordinary::day::Day;

/// The time for which a worker is disconnected. It exceeds the lease of 10 s, and the time that the leader adds to it.
const OUTAGE: Duration = Duration::from_secs(13);

/// Starts new workers, and stops the old ones while they run long tasks.
pub(super) fn deploy(day: &mut Day<'_>) -> Result<()> {
    day.application.deploy(&day.site.credentials.application.token)?;
    day.application.retire(Duration::from_secs(3))
}

pub(super) fn restart_database(day: &mut Day<'_>) -> Result<()> {
    day.application.restart_database()
}

/// Disconnects the worker whose task has a disconnect tolerance from all nodes.
pub(super) fn disconnect_worker(day: &mut Day<'_>) -> Result<()> {
    let [from, to] = ["sport", "dport"].map(|port| format!("tcp {port} {HTTP_PORT} drop"));
    day.site.ground.net.filter(REMOTE, &[("in", &from), ("out", &to)])?;
    day.sleep(OUTAGE)?;
    day.site.ground.net.pass(REMOTE)
}
