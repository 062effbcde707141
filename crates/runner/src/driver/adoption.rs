//! Adopted attempts, which an earlier daemon left running.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::{Driver, LiveAttempt};
use crate::adopt::{self, Adopted};
use crate::attempt::Control;
use crate::service::Reports;

impl Driver {
    /// Starts to supervise adopted attempts. Must be called before the first heartbeat, because every heartbeat must list them.
    pub(super) fn adopt(&mut self, adopted: Vec<Adopted>) {
        for survivor in adopted {
            let (attempt, until, workspace) = (survivor.attempt, survivor.until, survivor.workspace.clone());
            let stop_grace = self.options.stop_grace(survivor.stop_grace_ms);
            let tolerance = Duration::from_millis(survivor.tolerance_ms.unwrap_or(0));
            let deadline = self.new_deadline(until, tolerance);
            let (end, end_seen) = watch::channel(None);
            let clock = Arc::clone(&self.options.clock);
            let mut control = Control { permit: deadline.subscribe(), end: end_seen, clock };
            // The shim still has the earlier daemon's view of whether the node is alone.
            control.permit.mark_changed();
            let reports = Reports::default();
            let work = adopt::run(Arc::clone(&self.shims), survivor, reports.clone(), control);
            self.supervise("attempt supervision", attempt, work);
            let live = LiveAttempt {
                // Only commands outlive a daemon.
                kind: "exec".to_owned(),
                end,
                deadline,
                denial: None,
                stop_grace,
                in_process: false,
                may_be_hook: true,
                reports,
                sent_reports: None,
                workspace,
            };
            self.live.insert(attempt, live);
            // The leader adds the tolerance to the reported deadline.
            self.earlier_deadlines.insert(attempt, until - tolerance);
        }
        self.deadlines_changed();
        self.request_promises_in_time();
    }
}
