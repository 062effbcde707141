//! The periodic work on workspaces: removing them, and stopping the attempts that make one too large.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::job::WorkspaceId;
use proto::task::AttemptEnd;
use tokio_util::sync::CancellationToken;

use super::{Driver, Job};
use crate::blocking::blocking;
use crate::workspaces::Swept;

/// The shortest pause between two sweeps.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause after a sweep as a multiple of its duration, so that large workspaces do not occupy the disk.
const PAUSE_FACTOR: u32 = 10;

/// The schedule of the sweeps.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    next_at: Instant,
    /// The start of the sweep that is in progress.
    started_at: Option<Instant>,
    is_disk_full: bool,
    /// The last workspace that a heartbeat has listed.
    listed: Option<WorkspaceId>,
}

impl Driver {
    /// Returns the workspaces for the next heartbeat.
    pub(super) fn list_workspaces(&mut self) -> Vec<WorkspaceId> {
        let ids = self.shims.workspaces.list(self.sweeps.listed);
        self.sweeps.listed = ids.last().copied();
        ids
    }

    /// Starts a sweep if one is due. The heartbeats wake the loop often enough.
    pub(super) fn sweep_workspaces(&mut self, now: Instant) {
        if self.sweeps.started_at.is_some() || now < self.sweeps.next_at {
            return;
        }
        self.sweeps.next_at = now + PAUSE_MIN;
        if self.shims.workspaces.is_empty() {
            return;
        }
        self.sweeps.started_at = Some(now);
        let workspaces = Arc::clone(&self.shims.workspaces);
        let in_use: BTreeSet<_> =
            self.live.values().filter_map(|it| Some(it.workspace.as_ref()?.path.clone())).collect();
        let condemned = workspaces.condemn(&in_use, self.sweeps.is_disk_full);
        self.spawn_job("workspace sweep", async move {
            let cancel = CancellationToken::new();
            let _cancel_on_drop = cancel.clone().drop_guard();
            let swept = blocking(move || Ok(workspaces.sweep(&condemned, in_use, &cancel))).await;
            Job::WorkspacesSwept(swept.unwrap_or_default())
        });
    }

    pub(super) fn workspaces_swept(&mut self, Swept { sizes, is_disk_full }: Swept) {
        let now = self.options.clock.now();
        let duration = self.sweeps.started_at.take().map_or(Duration::ZERO, |at| now.since(at));
        (self.sweeps.next_at, self.sweeps.is_disk_full) =
            (now + PAUSE_MIN.max(duration * PAUSE_FACTOR), is_disk_full);
        for (attempt, live) in &self.live {
            if let Some(message) = live.workspace.as_ref().and_then(|dir| dir.excess(*sizes.get(&dir.path)?))
            {
                self.stop_attempt(*attempt, AttemptEnd::Refused { message }, now);
            }
        }
    }
}
